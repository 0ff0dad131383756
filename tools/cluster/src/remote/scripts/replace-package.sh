# shellcheck shell=sh
# Installs the package difato from stdin in place of any other version, if its program runs here.
set -eu
. ./package-functions.sh

# The new program is unpacked where programs may run, which /tmp may forbid.
work=$(mktemp -d /usr/lib/difato-new.XXXXXX)
trap 'rm -rf "$work"' EXIT
cat >"$work/difato.deb"
check_package "$work/difato.deb" difato
dpkg-deb --extract "$work/difato.deb" "$work"
"$work/usr/bin/difato" --version

# Unlike apt, dpkg cannot wait for another update by itself.
attempts=0
until LC_ALL=C dpkg --force-confold --install "$work/difato.deb" >"$work/log" 2>&1; do
    attempts=$((attempts + 1))
    if [ "$attempts" -ge 60 ] || ! grep -q "locked by another" "$work/log"; then
        fail "$(tail -n 4 "$work/log")"
    fi
    sleep 5
done
