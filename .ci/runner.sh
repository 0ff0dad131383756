# shellcheck shell=bash
# Runs the steps of steps.sh, in turn or side by side, and reports their times and what was not
# checked.

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# The process group of each `start_with_nice`, by its first step.
declare -A groups=()
# The commands that `once` has run.
declare -A has_run=()

long() { [[ -n ${CI_LONG:-} ]]; }
minutes() { printf '%d:%02d' $(($1 / 60)) $(($1 % 60)); }
say() { printf '\n== %s (%s)\n' "$*" "$(minutes "$SECONDS")"; }

# usage: once COMMAND...   Even a build with nothing to do would wait for another step's cargo.
once() {
    [[ -n ${has_run[$*]:-} ]] || "$@"
    has_run[$*]=yes
}

# Prints each step with the comment above its function.
list_steps() {
    awk -F '[(]' '/^step_/ {name = substr($1, 6); gsub("_", "-", name); printf "%-17s%s\n", name, text}
        {text = substr($0, 3)}' .ci/steps.sh
}

run() {
    local step began
    for step; do
        say "$(list_steps | sed -n "s/^$step  */$step: /p")"
        began=$SECONDS
        "step_${step//-/_}"
        printf '%-17s began at %6s, took %6s\n' "$step" "$(minutes "$began")" \
            "$(minutes $((SECONDS - began)))" | tee -a "$durations"
    done
}

run_if_long() {
    if long; then
        run "$@"
    else
        .ci/not-checked "the long steps: $* (CI_LONG=1)"
        .ci/not-checked "programs of the profile dist in the sandbox, in machines and in packages (CI_LONG=1)"
        .ci/not-checked "etcd's Rust client, most checks of Kubernetes, and more seeds (CI_LONG=1)"
    fi
}

# usage: start_with_nice NICENESS STEP...
#
# Runs them beside the next steps, until `finish` names the first of them.
start_with_nice() {
    mkdir -p "$target"
    set -m # Use a separate process group, so that all of it can be killed.
    {
        renice -n "$1" -p "$BASHPID" >/dev/null || true # It may be nicer already.
        run "${@:2}"
    } </dev/null >"$target/$2.log" 2>&1 &
    groups[$2]=$!
    set +m
}

finish() {
    local status=0
    say "waiting for $1 and the steps after it"
    wait "${groups[$1]}" || status=$?
    unset "groups[$1]"
    cat "$target/$1.log"
    return "$status"
}

summary() {
    local code=$? group
    for group in "${groups[@]}"; do kill -- "-$group" 2>/dev/null || true; done
    say "the steps that passed; some ran side by side"
    sort -b -V -k 4,4 "$durations"
    if [[ -s $NOT_CHECKED ]]; then
        say "NOT CHECKED on this machine:"
        cat "$NOT_CHECKED"
    fi
    rm -f "$NOT_CHECKED" "$durations"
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
    durations=$(mktemp)
    NOT_CHECKED=$(mktemp)
    export NOT_CHECKED
    trap summary EXIT
    trap 'exit 1' HUP INT TERM # Otherwise the summary would see the code of the last command.
    if [[ $# -gt 0 ]]; then run "$@"; else all_steps; fi
}
