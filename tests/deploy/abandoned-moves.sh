# shellcheck shell=bash
# The part `abandoned` of from-patroni: the command is killed for good at each step, in both
# directions, and etcd's machines settle the move by themselves. It uses interrupted-moves.sh.
# shellcheck disable=SC2154 # from-patroni sets the variables

record_file=/var/lib/difato-take-over/record.json

has_settled() { ! as_root "$1" systemctl is-enabled difato-etcd-settle; }

# usage: settled_for UNIT OTHER   As served_by. It also prints how long that has taken.
settled_for() {
    local name began=$SECONDS
    for name in "${members[@]}"; do
        endpoint=https://${addresses[$name]}:2379 await root_etcdctl --command-timeout 2s put served "$1"
    done
    echo "   all members take writes after $((SECONDS - began)) s"
    [[ $((SECONDS - began)) -le 60 ]]
    for name in "${members[@]}"; do
        await has_settled "$name"
        as_root "$name" test ! -e /var/lib/difato-take-over/login.json
    done
    served_by "$@"
}

# usage: killed_at LINE COMMAND UNIT OTHER
killed_at() {
    signal_at "$1" KILL "$2"
    settled_for "${@:3}"
}

status_says() { await expect "$1" operator 'difato status --dir c || true'; }

killed_take_overs_are_undone() {
    local line
    for line in 'copying the data' pausing 'stopping etcd' 'trying the front ends' committing; do
        echo "   at \"$line\""
        killed_at "$line" "$take_over $machines" etcd difato-etcd
    done
    await status_shows_no_move
}

a_reboot_does_not_end_the_undoing() {
    local name
    signal_at 'comparing' KILL "$take_over $machines"
    for name in "${members[@]}"; do reboot_machine "$name"; done
    settled_for etcd difato-etcd
}

a_user_from_under_the_alarm_is_not_imported_silently() {
    signal_at 'stopping etcd' STOP "$take_over $machines"
    status_says 'is unfinished in the space etcd'
    expect created root_etcdctl user add thief:fifth
    signal_move KILL
    settled_for etcd difato-etcd
    expect 'the user "thief"' as_root etcd0 journalctl --unit difato-etcd-settle
    expect_failure 'the user "thief"' operator "$login $take_over $machines"
    served_by etcd difato-etcd
    expect deleted root_etcdctl user delete thief
}

# The cluster is out of reach just when the run asks for the commit.
an_unknown_outcome_is_not_guessed() {
    local name
    signal_at committing STOP "$take_over $machines"
    for name in server{0..2}; do as_root "$name" systemctl stop difato-server; done
    signal_move KILL
    for name in "${members[@]}"; do
        await expect 'does not know the outcome' as_root "$name" journalctl --unit difato-etcd-settle
        expect_failure '' as_root "$name" pgrep -x etcd
    done
    # The first member waits for a quorum in vain.
    as_root etcd0 difato etcd settle --serve etcd || true
    for name in etcd1 etcd2; do expect 'etcd serves' as_root "$name" difato etcd settle --serve etcd; done
    await root_etcdctl put served etcd
    for name in server{0..2}; do as_root "$name" systemctl start difato-server; done
    settled_for etcd difato-etcd
}

# usage: pin_record MEMBER   The member cannot replace its record, which is now a mount point.
pin_record() { as_root "$1" mount --bind $record_file $record_file; }
unpin_record() { as_root "$1" umount --lazy $record_file; }

# The run ends without a record of its commit.
a_committed_take_over_is_finished() {
    local name
    signal_at committing STOP "$take_over $machines"
    for name in "${members[@]}"; do pin_record "$name"; done
    signal_move CONT
    move_ends_with 'has not learnt the outcome'
    for name in "${members[@]}"; do
        expect '"taking"' as_root "$name" cat $record_file
        unpin_record "$name"
    done
    settled_for difato-etcd etcd
    status_says 'run it once more'
    expect 'the front ends serve' operator "command $take_over $machines"
    await status_shows_no_move
    expect '' operator 'back_up before-hand-back.backup'
}

