# shellcheck shell=sh
# Installs the package `name` from stdin. `from_debian` is empty, or a package to install before it.
set -eu
name=$1 from_debian=$2
. ./package-functions.sh

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# apt reads the file as its own user.
chmod 755 "$work"
cat >"$work/package.deb"
check_package "$work/package.deb" "$name"
if [ -n "$from_debian" ]; then
    apt_install "$work/log" "$from_debian"
fi
apt_install "$work/log" --reinstall "$work/package.deb"
