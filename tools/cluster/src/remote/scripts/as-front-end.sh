# shellcheck shell=sh
# Runs the remaining arguments, a command of difato, as the front end's user and on its folder.
set -eu
dir=$1
shift

# The package creates the user. So this exits as a shell does if difato is missing.
id difato-etcd >/dev/null || exit 127
cd /
# The operator may have moved the folder away.
if [ ! -e "$dir" ]; then
    install -d -m 0755 -o difato-etcd -g difato-etcd "$dir"
fi
exec runuser --user difato-etcd -- "$@" --front-end --dir "$dir"
