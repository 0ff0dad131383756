# shellcheck shell=bash
# The parts `upgrade-0.6`, `previous` and `from-0.4` of three-machines: an encrypted cluster of 0.6.0,
# 0.5.0 or 0.4.0 is upgraded under load, as docs/tasks/upgrading.md says. The front ends under load
# and the holder of a lock are programs of that release.
# shellcheck disable=SC2154 # lib.sh, machines.sh and three-machines set the variables

# usage: set_up_release VERSION [FURTHER MACHINE...]
set_up_release() {
    say "an encrypted cluster of $1, set up by its manual"
    package=${DIFATO_PREVIOUS_DEB:?names the package of that release} \
        begin app "${servers[@]}" "${@:2}"
    install_package app
    expect '' operator 'cp difato.deb old.deb
        difato cluster init c --machines 10.0.0.1,10.0.0.2,10.0.0.3 --encrypted
        difato cluster change --dir c --package difato.deb
        difato cluster save-keys --dir c cluster.keys
        difato client export --dir c --id 7 --spaces etcd |
            ssh app sudo -u difato-etcd difato client install --dir /var/lib/difato-etcd -
        ssh app sudo systemctl enable --now difato-etcd
        difato put --dir c greeting hello'
    all_active 3
}

# The watch of history.py uses HTTP and JSON. This one watches the same key.
start_grpc_watch() {
    run_on_app watcher root --property StandardOutput=file:/root/events \
        etcdctl --dial-timeout 30s watch register --write-out json
    await as_root app grep -q '"version"' /root/events
}

grpc_watch_saw_each_write() {
    local last versions
    last=$(etcdctl get register --write-out json | grep -oP '"version":\K\d+')
    await as_root app grep -q "\"version\":$last," /root/events
    versions=$(as_root app grep -oP '"version":\K\d+' /root/events)
    diff <(seq "${versions%%$'\n'*}" "$last") - <<<"$versions"
    echo "   the watch over gRPC saw $(wc -l <<<"$versions") swaps in order"
}

# usage: one_server_goes_back VERSION
one_server_goes_back() {
    say "server 1 goes back to $1"
    expect '' page 'Take one server back'
    all_active 3
    status_says "$1 on server 1"
    [[ -z $(as_root server1 systemctl list-units --failed --no-legend 'difato-*') ]]
    print_pause "going back"
    expect_failure 'server 1' page 'Finish the upgrade'

    say "the cluster needs that server"
    as_root server2 systemctl stop difato-server
    print_pause "server 2 stops"
    as_root server2 systemctl start difato-server
    all_active 3
}

# This restarts the front end, which the load would count as a failure.
list_the_client_machine() {
    local setup='difato client setup --dir c app --etcd --id'
    local id move='ssh app mv .config/difato .config/difato.old'
    say "the client's machine gets the package, and joins the list"
    install_package app
    as_root app systemctl restart difato-etcd
    # The manual of 0.4.0 gives the user and the front end different ids. A listed machine has one.
    for id in 1 7; do
        expect_failure 'its front end is client 7 and its login is client 1' operator "$setup $id"
        [[ $said == *"run \`$move\`, and then this command with \`--id 7\`"* ]]
    done
    expect '' operator "$move"
    expect 'app is set up as client 7' operator "$setup 7"
    expect hello operator 'ssh app difato get greeting'
    status_says 'app (client 7, front end)'
    expect OK etcdctl put register upgraded
    grpc_watch_saw_each_write
}

# usage: upgrade_with_a_listed_machine VERSION   The caller declares $before. The load keeps running.
upgrade_with_a_listed_machine() {
    set_up_release "$1" server3
    expect 'serves the etcd API' operator \
        'difato client setup --dir c 10.0.0.8 --package difato.deb --etcd'
    has_daily_backups "${servers[@]}"
    expect 'all that a restore needs' operator 'difato cluster save-keys --dir c cluster.keys
        difato backup --dir c --ssh old.backup
        difato backup --check old.backup --keys cluster.keys'
    start_load
    start_grpc_watch
    upgrade_operator "$1"
    before=$(lock_holder)
    expect 'all that a restore needs' page 'Back up'
    upgrade_servers
    expect "$(operator 'difato --version')" as_root server3 difato --version
    one_server_goes_back "$1"
    upgrade_servers
}

# usage: finish_with_a_listed_machine VERSION
finish_with_a_listed_machine() {
    finish_upgrade
    expect 'every 10 minutes' page 'Back up more often'
    print_pause "backups"
    stop_load
    grpc_watch_saw_each_write
    expect OK as_root server3 etcdctl put register upgraded
    status_says '10.0.0.8 (client 32, front end)'
    expect '' page 'Save the keys'
    needs_nothing 3
    expect 'all that a restore needs' page 'Restore a daily backup'
    lock_is_held_as "$before"

    say "a key comes back from a backup of $1"
    expect 'Put back 1 entry' operator 'difato delete --dir c greeting
        difato put-back --dir c greeting --backup old.backup --yes'
    serves
}

upgrade-0.6() {
    local before
    upgrade_with_a_listed_machine 0.6.0
    finish_with_a_listed_machine 0.6.0
}

previous() {
    local before
    upgrade_with_a_listed_machine 0.5.0
    expect_failure 'the upgrade is unfinished' page 'Back up more often'
    finish_with_a_listed_machine 0.5.0
}

from-0.4() {
    local before
    set_up_release 0.4.0
    start_load
    start_grpc_watch
    upgrade_operator 0.4.0
    before=$(lock_holder)
    expect 'all that a restore needs' page 'Back up'
    upgrade_servers
    one_server_goes_back 0.4.0
    upgrade_servers
    finish_upgrade

    say "the daily backups are switched on"
    status_says 'difato cluster backups'
    expect '' page 'Switch daily backups on'
    has_daily_backups "${servers[@]}"
    print_pause "the first daily backups"
    stop_load
    grpc_watch_saw_each_write
    list_the_client_machine
    status_says save-keys
    expect '' page 'Save the keys'
    needs_nothing 3
    expect 'all that a restore needs' page 'Restore a daily backup'
    lock_is_held_as "$before"
    serves
}
