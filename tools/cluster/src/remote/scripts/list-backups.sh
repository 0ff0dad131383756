# shellcheck shell=sh
# Prints the size and the name of each file in the folder of a host's backups, one on each line.
set -eu
folder=$1

if [ -d "$folder" ]; then
    find "$folder/" -maxdepth 1 -type f -name '*.backup' -printf '%s %f\n'
fi
