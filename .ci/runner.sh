# shellcheck shell=bash
# Runs the steps, in turn or side by side, and reports their times and what was not checked.

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# The process group of each `start_with_nice`, by its first step.
declare -A groups=()
# The commands that `once` has run.
declare -A has_run=()
# Scripts take their long form from CI_LONG. Only long steps pass it on, so that no long check
# hides in an ordinary step.
for_release=${CI_LONG:-}
unset CI_LONG

minutes() { printf '%d:%02d' $(($1 / 60)) $(($1 % 60)); }
say() { printf '\n== %s (%s)\n' "$*" "$(minutes "$SECONDS")"; }

# usage: once COMMAND...   Even a build with nothing to do would wait for another step's cargo.
once() {
    [[ -n ${has_run[$*]:-} ]] || "$@"
    has_run[$*]=yes
}

# Prints each step with the comment above its function.
list_steps() {
    awk -F '[(]' '/^step_/ {
            name = substr($1, 6); gsub("_", "-", name)
            printf "%-17s%s%s\n", name, FILENAME ~ /long/ ? "long: " : "", text
        }
        !/^# covers: / {text = substr($0, 3)}' .ci/steps.sh .ci/long-steps.sh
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

# usage: whole_run [LONG STEP...]
whole_run() {
    local step others=()
    [[ $# -eq 0 ]] || say "these long steps will follow: $*"
    ordinary_steps
    run "$@"
    for step in $(.ci/select --all); do
        [[ " $* " == *" $step "* ]] || others+=("$step")
    done
    [[ ${#others[@]} -eq 0 ]] || .ci/not-checked "the long steps ${others[*]} (see .ci/run --help)"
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
    local word long_steps=''
    if [[ ${1:-} == --since ]]; then
        [[ $# -eq 2 ]] || { echo "usage: .ci/run --since COMMIT" >&2 && exit 2; }
        long_steps=$(.ci/select "$@")
        shift 2
    elif [[ -n $for_release ]]; then
        long_steps=$(.ci/select --all)
    fi
    for word; do
        case $word in
        --list) list_steps; exit ;;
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
    # shellcheck disable=SC2086 # a list
    if [[ $# -gt 0 ]]; then run "$@"; else whole_run $long_steps; fi
}
