# shellcheck shell=sh
# Starts the switch to plan.toml in the background, so that it outlasts the play. Its output and its
# exit code go to the file `said`. The remaining arguments are flags.
wait_seconds=$1
shift

rm -f said
# shellcheck disable=SC2016 # the inner shell expands them
setsid --fork sh -c 'difato server switch plan.toml --timeout "$0" "$@"; echo "exit $?"' \
    "$wait_seconds" "$@" >said 2>&1 </dev/null
