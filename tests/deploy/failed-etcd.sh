# shellcheck shell=bash
# The part `failed-etcd` of from-patroni: etcd's unit cannot run, before the commit of a hand-back
# (O11) and after it (O15). It uses abandoned-moves.sh.
# shellcheck disable=SC2154 # from-patroni sets the variables

# usage: within SECONDS COMMAND...
within() {
    local began=$SECONDS
    "${@:2}"
    echo "   it has ended after $((SECONDS - began)) s"
    [[ $((SECONDS - began)) -le $1 ]]
}

show_end() { echo "   ${said//$'\n'/$'\n'   }" | tail -n "${1:-12}"; }

# usage: has_no_trial MEMBER
has_no_trial() {
    ! as_root "$1" pgrep -x etcd &&
        [[ $(as_root "$1" systemctl cat etcd) == *'ConditionPathExists=!/'* ]] &&
        [[ -z $(as_root "$1" find /var/lib/etcd /var/lib/difato-take-over /run -xdev \
            -name '*trial*' -o -name stand-in -o -path '*system.control/etcd*') ]]
}

front_ends_serve_without_a_trial() {
    local name
    for name in "${members[@]}"; do await has_no_trial "$name"; done
    served_by difato-etcd etcd
}

# usage: refused_for SETTING LOG   The unit of one member has the setting.
refused_for() {
    break_unit etcd1 etcd "$1"
    within 20 expect_failure 'etcd would not start' operator "$hand_back"
    show_end 8
    [[ $said == *"$2"* && $said != *'stopping the front ends'* ]]
    mend etcd1 etcd
    front_ends_serve_without_a_trial
}

a_unit_that_cannot_run_gets_no_hand_back() {
    expect 'writes paused for' operator "$login $take_over $machines"
    refused_for 'Environment=ETCD_LOGGER=zap ETCD_LOG_OUTPUTS=/var/log/gone/etcd.log' /var/log/gone
    refused_for 'ExecStartPre=/bin/ls /gone' "cannot access '/gone'"
    refused_for ProtectSystem=strict 'read-only file system'
    refused_for $'[Unit]\nConditionPathExists=/gone' ConditionPathExists=/gone
}

# The peers do not reach each other, so the trial lasts. One member alone gets the read.
no_program_reaches_the_trial() {
    local url
    nsenter --net --target "$(init_of etcd2)" ip rule add ipproto tcp sport 2380 prohibit
    nsenter --net --target "$(init_of etcd2)" ip rule add ipproto tcp dport 2380 prohibit
    signal_at 'trying etcd' CONT "$hand_back"
    await as_root etcd0 systemctl is-active etcd
    signal_move STOP
    url=$(as_root etcd0 pgrep -ax etcd | grep -oP -- '--listen-client-urls=\K\S+')
    [[ $url == https://127.0.0.1:* ]]
    expect_failure 'user name is empty' as_root etcd0 etcdctl --endpoints "$url" --cacert /etc/etcd/ca.crt get served
    endpoint=${endpoints%%,*} expect difato-etcd root_etcdctl get served
    reboot_machine etcd2
    expect_failure '' as_root etcd2 pgrep -x etcd
    as_root etcd1 pkill -KILL -f member-steps
    signal_move KILL
    front_ends_serve_without_a_trial
}

ctrl_c_ends_a_trial_that_hangs() {
    break_unit etcd1 etcd 'ExecStartPre=/bin/sleep 80'
    signal_at 'trying etcd' CONT "$hand_back"
    await as_root etcd1 pgrep -xf '/bin/sleep 80'
    signal_move INT
    within 10 move_ends_with interrupted
    within 30 front_ends_serve_without_a_trial
    mend etcd1 etcd
}

# usage: fails_after_the_commit MEMBER...
fails_after_the_commit() {
    local name
    signal_at committing STOP "$hand_back"
    for name; do break_unit "$name" etcd 'ExecStartPre=/bin/ls /gone'; done
    signal_move CONT
    within 25 move_ends_with 'or go back to the front ends: difato etcd take-over'
    show_end
    [[ $said == *"cannot access '/gone'"* ]]
}

# usage: goes_back_by LINE MEMBER...   It runs the command that the hand-back has printed.
goes_back_by() {
    local name
    within 40 expect "$1" operator "${said##*front ends: }"
    show_end 24
    [[ $said != *'writes paused for'* ]]
    for name in "${@:2}"; do mend "$name" etcd; done
    served_by difato-etcd etcd
    await status_shows_no_move
}

an_etcd_that_has_never_served_leaves_the_space_as_it_was() {
    admit 1,
    fails_after_the_commit "${members[@]}"
    goes_back_by 'reopening the space' "${members[@]}"
    expect '' operator 'difato put --dir c --client 1 --space etcd mine 1'
}

two_members_have_taken_writes() {
    local printed
    fails_after_the_commit etcd2
    printed=$said
    endpoint=${endpoints%%,*} await root_etcdctl user add late:sixth
    said=$printed goes_back_by "importing etcd's files" etcd2
    expect late root_etcdctl user list
}

# The command that goes back is killed too.
etcd_dies_after_a_complete_hand_back() {
    local name
    expect 'writes paused for' operator "$hand_back"
    served_by etcd difato-etcd
    for name in "${members[@]}"; do break_unit "$name" etcd 'ExecStartPre=/bin/ls /gone'; done
    for name in "${members[@]}"; do as_root "$name" pkill -KILL -x etcd; done
    # shellcheck disable=SC2016 # The machine's shell expands it.
    as_root etcd1 sh -c 'cd /var/lib/etcd/default; mv member kept; cp -a "$(ls -d member.before-* | head -n 1)" member'
    expect_failure 'is not what the hand-back has restored' operator "$take_over $machines"
    as_root etcd1 sh -c 'cd /var/lib/etcd/default; rm -r member; mv kept member'
    signal_at 'trying the front ends' KILL "$take_over $machines"
    said="$take_over $machines" goes_back_by "importing etcd's files" "${members[@]}"
    expect 'writes paused for' operator "$hand_back"
    served_by etcd difato-etcd
}

failed_etcd() {
    run_checks a_unit_that_cannot_run_gets_no_hand_back ctrl_c_ends_a_trial_that_hangs \
        no_program_reaches_the_trial \
        an_etcd_that_has_never_served_leaves_the_space_as_it_was two_members_have_taken_writes \
        etcd_dies_after_a_complete_hand_back
}
