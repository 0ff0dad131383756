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

# usage: main_processes MACHINE...
main_processes() {
    local name
    for name; do as_root "$name" systemctl show --property MainPID difato-server difato-etcd; done
}

# usage: stops_at MACHINE CAUSE COMMAND...   The command must install and restart nothing.
stops_at() {
    local before
    before=$(main_processes "$1" "${servers[@]}")
    expect_failure "$2" "${@:3}"
    have_package "$DIFATO_PREVIOUS_DEB" "$1" "${servers[@]}"
    [[ $(main_processes "$1" "${servers[@]}") == "$before" ]]
    [[ -z $(as_root "$1" find /usr/lib -name 'difato-new*') ]]
}

# usage: refuses_utf_16 MACHINE FILE COMMAND...   Release 0.7.0 reads such a file, and this one does not.
refuses_utf_16() {
    say "a file on $1 needs a migration, so no machine is upgraded"
    as_root "$1" sh -ec "cp $2 /root/utf-8; iconv -t UTF-16 /root/utf-8 >$2"
    stops_at "$1" "difato migrate --dir ${2%/*}" "${@:3}"
    as_root "$1" sh -c "cat /root/utf-8 >$2"
}

# Writes through the front end of the machine $1, from another machine and without a login.
serves_anyone() {
    expect OK as_root operator etcdctl --dial-timeout 30s --command-timeout 30s \
        --endpoints "${addresses[$1]}:2379" put anyone yes
}

# usage: refuses_open_front_end MACHINE PLACE COMMAND...   The refusal names the place for the flag.
refuses_open_front_end() {
    say "the front end on $1 serves anyone, so no machine is upgraded"
    stops_at "$1" --allow-anyone "${@:3}"
    [[ $said == *"DIFATO_ALLOW_ANYONE=true in $2"* ]]
    serves_anyone "$1"
}

# Fails unless the text in $said lists exactly these weaker settings.
lists_as_weaker() {
    local listed
    listed=$(grep -oP -- '--keep \K[^`]+' <<<"$said" | xargs) || true
    [[ $listed == "$*" ]] || die "expected the weaker settings \`$*\`, but got: $said"
}

status_lists_as_weaker() {
    expect '' operator 'difato status --dir c'
    lists_as_weaker "$@"
}

# usage: mend NAME [IDS [FLAG]]   Runs the command that `status` prints for that weaker setting.
mend() {
    local command
    expect "--keep $1" operator 'difato status --dir c'
    # shellcheck disable=SC2016 # the warning has these quotes
    command=$(grep -F -- "--keep $1\`" <<<"$said" | grep -oP 'run `\K[^`]+' | sed -n 1p)
    command="${command//IDS/${2:-}} ${3:-}"
    echo "   $command"
    expect '' operator "$command"
}

add_etcd_setting() { as_root "$1" tee -a /etc/difato/etcd.conf <<<"$2" >/dev/null; }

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
        difato put --dir c greeting hello
        difato space create db --dir c --client 0
        difato put --dir c --space db row old'
    all_active 3
    expect 'serves the etcd API' operator \
        'difato client setup --dir c 10.0.0.8 --package difato.deb --etcd'
    add_etcd_setting server3 ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379
    add_etcd_setting server3 DAEMON_ARGS=--allow-plain-http
    as_root server3 systemctl restart difato-etcd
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

# usage: old_client ID COMMAND...   The machine app keeps release 0.7.0.
old_client() {
    as_root app runuser --user user -- env HOME=/home/user difato "${@:2}" --client "$1"
}

# Release 0.7.0 gave each client all rights in these spaces, and only the operator may end that.
nobody_is_locked_out() {
    local id
    serves_anyone server3
    have_package "$DIFATO_PREVIOUS_DEB" app
    for id in 1 2; do
        expect hello old_client $id get greeting
        expect yes old_client $id get --space etcd bytes:anyone
        expect old old_client $id get --space db row
        expect '' old_client $id put --space db "by-$id" written
    done
}

# The clients 1, 2 and 7 were exported by hand, and client 32 is the listed machine.
mend_the_weaker_settings() {
    say "the printed commands mend the weaker settings, under load"
    mend exported 0,3-6,8-31
    mend open:etcd 0,1,7,32
    mend open:db 0,2
    expect_failure '' old_client 1 get --space db row
    mend plain:db '' --prepare
    expect '' page 'Save the keys'
    expect '' operator 'difato client export --dir c --id 2 --to app'
    mend plain:db
    expect old old_client 2 get --space db row
    expect '' old_client 2 put --space db row new
    serves_anyone server3
    print_pause "the safe defaults"

    status_lists_as_weaker exported
    [[ $said == *'clients 1,7 may have been exported'* ]]
    run_printed --keep
    status_lists_as_weaker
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
    refuses_open_front_end server3 /etc/difato/etcd.conf page Upgrade
    add_etcd_setting server3 DIFATO_ALLOW_ANYONE=true
    upgrade_servers
    have_package "$package" server3
    nobody_is_locked_out
    one_server_goes_back
    upgrade_servers

    expect 'The upgrade is finished.' page 'Finish the upgrade'
    echo "$said"
    lists_as_weaker open:db plain:db open:etcd exported
    nobody_is_locked_out
    mend_the_weaker_settings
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

add_front_end_variable() { operator "sed -i 's|ETCD_NAME: app|&, $1|' hosts.yml"; }

previous-ansible() {
    say "the role of 0.7.0 sets up a cluster whose upgrade is unfinished"
    begin_with_previous app "${servers[@]}"
    expect 'PLAY RECAP' page Ansible \
        'difato cluster init c --machines 10.0.0.1,10.0.0.2,10.0.0.3 --older-servers'
    all_active 3
    operator 'difato put --dir c greeting hello' >/dev/null
    add_front_end_variable 'ETCD_LISTEN_CLIENT_URLS: "http://0.0.0.0:2379"'
    add_front_end_variable 'DAEMON_ARGS: --allow-plain-http'
    expect 'PLAY RECAP' play --limit app
    upgrade_operator
    expect_failure 'has not finished its last upgrade' play
    have_package "$DIFATO_PREVIOUS_DEB" app "${servers[@]}"
    expect 'The level is 5' operator './old-difato cluster finish-upgrade --dir c --yes'
    refuses_utf_16 app /var/lib/difato-etcd/cluster.toml play
    refuses_open_front_end app difato_etcd_variables play
    add_front_end_variable 'DIFATO_ALLOW_ANYONE: true'

    say "the role upgrades"
    expect 'PLAY RECAP' play
    have_package "$package" app "${servers[@]}"
    all_active 3
    serves
    serves_anyone app
    changes_nothing

    say "the upgrade is finished, and the role has changed no right"
    expect 'The upgrade is finished.' page 'Finish the upgrade'
    lists_as_weaker plain:default open:etcd plain:etcd
    expect yes operator './old-difato get --dir c --client 3 --space etcd bytes:anyone'
    mend open:etcd 0,7
    expect_failure '' operator './old-difato get --dir c --client 3 --space etcd bytes:anyone'
    mend plain:etcd '' --prepare
    expect 'PLAY RECAP' play --limit app
    mend plain:etcd
    serves_anyone app
    status_lists_as_weaker plain:default
}
