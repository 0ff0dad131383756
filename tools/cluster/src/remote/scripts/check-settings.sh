# shellcheck shell=sh
# Prints something if an upgraded server has yet to start with its completed settings.
set -eu
dir=$1 unit=$2

if ! systemctl is-active --quiet "$unit"; then
    echo "the unit $unit does not run it" >&2
    exit 1
fi
difato server complete-settings --check --dir "$dir"
