# shellcheck shell=sh
# Stops and erases a server that has left its cluster.
set -eu
dir=$1 unit=$2

systemctl disable --now "$unit"
difato server finish --leave --dir "$dir"
