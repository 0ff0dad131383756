# shellcheck shell=bash
# The part `previous-program` of three-machines: a cluster of 0.7.0 names the example `counter`,
# compiled against that release. It is upgraded under load, and then changes to the rebuilt program.
# The client under load stays a program of 0.7.0.
# shellcheck disable=SC2154 # lib.sh, machines.sh and three-machines set the variables

set_up_old_counter() {
    say "a cluster of 0.7.0 with a user's program, set up by its manual"
    begin_with_previous app "${servers[@]}"
    install_package app
    give_operator "${DIFATO_PREVIOUS_COUNTER:?names the example counter of that release}" counter
    expect '' operator 'chmod +x counter
        difato cluster init c --machines 10.0.0.1,10.0.0.2,10.0.0.3 --guest counter \
            --durability process
        difato cluster change --dir c --package difato.deb
        difato cluster save-keys --dir c cluster.keys
        difato client export --dir c --id 1 | ssh app difato client install -'
    all_active 3
}

# One sender adds 1 again and again, and ends at the first request that fails.
start_adding() {
    run_on_app adder user --working-directory /home/user sh -c 'touch sums
        until test -e enough; do echo 1; sleep 0.02; done |
            difato send --client 1 --lines --replies --timeout 5m >sums && touch finished'
    await as_root app test -s /home/user/sums
}

answers() { as_root app grep -c . /home/user/sums; }
has_more_answers_than() { [[ $(answers) -gt $1 ]]; }

# usage: still_adds WHEN
still_adds() {
    await has_more_answers_than "$(answers)"
    echo "   $1: $(answers) answers"
}

# A lost or repeated request, or a reply of the built-in `log`, would break the series of sums.
stop_adding() {
    as_root app touch /home/user/enough
    await as_root app test -e /home/user/finished
    diff <(seq "$(answers)") <(as_root app cut -d ' ' -f 2 /home/user/sums)
    echo "   all $(answers) requests took effect once"
}

# usage: names_program FILE
names_program() { status_says "$(sha256sum <"$1" | head -c 8)"; }

previous-program() {
    set_up_old_counter
    start_adding
    upgrade_operator
    expect 'all that a restore needs' page 'Back up'

    say "the upgrade, under load"
    expect '' page Upgrade
    have_package "$package" "${servers[@]}"
    names_program "$DIFATO_PREVIOUS_COUNTER"
    still_adds "server upgrade"
    expect 'The upgrade is finished.' page 'Finish the upgrade'
    lists_as_weaker durability lease-clock

    say "the printed commands mend the weaker settings, under load"
    mend durability
    still_adds "the durability disk"
    status_lists_as_weaker lease-clock
    mend lease-clock
    still_adds "the lease clock"
    status_lists_as_weaker
    names_program "$DIFATO_PREVIOUS_COUNTER"

    say "the cluster changes to the rebuilt program"
    give_operator "${DIFATO_COUNTER:?names the example counter}" counter
    expect 'The change is done' operator 'difato cluster change --dir c --keys cluster.keys --guest counter'
    names_program "$DIFATO_COUNTER"
    still_adds "cluster change"
    stop_adding
    expect '' page 'Save the keys'
    operator 'rm monday.backup'
    expect 'all that a restore needs' page 'Back up'
}
