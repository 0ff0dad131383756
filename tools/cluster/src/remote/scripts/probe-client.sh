# shellcheck shell=sh
# Succeeds if the machine has a release of difato that a listed client machine can use.
set -eu
exit_lacks=$1 exit_too_old=$2 exit_old_server=$3

command -v difato || exit "$exit_lacks"
# An interrupted installation does not count.
[ -z "$(dpkg --audit difato)" ] || exit "$exit_lacks"
if difato client receive --help; then
    exit 0
fi
if systemctl is-active --quiet difato-server; then
    exit "$exit_old_server"
fi
exit "$exit_too_old"
