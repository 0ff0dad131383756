# shellcheck shell=sh
# Stores the settings on stdin, and starts a backup. If `wait` is true, it waits for the result,
# and prints the bytes of the newest backup.
set -eu
dir=$1 wait=$2 catalog_version=$3

DIFATO_CATALOG_VERSION=$catalog_version difato server backup --dir "$dir" --settings -

# A run that is under way has the old settings, so the unit is restarted in both cases.
if [ "$wait" = false ]; then
    systemctl --no-block restart difato-backup.service
    exit
fi
systemctl --quiet start difato-backup.timer
since=$(date +%s.%6N)
if ! systemctl --quiet restart difato-backup.service 2>/dev/null; then
    journalctl --sync
    journalctl --quiet --output cat --identifier difato-backup --since "@$since" | tail -n 4 >&2
    exit 1
fi
# The names begin with the backups' numbers.
find -H "$dir/backups" -maxdepth 1 -name '[0-9]*Z-????????.backup' -printf '%f %s\n' |
    sort -n | tail -n 1 | cut -d ' ' -f 2
