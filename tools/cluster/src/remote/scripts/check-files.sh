# shellcheck shell=sh
# Succeeds if the program in a package will read this machine's folders, which are the remaining
# arguments. That program gives the verdict itself, from a temporary copy, so no key has to leave
# the machine. It must also start the machine's front ends. `package` is a file, or - for stdin.
# Ansible runs this script too, with a file. It may name the next etcd.conf in NEXT_ETCD_CONF.
set -eu
exit_refused=$1 package=$2
shift 2

refuse() {
    echo "$*" >&2
    exit "$exit_refused"
}

# Only the folders that hold a cluster's files stay in the arguments.
for dir; do
    shift
    [ ! -e "$dir/cluster.toml" ] || set -- "$@" "$dir"
done
[ $# -gt 0 ] || exit 0

# The new program is unpacked where programs may run, which /tmp may forbid.
work=$(mktemp -d /usr/lib/difato-new.XXXXXX)
trap 'rm -rf "$work"' EXIT
if [ "$package" = - ]; then
    . ./package-functions.sh
    package=$work/difato.deb
    cat >"$package"
    check_package "$package" difato
fi
dpkg-deb --extract "$package" "$work"
program=$work/usr/bin/difato
if ! version=$("$program" --version); then
    echo "it keeps its packages, because the program in the new one does not run there" >&2
    exit 1
fi

if ! "$program" migrate --help >/dev/null 2>&1; then
    # This is the way back from an upgrade, and 0.7.0 reads all that this release writes.
    [ "$version" != 'difato 0.7.0' ] || exit 0
    refuse "it keeps its packages, because the new one has $version; name one of 0.7.0 or later"
fi
for dir; do
    said=$("$program" migrate --dir "$dir" --check 2>&1) ||
        refuse "the new release would not read $dir as it is; install the package there by hand," \
            "and follow what its check says: $(printf %s "$said" | tail -c 600)"
done

# A front end may also read a file of etcd's settings. Release 0.7.0 skipped its bytes that are not
# UTF-8. The running process shows which file that is, whichever setting has named it.
pid=$(systemctl show --value --property MainPID difato-etcd 2>/dev/null) || exit 0
settings=$(cat "/proc/$pid/environ" "/proc/$pid/cmdline" 2>/dev/null | tr '\0' '\n' |
    sed -En '/^--?config-file$/{n;p}; s/^(--?config-file|ETCD_CONFIG_FILE)=//p' | tail -n 1)
if [ -f "$settings" ] && ! iconv -f UTF-8 -t UTF-8 "$settings" >/dev/null 2>&1; then
    refuse "the new release would not read $settings, the settings of its front end; save that" \
        "file as UTF-8"
fi

# Release 0.7.0 let a front end serve anyone. The exit code 2 says that one does so here.
said=$("$program" etcd check-access ${NEXT_ETCD_CONF:+--settings "$NEXT_ETCD_CONF"} 2>&1) || {
    [ $? -ne 2 ] || refuse "${said#difato: }"
    echo "it keeps its packages: ${said#difato: }" >&2
    exit 1
}
