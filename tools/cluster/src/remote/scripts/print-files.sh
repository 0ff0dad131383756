# shellcheck shell=sh
# Prints a line for each of the named files that the server has: its name, and its bytes in base64.
# A ballot above 0 is promised first.
set -eu
dir=$1 ballot=$2
shift 2

if [ "$ballot" != 0 ]; then
    difato server catalog --dir "$dir" --promise "$ballot"
fi
for name; do
    if [ -f "$dir/$name" ]; then
        printf '%s ' "$name"
        base64 --wrap 0 "$dir/$name"
        echo
    fi
done
