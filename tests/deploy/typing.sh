# shellcheck shell=bash
# Types the `sh machines` blocks of the guide, or of $STEPS_PAGE, at the operator's terminal, and
# counts the outputs that differ from those shown. $exported may have variables for that terminal.
# shellcheck disable=SC2154 # lib.sh and the test set the variables

differences=0

steps() { python3 -B "$top/tests/manual/guide_steps.py" "$@"; }

# Runs block $1 at a terminal, and answers its question with yes. A wrong output does not end the
# test, so that one run shows all that the page must change.
type_block() {
    local commands answer=''
    commands=$(steps commands "$1")
    [[ ! $commands =~ 'cluster '(change|restore)|take-over ]] || answer=y
    expect '' operator "export ${exported:-} SHELL=/bin/bash
        commands=${commands@Q}
        script --echo never -qec \"set -eo pipefail; \$commands\" /dev/null <<<'$answer'"
    printf '$ %s\n%s\n' "$commands" "${said//$'\r'/}"
    steps check "$1" <<<"$said" || differences=$((differences + 1))
}

# The ssh setting hides the banner of these machines.
new_operator() {
    new_machines operator
    give_operator "$package" difato.deb
    give_operator <(echo 'LogLevel ERROR') .ssh/config
}

all_healthy() {
    await expect '3 of 3 servers are healthy' \
        operator 'script -qec "difato status --dir c" /dev/null'
}

# Types all blocks in order. The test's function `before` gets each heading first.
type_all_blocks() {
    local section number
    mapfile -t headings < <(steps headings)
    section=''
    for number in "${!headings[@]}"; do
        if [[ ${headings[number]} != "$section" ]]; then
            section=${headings[number]}
            say "$section"
            before "$section"
        fi
        type_block "$number"
    done
}
