# shellcheck shell=bash
# Runs the steps of steps.sh, in turn or side by side, and reports what was not checked.

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# The process group of each `start`, by its first step.
declare -A groups=()

long() { [[ -n ${CI_LONG:-} ]]; }
say() { printf '\n== %s (%d:%02d)\n' "$*" $((SECONDS / 60)) $((SECONDS % 60)); }

# Prints each step with the comment above its function.
list_steps() {
    awk -F '[(]' '/^step_/ {name = substr($1, 6); gsub("_", "-", name); printf "%-13s%s\n", name, text}
        {text = substr($0, 3)}' .ci/steps.sh
}

run() {
    local step
    for step; do
        say "$(list_steps | sed -n "s/^$step  */$step: /p")"
        "step_${step//-/_}"
    done
}

run_if_long() {
    if long; then
        run "$@"
    else
        .ci/not-checked "the long steps: $* (CI_LONG=1)"
        .ci/not-checked "etcd's Rust client, most checks of Kubernetes, and more seeds (CI_LONG=1)"
    fi
}

# usage: start STEP...   Runs them beside the next steps, until `finish` names the first of them.
start() {
    mkdir -p "$target"
    set -m # Use a separate process group, so that all of it can be killed.
    { run "$@"; say "passed: $*"; } </dev/null >"$target/$1.log" 2>&1 &
    groups[$1]=$!
    set +m
}

start_when_idle() {
    start "$@"
    renice -n 19 -g "${groups[$1]}" >/dev/null
}

finish() {
    local step status=0
    for step; do
        say "waiting for $step"
        wait "${groups[$step]}" || status=$?
        cat "$target/$step.log"
        [[ $status -eq 0 ]] || return "$status"
        unset "groups[$step]"
    done
}

summary() {
    local code=$? group
    for group in "${groups[@]}"; do kill -- "-$group" 2>/dev/null || true; done
    if [[ -s $NOT_CHECKED ]]; then
        say "NOT CHECKED on this machine:"
        cat "$NOT_CHECKED"
    fi
    rm -f "$NOT_CHECKED"
    if [[ $code -eq 0 ]]; then say "passed"; else say "FAILED: see above"; fi
}

main() {
    local word
    for word; do
        case $word in
        --list) list_steps && exit ;;
        -h | --help) exec sed -n '2,/^set /s/^# \?//p' .ci/run ;;
        esac
        if [[ $word == *_* ]] || ! declare -F "step_${word//-/_}" >/dev/null; then
            echo "there is no step \`$word\`; see .ci/run --list" >&2
            exit 2
        fi
    done
    NOT_CHECKED=$(mktemp)
    export NOT_CHECKED
    trap summary EXIT
    trap 'exit 1' HUP INT TERM # Otherwise the summary would see the code of the last command.
    if [[ $# -gt 0 ]]; then run "$@"; else all_steps; fi
}
