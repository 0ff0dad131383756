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
# Whether a check that did not run fails the run.
is_strict=${CI_STRICT:-$for_release}
# The long steps that a whole run has not selected. That is a choice, so it never fails the run.
left_out=()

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
    local step
    [[ $# -eq 0 ]] || say "these long steps will follow: $*"
    ordinary_steps
    run "$@"
    for step in $(.ci/select --all); do
        [[ " $* " == *" $step "* ]] || left_out+=("$step")
    done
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

# usage: counted NUMBER NOUN
counted() { if [[ $1 -eq 1 ]]; then echo "1 $2"; else echo "$1 $2s"; fi; }

# Reads reports of the form `WHAT (WHY)`, and prints those whose WHAT is not in .ci/cannot-run-yet.
unexcused() {
    local report
    while IFS= read -r report; do
        grep -qxF -- "${report%% (*}" .ci/cannot-run-yet || echo "$report"
    done
}

# A strict run fails only here, so that one run shows all that a machine lacks.
summary() {
    local code=$? group skipped missing verdict=passed
    for group in "${groups[@]}"; do kill -- "-$group" 2>/dev/null || true; done
    say "the steps that passed; some ran side by side"
    sort -b -V -k 4,4 "$durations"
    mapfile -t skipped < <(sort -u "$NOT_CHECKED")
    mapfile -t missing < <(sort -u "$NOT_CHECKED" | unexcused)
    rm -f "$NOT_CHECKED" "$durations"
    if [[ ${#left_out[@]} -gt 0 ]]; then
        say "the long steps that were not selected; see .ci/run --help"
        echo "${left_out[*]}"
        verdict+=", without $(counted ${#left_out[@]} 'long step')"
    fi
    if [[ ${#skipped[@]} -gt 0 ]]; then
        say "NOT CHECKED on this machine:"
        printf '%s\n' "${skipped[@]}"
        verdict+=", but $(counted ${#skipped[@]} check) did not run"
    fi
    if [[ $code -ne 0 ]]; then
        say "FAILED: see above"
    elif [[ -n $is_strict && ${#missing[@]} -gt 0 ]]; then
        say "FAILED: $(counted ${#missing[@]} check) did not run, which CI_STRICT and CI_LONG forbid"
        exit 1
    else
        say "$verdict"
    fi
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
