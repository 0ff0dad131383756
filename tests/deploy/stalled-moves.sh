# shellcheck shell=bash
# The part `stalled` of from-patroni: the command lives on, but a member, a step or the terminal
# stalls. The pause must end all the same (O14). It uses abandoned-moves.sh.
# shellcheck disable=SC2154 # from-patroni sets the variables

# What a busy machine may add to a deadline, for the undoing and etcd's election.
slack_s=12

# usage: two_members_serve_within SECONDS
two_members_serve_within() {
    local name began=$SECONDS
    for name in etcd0 etcd1; do
        endpoint=https://${addresses[$name]}:2379 await root_etcdctl --command-timeout 2s put served two
    done
    echo "   two members take writes after $((SECONDS - began)) s"
    [[ $((SECONDS - began)) -le $(($1 + slack_s)) ]]
}

# The output in $said has a line at least every 5 s, from the first wait on. Before that, the test
# has stopped the command.
has_kept_talking() {
    echo "   ${said//$'\n'/$'\n'   }" | tail -n 16
    sed -n '/^still /,$p' <<<"$said" | grep -oP '\(after \K[\d.]+' |
        awk 'NR > 1 && $1 - last > 5 {late = 1} {last = $1} END {exit late || NR < 3}'
}

# usage: a_member_vanishes_at LINE COMMAND UNIT OTHER
a_member_vanishes_at() {
    signal_at "$1" STOP "$2"
    ip link set vb-etcd2 nomaster
    signal_move CONT
    two_members_serve_within 15
    move_ends_with '10.0.0.13 fell silent for 15 s'
    [[ $said == *'waiting for 10.0.0.13 (after'* && $said == *'on 10.0.0.11, 10.0.0.12, and no probe'* ]]
    has_kept_talking
    ip link set vb-etcd2 master lan
    settled_for "${@:3}"
}

a_member_vanishes_in_a_take_over() { a_member_vanishes_at 'comparing' "$take_over $machines" etcd difato-etcd; }
a_member_vanishes_in_a_hand_back() { a_member_vanishes_at restoring "$hand_back" difato-etcd etcd; }

# usage: ends_at_deadline SECONDS COMMAND_NAME   The step that hangs runs `sleep 600` on etcd2.
ends_at_deadline() {
    signal_move CONT
    await as_root etcd2 pgrep -fx '/bin/sleep 600'
    two_members_serve_within "$1"
    move_ends_with "the pause has reached its deadline of $1 s"
    [[ $said == *"has a deadline of $1 s"* && $said == *"the $2 was undone"* ]]
    has_kept_talking
    expect_failure '' as_root etcd2 pgrep -fx '/bin/sleep 600'
}

a_take_over_hangs_in_a_step() {
    expect_failure 'only lengthen' operator "$take_over $machines --pause-deadline 10s"
    signal_at 'trying the front ends' STOP "$take_over $machines"
    expect etcdGRPCRequestsSlow operator 'cat move.log'
    break_unit etcd2 difato-etcd 'ExecStartPre=/bin/sleep 600'
    ends_at_deadline 30 take-over
    mend etcd2 difato-etcd
    settled_for etcd difato-etcd
}

a_hand_back_hangs_in_a_step() {
    signal_at restoring STOP "$hand_back --pause-deadline 35"
    as_root etcd2 mv /usr/bin/etcdctl /opt
    # shellcheck disable=SC2016 # The script expands it.
    printf '#!/bin/sh\n[ "$1" = version ] || /bin/sleep 600\nexec /opt/etcdctl "$@"\n' |
        as_root etcd2 install /dev/stdin /usr/bin/etcdctl
    ends_at_deadline 35 hand-back
    as_root etcd2 mv /opt/etcdctl /usr/bin
    settled_for difato-etcd etcd
}

# usage: ends_at_a_stopped_terminal COMMAND UNIT OTHER   Ctrl-S comes right after the answer.
ends_at_a_stopped_terminal() {
    local command
    operator 'rm -f resume; : >plan.log'
    operator "{ until grep -q y/N plan.log; do sleep 0.2; done; printf '\\023y\\n'
        until [[ -e resume ]]; do sleep 0.2; done; printf '\\021'; } |
        $login script -qefc '$1' plan.log" >/dev/null &
    command=$!
    patience=120 await as_root etcd0 systemctl is-enabled "$2"
    served_by "${@:2}"
    expect_failure '' operator 'grep "writes paused for" plan.log'
    operator 'touch resume'
    wait "$command"
    expect 'writes paused for' operator 'cat plan.log'
}

ctrl_s_does_not_hold_a_take_over() { ends_at_a_stopped_terminal "$take_over $machines" difato-etcd etcd; }
ctrl_s_does_not_hold_a_hand_back() { ends_at_a_stopped_terminal "$hand_back" etcd difato-etcd; }

# usage: admit CLIENTS   Only they and the front ends may use the space.
admit() {
    expect '' operator "difato space change etcd --dir c --client 0 \
        --users $1\$(grep -oP '^client = \\K\\d+' c/machines.toml | paste -sd,)"
}

# usage: stays_shut_out_after LINE
stays_shut_out_after() {
    local put='difato put --dir c --client 1 --space etcd mine 1'
    admit 1,
    expect '' operator "$put"
    signal_at "$1" KILL "$hand_back"
    admit ''
    expect 'the front ends serve' operator "command $take_over $machines"
    expect_failure 'client 1' operator "$put"
    served_by difato-etcd etcd
    await status_shows_no_move
}

a_client_that_was_shut_out_stays_out() {
    stays_shut_out_after 'rehearsing with a snapshot'
    stays_shut_out_after 'stopping the front ends'
}

the_old_data_can_be_shredded() {
    expect '' as_root etcd1 find /var/lib/etcd -type f -exec shred --iterations 1 {} +
    expect '' page "Delete etcd's old data"
    [[ -z $(as_root etcd0 find /var/lib/etcd -type f) ]]
    for name in etcd0 etcd1; do expect '' as_root $name systemctl restart difato-etcd; done
    served_by difato-etcd etcd
}

stalled() {
    run_checks a_member_vanishes_in_a_take_over a_take_over_hangs_in_a_step \
        ctrl_s_does_not_hold_a_take_over a_member_vanishes_in_a_hand_back \
        a_hand_back_hangs_in_a_step a_client_that_was_shut_out_stays_out \
        the_old_data_can_be_shredded ctrl_s_does_not_hold_a_hand_back
}
