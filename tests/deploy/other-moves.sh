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
    operator 'mv new.deb difato.deb'
    expect '' page Upgrade
    expect '' operator 'difato client update --dir c --package difato.deb'
    while_writing a_member_vanishes_in_a_hand_back
    expect '' operator 'difato cluster finish-upgrade --dir c --yes'
    while_writing expect 'writes paused for' operator "./old-${hand_back} --yes"
    served_by etcd difato-etcd
    while_writing expect 'writes paused for' operator "$old_take_over"
    served_by difato-etcd etcd
}
