# shellcheck shell=sh
# Prints the first line with this prefix that the running front end has logged, if there is one.
set -eu
prefix=$1

invocation=$(systemctl show --value --property InvocationID difato-etcd)
journalctl --sync
journalctl --quiet --output cat _SYSTEMD_INVOCATION_ID="$invocation" |
    grep --text "^$prefix" | head -n 1
