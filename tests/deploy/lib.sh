# shellcheck shell=bash
# Shared functions for the tests in this folder, which run the manual's commands for several machines.
set -Eeuo pipefail
top=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
PATH=$PATH:/usr/sbin:/sbin
trap 'echo "FAILED: ${BASH_SOURCE[0]}, line $LINENO: $BASH_COMMAND" >&2' ERR
say() { printf -- '-- %s (%d s)\n' "$*" "$SECONDS"; }
die() { echo "$0: $*" >&2; exit 1; }

# Runs the script again, with these arguments, in its own mount, network and process namespaces.
# There $work is a tmpfs, /sys/fs/cgroup is a new cgroup, and the only network is the bridge `lan`.
# Nothing of that remains when the script ends, at the latest after $time_limit or 1800 seconds.
isolate() {
    if [[ $$ -eq 1 && -n ${DEPLOY_WORK:-} ]]; then
        work=$DEPLOY_WORK
        mount -t tmpfs -o mode=0755 difato-deploy "$work"
        mount -t tmpfs -o mode=0755 difato-deploy /run
        mount -t sysfs sysfs /sys
        mount -t cgroup2 cgroup2 /sys/fs/cgroup
        ip link set lo up
        ip link add lan up type bridge
        umask 022
        return
    fi
    [[ $EUID -eq 0 ]] || die "this needs root to create namespaces; run it with sudo"
    cgroup=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET) || die "no cgroup2 file system is mounted"
    cgroup=$(mktemp -d "$cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)/difato-deploy-XXXXXX")
    chmod 0755 "$cgroup"
    DEPLOY_WORK=$(mktemp -d)
    export DEPLOY_WORK
    # After a kill, the processes take a moment to leave the cgroup.
    trap 'await find "$cgroup" -depth -type d -delete; rmdir "$DEPLOY_WORK"' EXIT
    (
        echo 0 >"$cgroup/cgroup.procs"
        exec setpriv --pdeathsig KILL timeout --foreground --signal KILL "${time_limit:-1800}" \
            setpriv --pdeathsig KILL unshare --mount --net --cgroup --pid --kill-child --mount-proc "$0" "$@"
    ) </dev/null || exit
    exit
}

# Makes /dev/kvm an empty file with the mode $1, whether or not this machine has the device.
fake_kvm() {
    if [[ ! -e /dev/kvm ]]; then
        cp -ax /dev "$work/dev"
        touch "$work/dev/kvm"
        # The copy lacks the mount /dev/pts, which tests need to open a terminal.
        mount --bind /dev/pts "$work/dev/pts"
        mount --rbind "$work/dev" /dev
    fi
    touch "$work/fake-kvm"
    chmod "$1" "$work/fake-kvm"
    mount --bind "$work/fake-kvm" /dev/kvm
}

# Prints the blocks of kind `sh machines` or `crontab` that follow the heading $1 in the manual.
commands_under() {
    awk -v heading="$1" '/^#+ / && !code {sub(/^#+ /, ""); here = $0 == heading} /^```$/ {code = 0}
        here && code {print; found = 1} /^```(sh machines|crontab)$/ {code = 1} END {exit !found}' \
        "$top"/docs/{tasks,reference}/*.md
}

# Runs a command until it succeeds. After $patience or 60 seconds it fails, with the last output.
await() {
    local output deadline=$((SECONDS + ${patience:-60}))
    until output=$("$@" 2>&1); do
        [[ $SECONDS -lt $deadline ]] || { printf 'waited in vain for %s:\n%s\n' "$*" "$output" >&2; return 1; }
        sleep 0.2
    done
}

# Runs a command, which must succeed and print $1. Leaves its output in $said.
expect() {
    said=$("${@:2}" 2>&1) && [[ $said == *"$1"* ]] && return
    printf 'expected success and "%s" from %s, but got:\n%s\n' "$1" "${*:2}" "$(tail -n 80 <<<"$said")" >&2
    return 1
}

# Runs a command, which must fail and print $1.
expect_failure() {
    ! said=$("${@:2}" 2>&1) && [[ $said == *"$1"* ]] && return
    printf 'expected a failure and "%s" from %s, but got:\n%s\n' "$1" "${*:2}" "$(tail -n 80 <<<"$said")" >&2
    return 1
}

# Succeeds if the command, a `difato status`, finds three active servers and $1 sandboxed guests.
# $wall may name another wall.
# After a start, one server may have left its term alone. Waiting for rule U1 would take 30 s.
active_with_sandboxes() {
    local status
    status=$("${@:2}") || true
    echo "$status"
    grep -qP '^this cluster orders requests(?!, but not all)|healthy: server . does not vote \([^)]*\)$' <<<"$status" &&
        [[ $(grep -cE "${wall:-sandbox} \((claimed|enforced)\)" <<<"$status") -eq $1 ]]
}
