# shellcheck shell=sh
# Waits until the switch has printed a line with this prefix, or has ended. See begin-switch.sh.
prefix=$1

until grep -q -e "^$prefix" -e ^exit said; do
    sleep 0.1
done
