# shellcheck shell=bash
# Runs processes by name in a work folder, waits for conditions, and ends everything at the exit.
#
# A function that fails leaves its reason in $why.

declare -A pid=()
why='' out=''
PORT=${PORT:-23700}

# make_work_folder [FOLDER]: sets $W. A folder that is given must be new, and is kept.
make_work_folder() {
    kept=${1:-}
    if [[ $kept ]]; then mkdir "$kept" && W=$(realpath "$kept"); else W=$(mktemp -d); fi || exit 2
    trap 'crash "${!pid[@]}"; [[ $kept ]] || rm -rf "$W"' EXIT
    trap 'exit 130' HUP INT TERM
    mkdir "$W/log" "$W/pki"
    unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY DIFATO_{DIR,CLIENT,SPACE,ID} \
        "${!ETCDCTL_@}" "${!ETCD_@}"
}

# spawn NAME COMMAND...
spawn() { "${@:2}" >>"$W/log/$1.log" 2>&1 </dev/null & pid[$1]=$!; }

# Prints the ids of a process and of all that descend from it.
family() {
    local child
    echo "$1"
    for child in $(pgrep -P "$1"); do family "$child"; done
}
have_ended() { ! ps -L -o stat= -p "$*" | grep -v '^Z' >/dev/null; }

# crash NAME...: kills these processes and their children at once, if they run.
crash() {
    local name ids=()
    for name; do
        [[ -z ${pid[$name]-} ]] || mapfile -t -O "${#ids[@]}" ids < <(family "${pid[$name]}")
    done
    ((${#ids[@]})) || return 0
    kill -9 "${ids[@]}"
    for name; do
        [[ -z ${pid[$name]-} ]] || wait "${pid[$name]}"
        unset "pid[$name]"
    done
    PAUSE=0.05 within 60 'the killed processes have ended' have_ended "${ids[@]}"
} 2>/dev/null

# Gives the reason for a failure, and fails.
no() { why=$(tr '\n' ' ' <<<"$*" | cut -c1-300); why=${why% }; return 1; }
# Runs a command that has to succeed, and leaves its output in $out.
must() { out=$("$@" 2>&1) || no "$(tail -c 300 <<<"$out")"; }
# within SECONDS WHAT COMMAND...: repeats the command until it succeeds.
within() {
    local end=$((SECONDS + $1))
    until "${@:3}" >/dev/null 2>&1; do
        ((SECONDS < end)) || no "not within $1 s: $2" || return
        sleep "${PAUSE:-0.5}"
    done
}

# After a failure, because the work folder is about to go.
show_logs() {
    tail -v -n 8 "$W"/log/{server,front,api}-*.log 2>/dev/null | cut -c1-300 >&2
}
