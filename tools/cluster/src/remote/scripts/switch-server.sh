# shellcheck shell=sh
# Switches a server, and starts it. Stdin has a program, which may be empty, and then a plan. The
# remaining arguments are flags.
set -eu
dir=$1 unit=$2 program_bytes=$3
shift 3

if [ "$program_bytes" != 0 ]; then
    program=$(mktemp)
    trap 'rm -f "$program"' EXIT
    head -c "$program_bytes" >"$program"
    set -- "$@" --guest "$program"
fi
difato server switch - --dir "$dir" "$@"
systemctl enable --now "$unit"
