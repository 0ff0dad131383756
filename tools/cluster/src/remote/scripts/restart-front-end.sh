# shellcheck shell=sh
# Restarts the front end, and waits until it is ready. Prints whether it did, as JSON.
# `start` is if-running, if-enabled or enable.
set -eu
start=$1
unit=difato-etcd

if [ "$start" = enable ]; then
    systemctl --quiet enable "$unit"
fi
case $(systemctl show --value --property ActiveState "$unit") in
# A unit that fails over and over is `activating`.
active | activating | reloading) ;;
*)
    if [ "$start" = if-running ] || ! systemctl --quiet is-enabled "$unit"; then
        echo false
        exit
    fi
    ;;
esac

since=$(date +%s)
if systemctl restart "$unit" 2>/dev/null && systemctl --quiet is-active "$unit"; then
    echo true
    exit
fi
journalctl --sync || true
reason=$(journalctl --quiet --output cat --since "@$since" --lines 1 \
    --identifier difato _UID="$(id -u "$unit")") || true
echo "the unit $unit does not start: ${reason:-see its journal}" >&2
exit 1
