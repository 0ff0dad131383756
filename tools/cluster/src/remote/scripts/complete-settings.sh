# shellcheck shell=sh
# Completes the settings of an upgraded server, and restarts it.
set -eu
dir=$1 unit=$2
shift 2 # The rest are further flags.

difato server complete-settings --dir "$dir" "$@"
systemctl restart "$unit"
