# shellcheck shell=bash
# The part `interruptions` of from-patroni: take-overs and hand-backs that meet signals, reboots,
# failing machines and other runs. After each, one side serves, and has every answered write.
# shellcheck disable=SC2154 # from-patroni sets the variables

hand_back='difato etcd hand-back --dir c'

# usage: signal_at LINE SIGNAL COMMAND
#
# The signal comes just before the step that LINE announces. As at a terminal, it also reaches ssh.
signal_at() {
    operator ': >move.log'
    as_root operator install /dev/stdin /opt/stop_at_line.py <"$top/tests/deploy/stop_at_line.py"
    as_root operator systemd-run --quiet --collect --unit move --uid user --setenv "$login" \
        --working-directory /home/user \
        sh -c "exec python3 /opt/stop_at_line.py '$1' $3 --yes >move.log 2>&1"
    patience=200 await expect "$1" operator 'cat move.log'
    signal_move "$2"
    [[ $2 == @(STOP|KILL) ]] || signal_move CONT
}

signal_move() { as_root operator systemctl kill --signal "$1" move; }

# Waits for the command of signal_at, which must have printed $1.
move_ends_with() {
    patience=180 await expect_failure inactive as_root operator systemctl is-active move
    expect "$1" operator 'cat move.log'
}

# The unit $2 of the machine $1 has the setting $3 until `mend` is called.
# The file's name sorts after that of the take-over's own drop-in.
break_unit() {
    printf '[Service]\n%s\n' "$3" |
        as_root "$1" install -D -m 0644 /dev/stdin "/run/systemd/system/$2.service.d/zzz.conf"
    as_root "$1" systemctl daemon-reload
}

mend() {
    as_root "$1" rm "/run/systemd/system/$2.service.d/zzz.conf"
    as_root "$1" systemctl daemon-reload
}

# usage: run_checks FUNCTION...   Clients write throughout, and no answered write may be lost.
run_checks() {
    local check
    start_writers 0 "ETCDCTL_ENDPOINTS=$endpoints" ETCDCTL_CACERT=/etc/etcd/ca.crt "$login"
    for check; do
        say "${check//_/ }"
        while_writing "$check"
    done
}

a_used_space_and_a_no_change_nothing() {
    expect_failure 'no take-over' operator "$hand_back"
    expect '' operator 'difato put --dir c --client 0 --space etcd mine 1'
    expect_failure 'is not empty' operator "$login $take_over $machines"
    expect '' operator 'difato delete --dir c --client 0 --space etcd mine'
    expect_failure 'nothing was moved' operator \
        "$login script -qec '$take_over $machines' /dev/null <<<n"
}

ctrl_c_undoes_a_take_over() {
    signal_at 'stopping etcd' INT "$take_over $machines"
    move_ends_with $'interrupted\ndifato: the take-over was undone'
    served_by etcd difato-etcd
}

a_new_user_undoes_a_take_over() {
    signal_at 'stopping etcd' STOP "$take_over $machines"
    expect_failure 'another take-over' operator "$login $take_over $machines"
    expect created root_etcdctl user add sudden:fourth
    signal_move CONT
    move_ends_with 'was undone'
    served_by etcd difato-etcd
    expect sudden root_etcdctl user list
}

# One member's unit is slow to stop, so the command dies after etcd's end and before the switch.
two_machines_let_etcd_serve_again() {
    signal_at 'stopping etcd' STOP "$take_over $machines"
    break_unit etcd2 etcd 'ExecStopPost=-/bin/sleep 600'
    signal_move CONT
    await expect_failure '' as_root etcd0 pgrep -x etcd
    await expect_failure '' as_root etcd1 pgrep -x etcd
    await as_root etcd2 pgrep -fx '/bin/sleep 600'
    signal_move KILL
    mend etcd2 etcd
    as_root etcd2 pkill -fx '/bin/sleep 600'
    reboot_machine etcd1
    as_root etcd2 systemctl stop ssh
    expect_failure $'steps are left\r\ndifato: now: etcd serves on 10.0.0.11, 10.0.0.12, and no probe has reached 10.0.0.13' operator "$login $take_over $machines"
    endpoint=${endpoints%%,*} await root_etcdctl put served etcd
    as_root etcd2 systemctl start ssh
    expect 'etcd serves' operator "$login $hand_back"
    served_by etcd difato-etcd
}

a_front_end_that_cannot_start_undoes_a_take_over() {
    signal_at 'pausing' STOP "$take_over $machines"
    break_unit etcd2 difato-etcd ExecStartPre=/bin/false
    signal_move CONT
    move_ends_with $'the take-over was undone\ndifato: now: etcd serves on'
    mend etcd2 difato-etcd
    served_by etcd difato-etcd
}

after_the_switch_a_second_run_only_finishes() {
    signal_at 'starting the front ends' STOP "$take_over $machines"
    break_unit etcd2 difato-etcd ExecStartPre=/bin/false
    as_root etcd2 systemctl stop --job-mode=ignore-dependencies difato-etcd
    signal_move CONT
    move_ends_with 'the space has the data, but steps are left'
    expect serving operator 'cat c/machines.toml'
    mend etcd2 difato-etcd
    expect 'the front ends serve' operator "command $take_over $machines"
    served_by difato-etcd etcd
    expect 'nothing is left to do' operator "command $take_over $machines"
}

a_closed_terminal_undoes_a_hand_back() {
    signal_at 'restoring' HUP "$hand_back"
    move_ends_with 'the hand-back was undone'
    served_by difato-etcd etcd
}

# The folder `early` is from before the take-over, like one from old saved keys.
a_killed_hand_back_is_finished_from_an_old_folder() {
    signal_at 'restoring' KILL "$hand_back"
    move_ends_with ''
    signal_at 'starting etcd' KILL "$hand_back"
    reboot_machine etcd1
    expect 'etcd serves' operator "command difato etcd hand-back --dir early --machines $machines"
    served_by etcd difato-etcd
}

a_silent_run_loses_its_machines() {
    signal_at 'stopping etcd' STOP "$take_over $machines"
    await root_etcdctl put served etcd
    signal_move CONT
    move_ends_with 'was undone'
    served_by etcd difato-etcd
}

# The answer takes longer than a machine waits for a silent run.
a_slow_answer_is_no_silence() {
    expect 'writes paused for' operator ": >plan.log
        { until grep -q y/N plan.log; do sleep 1; done; sleep 20; echo y; } |
            $login script -qefc '$take_over $machines' plan.log"
    served_by difato-etcd etcd
}

a_space_that_was_made_anew_is_not_opened() {
    signal_at 'copying the space' KILL "$hand_back"
    expect '' operator 'difato space delete etcd --dir c --client 0 --yes
        difato space create etcd --dir c --client 0 --users none'
    expect_failure "has lost etcd's data" operator "$take_over $machines"
    expect_failure "has lost etcd's data" operator "$hand_back"
}

interruptions() {
    operator 'cp -a c early'
    run_checks a_used_space_and_a_no_change_nothing ctrl_c_undoes_a_take_over \
        a_new_user_undoes_a_take_over two_machines_let_etcd_serve_again \
        a_front_end_that_cannot_start_undoes_a_take_over \
        after_the_switch_a_second_run_only_finishes a_closed_terminal_undoes_a_hand_back \
        a_killed_hand_back_is_finished_from_an_old_folder a_silent_run_loses_its_machines \
        a_slow_answer_is_no_silence
    a_space_that_was_made_anew_is_not_opened
}
