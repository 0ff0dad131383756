# shellcheck shell=bash
# The part `program-0.6` of three-machines: a cluster of 0.6.0 runs the example `counter`, compiled
# against that release. It is upgraded under load, and then names the rebuilt program, as
# docs/tasks/upgrading.md says. The client under load stays a program of 0.6.0.
# shellcheck disable=SC2154 # lib.sh, machines.sh and three-machines set the variables

set_up_old_counter() {
    local name
    say "a cluster of 0.6.0 with a user's program, set up by its manual"
    package=${DIFATO_PREVIOUS_DEB:?names the package of that release} begin app "${servers[@]}"
    install_package app 10.0.0.{1..3}
    for name in "${servers[@]}"; do
        as_root "$name" install /dev/stdin /usr/local/bin/counter <"${DIFATO_PREVIOUS_COUNTER:?}"
        as_root "$name" tee -a /etc/difato/server.conf >/dev/null \
            <<<'SERVER_OPTIONS="--guest /usr/local/bin/counter"'
    done
    # shellcheck disable=SC2016 # the operator's shell expands it
    expect '' operator 'cp difato.deb old.deb
        difato cluster init c --machines 10.0.0.1,10.0.0.2,10.0.0.3 --application log --durability disk
        for i in 0 1 2; do
            difato server export --dir c --id $i | ssh 10.0.0.$((i + 1)) sudo difato server install -
        done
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

name_the_rebuilt_counter() {
    local name digest
    say "the cluster names the rebuilt program"
    give_operator "${DIFATO_COUNTER:?names the example counter}" counter
    digest=$(sha256sum <"$DIFATO_COUNTER")
    expect 'The change is done' operator 'chmod +x counter
        difato cluster change --dir c --keys cluster.keys --guest counter'
    still_adds "cluster change"
    for name in "${servers[@]}"; do
        as_root "$name" sh -ec "sed -i /--guest/d /etc/difato/server.conf; rm /usr/local/bin/counter
            systemctl restart difato-server"
        all_active 3
    done
    status_says "${digest:0:8}"
    status_says "version $(operator 'difato --version' | cut -d ' ' -f 2) on servers 0, 1, 2"
    still_adds "without --guest"
}

program-0.6() {
    local name
    set_up_old_counter
    start_adding
    upgrade_operator 0.6.0
    expect 'all that a restore needs' page 'Back up'

    say "the upgrade, under load"
    expect '' page Upgrade
    for name in "${servers[@]}"; do
        expect "$(operator 'difato --version')" as_root "$name" difato --version
    done
    # A guest has the version of the crates that its program was built with.
    status_says 'version 0.6.0 on servers 0, 1, 2'
    still_adds "server upgrade"
    expect 'cluster change --guest' page 'Finish the upgrade'
    all_active 3
    still_adds finish-upgrade

    name_the_rebuilt_counter
    expect 'The upgrade is finished.' page 'Finish the upgrade'
    stop_adding
    expect '' page 'Save the keys'
    operator 'rm monday.backup'
    expect 'all that a restore needs' page 'Back up'
}
