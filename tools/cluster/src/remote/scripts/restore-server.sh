# shellcheck shell=sh
# Restores a server, and starts it. Stdin has a program, which may be empty, a plan, and then a
# backup. The remaining arguments are flags.
set -eu
dir=$1 unit=$2 program_bytes=$3 plan_bytes=$4
shift 4

plan=$(mktemp) program=$(mktemp)
trap 'rm -f "$plan" "$program"' EXIT
if [ "$program_bytes" != 0 ]; then
    head -c "$program_bytes" >"$program"
    set -- "$@" --guest "$program"
fi
head -c "$plan_bytes" >"$plan"
difato restore - --dir "$dir" --plan "$plan" "$@"
systemctl enable --now "$unit"
