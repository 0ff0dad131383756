# shellcheck shell=sh
# Runs a master connection of ssh until it ends or stdin closes, and then removes the `folder` of
# its socket. The other arguments are the command line of ssh.
#
# Only difato has the other end of stdin, so the kernel closes it even if difato is killed.
folder=$1
shift

# Ctrl-C ends only the sessions, because a command may need the connection to undo its steps.
trap '' INT QUIT
exec 3<&0
"$@" </dev/null 3<&- &
master=$!

# A signal to the whole process group ends the master, and this script then cleans up.
trap '' HUP TERM
{
    read -r _ <&3
    kill -TERM "$master"
    kill -CONT "$master"
} 2>/dev/null &
watcher=$!

wait "$master"
status=$?
kill -KILL "$watcher" 2>/dev/null
rm -rf -- "$folder"
exit "$status"
