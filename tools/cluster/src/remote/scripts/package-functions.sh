# shellcheck shell=sh
# Functions for the scripts that install packages. A body in parentheses is a subshell,
# which keeps the function's variables to itself.

fail() {
    echo "$1" >&2
    exit 1
}

# Fails unless the file is a whole package with this name, and fits this machine.
check_package() (
    file=$1 expected=$2
    command -v dpkg-deb >/dev/null ||
        fail "this machine takes no Debian packages; see docs/reference/platforms.md"
    dpkg-deb --contents "$file" >/dev/null
    [ "$(dpkg-deb --field "$file" Package)" = "$expected" ] || fail "the package is not $expected"
    built_for=$(dpkg-deb --field "$file" Architecture)
    own=$(dpkg --print-architecture)
    [ "$built_for" = "$own" ] || fail "the package is for $built_for, but this machine is $own"
)

# It waits for the updates that a new machine often runs.
apt_get() {
    DEBIAN_FRONTEND=noninteractive apt-get -y -o DPkg::Lock::Timeout=300 \
        -o APT::Install-Recommends=0 "$@"
}

# Installs the remaining arguments. apt writes to a file, so it outlasts a lost connection.
apt_install() (
    log=$1
    shift
    if ! apt_get install "$@" >"$log" 2>&1; then
        apt_get update >"$log" 2>&1 || true
        apt_get install "$@" >"$log" 2>&1 || fail "$(tail -n 4 "$log")"
    fi
)
