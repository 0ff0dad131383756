# shellcheck shell=sh
# Boots a guest from the image in a package that is not installed yet.
set -eu
image_package=$1 server_dir=$2

new=$(mktemp -d /usr/lib/difato/new.XXXXXX)
trap 'rm -rf "$new"' EXIT
dpkg-deb --extract "$image_package" "$new"
chmod 755 "$new"
difato trial-boot "$new/usr/lib/difato/image" --server "$server_dir"
