# shellcheck shell=sh
# Switches a server to the plan on stdin, and starts it. The remaining arguments are flags.
set -eu
dir=$1 unit=$2
shift 2

difato server switch - --dir "$dir" "$@"
systemctl enable --now "$unit"
