# shellcheck shell=sh
# Prints the state of the front end's unit, as `systemctl is-active` does. It prints `outdated`
# instead if the unit runs, and has started before one of the files in the arguments was written.
set -eu
unit=difato-etcd

state=$(systemctl is-active "$unit") || true
case $state in
active | reloading)
    # `date` may misread the name of any other time zone.
    started=$(TZ=UTC systemctl show --value --property ExecMainStartTimestamp "$unit") || true
    started=$(date -d "${started:-now}" +%s) || started=$(date +%s)
    for file; do
        written=$(stat -L -c %Y "$file" 2>/dev/null) || continue
        # A time in the future is that of a wrong clock, and no restart would overtake it.
        if [ "$started" -lt "$written" ] && [ "$written" -le "$(date +%s)" ]; then
            state=outdated
        fi
    done
    ;;
esac
echo "$state"
