# shellcheck shell=sh
# Prints whether the server's host agent runs, then one line of JSON that has the version of the
# client list in its read file, and then the list on its disk.
set -eu
dir=$1 id=$2

# A running host agent has locked this folder.
if [ -d "$dir/registers/$id" ] && ! flock --shared --nonblock "$dir/registers/$id" true; then
    echo running
else
    echo stopped
fi
difato client list --dir "$dir" --json
if [ -f "$dir/keys/clients.key" ]; then
    cat "$dir/keys/clients.key"
fi
