# shellcheck shell=bash
# The parts `previous` and `previous-ansible` of three-machines: a cluster of 0.7.0 is upgraded as
# docs/tasks/upgrading.md says. The front ends under load and the holder of a lock are programs of
# that release. named.sh and previous-program.sh use these steps too.
# shellcheck disable=SC2154 # lib.sh, machines.sh and three-machines set the variables

# usage: begin_with_previous MACHINE...
begin_with_previous() { package=${DIFATO_PREVIOUS_DEB:?names the package of that release} begin "$@"; }

# `difato --version` cannot tell the two apart until the next release has its number.
package_on() { as_root "$1" dpkg-query --show difato | cut -f 2; }

# usage: have_package FILE MACHINE...
have_package() {
    local name
    for name in "${@:2}"; do [[ $(package_on "$name") == "$(dpkg-deb --field "$1" Version)" ]]; done
}

lock_holder() { as_root app systemctl is-active holder && operator 'difato get --dir c --all --json'; }
lock_is_held_as() { [[ $1 == *leader* && $(lock_holder) == "$1" ]]; }

upgrade_operator() {
    give_operator "$package" difato.deb
    expect '' operator 'cp /usr/bin/difato old-difato; sudo apt install -y ./difato.deb'
    expect 'version 0.7.0 on servers 0, 1, 2' operator 'difato status --dir c'
}

upgrade_servers() {
    say "the upgrade, under load"
    expect 'Upgraded server 2' page Upgrade
    print_pause "server upgrade"
    have_package "$package" "${servers[@]}"
    all_active 3
}

# usage: refuses_utf_16 MACHINE FILE COMMAND...   Release 0.7.0 reads such a file, and this one does not.
refuses_utf_16() {
    local before
    say "a file on $1 needs a migration, so no machine is upgraded"
    before=$(unit server0 MainPID)
    as_root "$1" sh -ec "cp $2 /root/utf-8; iconv -t UTF-16 /root/utf-8 >$2"
    expect_failure "difato migrate --dir ${2%/*}" "${@:3}"
    have_package "$DIFATO_PREVIOUS_DEB" "$1" "${servers[@]}"
    [[ $(unit server0 MainPID) == "$before" && -z $(as_root "$1" find /usr/lib -name 'difato-new*') ]]
    as_root "$1" sh -c "cat /root/utf-8 >$2"
}

set_up_previous() {
    say "an encrypted cluster of 0.7.0, set up by its manual"
    begin_with_previous app server3 "${servers[@]}"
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
    expect 'serves the etcd API' operator \
        'difato client setup --dir c 10.0.0.8 --package difato.deb --etcd'
    has_daily_backups "${servers[@]}"
    expect 'all that a restore needs' operator 'difato cluster save-keys --dir c cluster.keys
        difato backup --dir c --ssh old.backup
        difato backup --check old.backup --keys cluster.keys'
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

one_server_goes_back() {
    say "server 1 goes back to 0.7.0"
    expect '' page 'Take one server back'
    all_active 3
    have_package "$DIFATO_PREVIOUS_DEB" server1
    [[ -z $(as_root server1 systemctl list-units --failed --no-legend 'difato-*') ]]
    print_pause "going back"

    say "the cluster needs that server"
    as_root server2 systemctl stop difato-server
    print_pause "server 2 stops"
    as_root server2 systemctl start difato-server
    all_active 3
}

previous() {
    local before
    set_up_previous
    start_load
    start_grpc_watch
    upgrade_operator
    before=$(lock_holder)
    expect 'all that a restore needs' page 'Back up'
    refuses_utf_16 server2 /var/lib/difato-server/server.toml page Upgrade
    refuses_utf_16 server3 /var/lib/difato-etcd/cluster.toml page Upgrade
    upgrade_servers
    have_package "$package" server3
    one_server_goes_back
    upgrade_servers

    expect 'The upgrade is finished.' page 'Finish the upgrade'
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

    say "a key comes back from a backup of 0.7.0"
    expect 'Put back 1 entry' operator 'difato delete --dir c greeting
        difato put-back --dir c greeting --backup old.backup --yes'
    serves
}

previous-ansible() {
    say "the role of 0.7.0 sets up a cluster whose upgrade is unfinished"
    begin_with_previous app "${servers[@]}"
    expect 'PLAY RECAP' page Ansible \
        'difato cluster init c --machines 10.0.0.1,10.0.0.2,10.0.0.3 --older-servers'
    all_active 3
    operator 'difato put --dir c greeting hello' >/dev/null
    upgrade_operator
    expect_failure 'has not finished its last upgrade' play
    have_package "$DIFATO_PREVIOUS_DEB" app "${servers[@]}"
    expect 'The level is 5' operator './old-difato cluster finish-upgrade --dir c --yes'
    refuses_utf_16 app /var/lib/difato-etcd/cluster.toml play

    say "the role upgrades"
    expect 'PLAY RECAP' play
    have_package "$package" app "${servers[@]}"
    all_active 3
    serves
    expect OK etcdctl put unit upgraded
    changes_nothing
}
