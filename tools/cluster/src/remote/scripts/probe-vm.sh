# shellcheck shell=sh
# Succeeds if the machine has QEMU and the image. Exits with 2 if installing them would not help.
set -eu
image=$1 exit_lacks=$2

needs() {
    echo "the wall vm needs $1" >&2
    exit 2
}

[ "$(uname -m)" = x86_64 ] || needs "an x86-64 (amd64) processor; use the sandbox here"
[ -e /dev/kvm ] ||
    needs "/dev/kvm; switch virtualisation on in the firmware, or nested virtualisation in a cloud"
qemu-system-x86_64 --version || exit "$exit_lacks"
[ -f "$image/image.txt" ] || exit "$exit_lacks"
