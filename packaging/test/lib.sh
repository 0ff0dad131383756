# shellcheck shell=bash
# Shared functions for the scripts in this folder, which .ci/install runs on a fresh Debian.
set -Eeuo pipefail
trap 'echo "FAILED: $0, line $LINENO: $BASH_COMMAND" >&2; tail -n 20 ./*.log >&2 || true' ERR
[[ -f /fresh-debian ]] || { echo "$0 changes the system; run .ci/install instead" >&2; exit 2; }
cd "$(mktemp -d)" || exit

# Waits until the file $2 matches the pattern $1, and prints the match.
await() {
    local deadline=$((SECONDS + 120))
    until grep -so -m 1 -- "$1" "$2"; do
        [[ $SECONDS -lt $deadline ]] || return 1
        sleep 0.1
    done
}

# Runs a command, whose output must contain $1.
expect() {
    local output
    output=$("${@:2}") && [[ $output == *"$1"* ]] && return
    echo "expected $1 from ${*:2}, but got: ${output:0:2000}" >&2
    return 1
}

# Waits until the path $2 contains $1, on the web server whose log is $3. There is no curl here.
await_page() {
    local address server deadline=$((SECONDS + 120))
    address=$(await '127\.0\.0\.1:[0-9][0-9]*' "$3")
    while [[ $SECONDS -lt $deadline ]]; do
        exec {server}<>"/dev/tcp/${address/://}"
        printf 'GET %s HTTP/1.0\r\nHost: %s\r\n\r\n' "$2" "$address" >&"$server"
        cat <&"$server" >page.log
        exec {server}>&-
        if grep -qF -- "$1" page.log; then return; fi
        sleep 0.2
    done
    return 1
}

# Stops background processes, which must then exit with code 0.
stop() {
    local pid
    for pid; do kill "$pid"; wait "$pid"; done
}
