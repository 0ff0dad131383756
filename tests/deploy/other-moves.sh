# shellcheck shell=bash
# The parts `pause` and `from-previous` of from-patroni. They use abandoned-moves.sh.
# shellcheck disable=SC2154 # from-patroni sets the variables

# 100 MiB move over an operator's link of 20 Mbit/s. It prints the pause.
pause() {
    local since
    start_writers "${DATA_MIB:-100}" "ETCDCTL_ENDPOINTS=$endpoints" ETCDCTL_CACERT=/etc/etcd/ca.crt "$login"
    expect_failure 'give --yes' operator "$login command $take_over $machines"
    tc qdisc add dev vb-operator root tbf rate 20mbit burst 32kb latency 100ms
    on_operator tc qdisc add dev host0 root tbf rate 20mbit burst 32kb latency 100ms
    since=$(date +%s.%N)
    operator_limit_s=600 expect 'writes paused for' operator "$login $take_over $machines"
    echo "   ${said//$'\n'/$'\n'   }"
    tc qdisc del dev vb-operator root
    on_operator tc qdisc del dev host0 root
    writers pause "$writers_record" "$since"
    no_write_is_lost
}

main_processes() {
    local name
    for name in server{0..2} "${members[@]}"; do
        as_root "$name" systemctl show --property MainPID difato-server difato-etcd
    done
}

# Machines with 0.7.0 take over an etcd without users, so their front ends serve anyone, and lack
# the flag for that. One of them gets the new package by hand.
an_upgrade_stops_at_an_open_front_end() {
    local name before verdict='https://[::]:2379, which now needs --allow-anyone'
    expect 'etcd serves' operator "$hand_back"
    expect Disabled root_etcdctl auth disable
    expect 'writes paused for' operator "./old-$take_over $machines --yes"
    before=$(main_processes)
    expect_failure "$verdict" operator 'difato server upgrade --dir c new.deb'
    echo "   ${said//$'\n'/$'\n'   }"
    expect_failure "$verdict" operator 'difato client update --dir c --package new.deb'
    for name in server{0..2} "${members[@]}"; do
        expect "$(dpkg-deb --field "$package" Version)" as_root "$name" dpkg-query --show difato
    done

    as_root etcd0 tee /root/new.deb <"$new_package" >/dev/null
    expect "$verdict" as_root etcd0 dpkg --install /root/new.deb
    expect_failure "$verdict" as_root etcd0 difato etcd check-access
    [[ $(main_processes) == "$before" ]]
    # The check runs as root, and must leave no file that the front end cannot read.
    [[ -z $(as_root etcd0 find /var/lib/difato-etcd ! -user difato-etcd) ]]
}

the_variable_lets_the_upgrade_pass() {
    local name
    for name in "${members[@]}"; do
        as_root "$name" sh -c 'echo DIFATO_ALLOW_ANYONE=true >/etc/difato/etcd.conf'
    done
    operator 'mv new.deb difato.deb'
    expect '' page Upgrade
    expect '' operator 'difato client update --dir c --package difato.deb'
    for name in "${members[@]}"; do
        endpoint=https://${addresses[$name]}:2379 expect OK etcdctl put served anyone
    done
    expect Enabled etcdctl auth enable
    for name in "${members[@]}"; do
        as_root "$name" rm /etc/difato/etcd.conf
        expect 'Checked 1 front end' as_root "$name" difato etcd check-access
    done
}

# The commands and the machines of 0.7.0 and of this release work with each other.
from_previous() {
    local old_take_over="$login ./old-difato ${take_over#difato } $machines --yes"
    start_writers 0 "ETCDCTL_ENDPOINTS=$endpoints" ETCDCTL_CACERT=/etc/etcd/ca.crt "$login"
    operator 'cp /usr/bin/difato old-difato'
    while_writing expect 'writes paused for' operator "$old_take_over"
    give_operator "$new_package" new.deb
    expect 'Setting up difato' operator 'sudo apt install -y ./new.deb'
    stays_shut_out_after 'rehearsing with a snapshot'
    while_writing expect 'writes paused for' operator "$hand_back"
    served_by etcd difato-etcd
    while_writing expect 'writes paused for' operator "$login $take_over $machines"
    # The writers log in, which etcd refuses while it has no users.
    stop_writers
    an_upgrade_stops_at_an_open_front_end
    the_variable_lets_the_upgrade_pass
    resume_writers
    while_writing a_member_vanishes_in_a_hand_back
    expect '' operator 'difato cluster finish-upgrade --dir c --yes'
    while_writing expect 'writes paused for' operator "./old-${hand_back} --yes"
    served_by etcd difato-etcd
    while_writing expect 'writes paused for' operator "$old_take_over"
    served_by difato-etcd etcd
}
