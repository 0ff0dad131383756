# shellcheck shell=sh
# Tries new packages, installs them, and restarts the server. Stdin has the package difato, and
# then the package of an image if `has_image` is true.
set -eu
dir=$1 unit=$2 package_bytes=$3 has_image=$4 is_vm=$5 installed_image=$6 exit_trial_failed=$7
. ./package-functions.sh

systemctl is-active --quiet "$unit" || fail "the unit $unit does not run this server"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
dd bs=64K count="$package_bytes" iflag=count_bytes,fullblock status=none >"$work/difato.deb"
check_package "$work/difato.deb" difato
if [ "$has_image" = true ]; then
    cat >"$work/image.deb"
    check_package "$work/image.deb" difato-guest-image
    # A QEMU that is there stays, because the running server depends on it if the trial fails.
    qemu-system-x86_64 --version >/dev/null 2>&1 || apt_install "$work/log" qemu-system-x86
fi

# The new files are unpacked where programs may run. They may need a newer C library.
new=$(mktemp -d /usr/lib/difato/new.XXXXXX)
trap 'rm -rf "$work" "$new"' EXIT
chmod 755 "$new"
for package in "$work"/*.deb; do
    dpkg-deb --extract "$package" "$new"
done
"$new/usr/bin/difato" --version || exit "$exit_trial_failed"

if [ "$is_vm" = true ]; then
    image=$new$installed_image
    [ -d "$image" ] || image=$installed_image
    "$new/usr/bin/difato" trial-boot "$image" --server "$dir" || exit "$exit_trial_failed"
fi

# Unlike apt, dpkg needs no network and never skips a package because of its version.
dpkg --force-confold --install "$work"/*.deb
systemctl restart "$unit"
