# shellcheck shell=sh
# Gives a server another admin key, and restarts it, because its guest reads that key at its start.
set -eu
dir=$1 unit=$2 key=$3

difato server trust-admin-key --dir "$dir" "$key"
systemctl restart "$unit"
