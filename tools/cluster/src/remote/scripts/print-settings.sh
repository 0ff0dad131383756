# shellcheck shell=sh
# Prints the server's settings, if it has any.
set -eu
dir=$1

if [ -e "$dir/server.toml" ]; then
    cat "$dir/server.toml"
fi