an_etcd_that_would_not_serve_gets_no_hand_back() {
    as_root etcd1 sh -c 'cp /etc/default/etcd /root; echo ETCD_QUOTA_BACKEND_BYTES=8G >>/etc/default/etcd'
    expect_failure 'etcd would not start' operator "$hand_back"
    [[ $said == *8G* && $said != *'stopping the front ends'* ]]
    as_root etcd1 cp /root/etcd /etc/default
    on_members ip rule add ipproto tcp dport 2380 prohibit
    expect_failure 'etcd would find no quorum' operator "$hand_back"
    on_members ip rule del ipproto tcp dport 2380 prohibit
    served_by difato-etcd etcd
}

on_members() {
    local name
    for name in "${members[@]}"; do nsenter --net --target "$(init_of "$name")" "$@"; done
}

killed_hand_backs_are_undone() {
    local line
    for line in 'copying the space' 'stopping the front ends' restoring committing; do
        echo "   at \"$line\""
        killed_at "$line" "$hand_back" difato-etcd etcd
    done
}

a_hand_back_that_has_slept_leaves_the_space_open() {
    signal_at restoring STOP "$hand_back"
    settled_for difato-etcd etcd
    signal_move CONT
    move_ends_with $'the hand-back was undone\ndifato: now: the front ends serve on 10.0.0.11, 10.0.0.12, 10.0.0.13'
    served_by difato-etcd etcd
}

a_committed_hand_back_is_finished() {
    signal_at 'starting etcd' KILL "$hand_back"
    reboot_machine etcd1
    settled_for etcd difato-etcd
    expect_failure '' as_root etcd0 systemctl start difato-etcd
    expect 'etcd has got the space etcd back' as_root etcd0 journalctl --unit difato-etcd
    as_root etcd0 systemctl stop difato-etcd
}

# The folder still lists the front ends as serving, because no run has seen the end of the hand-back.
a_restore_keeps_the_space_closed() {
    local name
    for name in server{0..2}; do as_root "$name" systemctl --quiet disable --now difato-server; done
    expect 'the space etcd stays closed' operator \
        'difato cluster restore --dir c before-hand-back.backup || true'
    expect_failure 'client 0' operator 'difato put --dir c --client 0 --space etcd served no'
    served_by etcd difato-etcd
    expect 'etcd serves' operator "$hand_back"
}

a_short_drop_does_not_end_a_take_over() {
    signal_at 'stopping etcd' STOP "$take_over $machines"
    on_operator ip route add prohibit 10.0.0.8/29
    as_root operator pkill -KILL -x ssh
    signal_move CONT
    sleep 3
    on_operator ip route del prohibit 10.0.0.8/29
    move_ends_with 'writes paused for'
    [[ $said == *'connected to 10.0.0.11 again'* && $said == *'Change your monitoring'* ]]
    served_by difato-etcd etcd
}

on_operator() { nsenter --net --target "$(init_of operator)" "$@"; }

a_take_over_that_is_killed_at_its_end_is_finished() {
    expect 'etcd serves' operator "$hand_back"
    killed_at 'starting the front ends' "$take_over $machines" difato-etcd etcd
}

abandoned() {
    run_checks killed_take_overs_are_undone a_reboot_does_not_end_the_undoing \
        a_user_from_under_the_alarm_is_not_imported_silently an_unknown_outcome_is_not_guessed \
        a_committed_take_over_is_finished an_etcd_that_would_not_serve_gets_no_hand_back \
        killed_hand_backs_are_undone a_hand_back_that_has_slept_leaves_the_space_open \
        a_committed_hand_back_is_finished a_restore_keeps_the_space_closed \
        a_short_drop_does_not_end_a_take_over a_take_over_that_is_killed_at_its_end_is_finished
}
