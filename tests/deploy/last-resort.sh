# shellcheck shell=bash
# The part `last-resort` of from-patroni: two members and then the cluster fail at the commit, so
# that only etcd0 knows of it (O13). It uses abandoned-moves.sh.
# shellcheck disable=SC2154 # from-patroni sets the variables

on_servers() {
    local name
    for name in server{0..2}; do as_root "$name" systemctl "$1" difato-server; done
}

# usage: cut_off_two add|del   They cannot write their record, and do not reach the cluster.
cut_off_two() {
    local name
    for name in etcd1 etcd2; do
        nsenter --net --target "$(init_of $name)" ip route "$1" prohibit 10.0.0.0/30
        if [[ $1 == add ]]; then pin_record $name; else unpin_record $name; fi
    done
}

# usage: only_one_knows_of COMMAND RIGHT_SIDE WRONG_SIDE
only_one_knows_of() {
    local name
    signal_at committing STOP "$1"
    cut_off_two add
    signal_move CONT
    move_ends_with 'steps are left'
    on_servers stop
    cut_off_two del
    expect 'knows the outcome' page 'If the cluster fails at the commit' 'set +e; trap "exit 0" EXIT'
    echo "   ${said//$'\n'/$'\n'   }"
    [[ $said == *"(--serve $2)"* && $(grep -c 'does not know the outcome' <<<"$said") -eq 2 ]]
    expect_failure "choose --serve $2" as_root etcd0 difato etcd settle --serve "$3"
}

# A side may fail to start until the cluster or a second member is there.
choose_on_two() {
    local name
    for name in etcd1 etcd2; do
        expect "follows the choice --serve $1" as_root $name sh -c "difato etcd settle --serve $1 || true"
    done
}

the_manual_finds_a_committed_take_over() {
    only_one_knows_of "$take_over $machines" front-ends etcd
    choose_on_two front-ends
    on_servers start
    settled_for difato-etcd etcd
    expect 'the front ends serve' operator "command $take_over $machines"
    await status_shows_no_move
}

the_manual_finds_a_committed_hand_back() {
    only_one_knows_of "$hand_back" etcd front-ends
    choose_on_two etcd
    two_members_serve_within 0
    on_servers start
    settled_for etcd difato-etcd
    expect 'etcd serves' operator "$hand_back"
    await status_shows_no_move
}

split_spaces() {
    as_root operator python3 -c "from urllib.request import urlopen
print(urlopen('http://127.0.0.1:9479/metrics').read().decode())"
}

# The writers rest, because the correction drops what etcd has taken.
a_careless_choice_is_reported_and_corrected() {
    local name
    stop_writers
    as_root operator systemd-run --quiet --unit exporter --uid user --working-directory /home/user \
        difato exporter --dir c
    only_one_knows_of "$take_over $machines" front-ends etcd
    choose_on_two etcd
    on_servers start
    status_says 'etcd and the front ends both serve'
    await expect 'difato_service_split_spaces 1' split_spaces
    expect_failure 'follow different sides' operator "$login command $take_over $machines"
    expect 'but --serve etcd was chosen here' as_root etcd1 difato etcd settle
    expect_failure 'choose --serve front-ends' as_root etcd1 difato etcd settle --serve etcd
    for name in etcd1 etcd2; do
        expect 'the front ends serve' as_root $name difato etcd settle --serve front-ends
    done
    await expect 'difato_service_split_spaces 0' split_spaces
    expect 'the front ends serve' operator "command $take_over $machines"
    served_by difato-etcd etcd
    await status_shows_no_move
    expect_failure 'choose --serve front-ends' as_root etcd0 difato etcd settle --serve etcd
    resume_writers
}

last_resort() {
    run_checks the_manual_finds_a_committed_take_over the_manual_finds_a_committed_hand_back \
        a_careless_choice_is_reported_and_corrected
}
