# shellcheck shell=sh
# Succeeds if the machine has release 0.7.0 of difato, or a later one. Ansible runs this script too.
set -eu
exit_lacks=$1 exit_refused=$2

command -v difato || exit "$exit_lacks"
version=$(difato --version) || true
case $version in
'difato 0.'[0-6].*)
    echo "it has $version, but this release works only with 0.7.0 and later;" \
        "first upgrade to 0.7.0, and run its \`difato cluster finish-upgrade --expire-keys\`;" \
        "or stop all programs of the cluster, install this release by hand, and run" \
        "\`difato migrate --dir DIR\` on each folder" >&2
    exit "$exit_refused"
    ;;
esac
# An interrupted installation does not count.
[ -z "$(dpkg --audit difato)" ] || exit "$exit_lacks"
