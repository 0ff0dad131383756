# shellcheck shell=sh
# Succeeds if the machine has difato.
set -eu
exit_lacks=$1

command -v difato || exit "$exit_lacks"
# An interrupted installation does not count.
[ -z "$(dpkg --audit difato)" ] || exit "$exit_lacks"
