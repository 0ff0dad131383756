# shellcheck shell=sh
# Restores a server, and starts it. Stdin has a plan, and then a backup. The remaining arguments
# are flags.
set -eu
dir=$1 unit=$2 plan_bytes=$3
shift 3

plan=$(mktemp)
trap 'rm -f "$plan"' EXIT
head -c "$plan_bytes" >"$plan"
difato restore - --dir "$dir" --plan "$plan" "$@"
systemctl enable --now "$unit"
