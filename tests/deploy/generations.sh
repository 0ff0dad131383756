# shellcheck shell=bash
# The part `generations` of three-machines: three servers become five and three again, and get new
# keys. Meanwhile `app` has load, a lock, a watch and Patroni. The pauses are printed, not checked.
# shellcheck disable=SC2154 # lib.sh, machines.sh and three-machines set the variables

server_dir=/var/lib/difato-server
switch_output=/run/difato-change/said
change_play='ansible-playbook -i hosts.yml /usr/share/difato/ansible/change.yml'
run_on_app() { as_root app systemd-run --quiet --unit "$1" --uid "$2" "${@:3}"; }
route_on() { nsenter --net --target "$(init_of "$1")" ip route "${@:2}"; }

# usage: inventory 'SERVER...' [LEAVING]   Replaces the group difato of the manual's hosts.yml.
inventory() {
    local id=0 name
    {
        printf 'difato:\n  hosts:\n'
        for name in $1; do echo "    ${addresses[$name]}: {difato_id: $((id++))}"; done
        [[ -z ${2:-} ]] || echo "difato_leaving: {hosts: {${addresses[$2]}: {}}}"
        commands_under Ansible | sed -n '/^difato_etcd:/,/^END/{/^END/!p}'
    } >"$work/hosts.yml"
    give_operator "$work/hosts.yml" hosts.yml
}

# Starts the database pg$1 on app, with the front end at port $2.
start_patroni() {
    as_root app tee "/etc/patroni/pg$1.yml" >/dev/null <<END
scope: main
name: pg$1
etcd3: {host: "127.0.0.1:$2"}
restapi: {listen: "127.0.0.1:801$1", connect_address: "127.0.0.1:801$1"}
bootstrap:
  initdb: [no-sync]
  dcs: {ttl: 30, loop_wait: 1, retry_timeout: 10}
postgresql:
  listen: 127.0.0.1:544$1
  connect_address: 127.0.0.1:544$1
  bin_dir: $(as_root app sh -c 'echo /usr/lib/postgresql/*/bin')
  data_dir: /var/lib/postgresql/pg$1
  basebackup: {checkpoint: fast}
  parameters: {unix_socket_directories: /tmp}
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
watchdog: {mode: "off"}
END
    run_on_app "patroni$1" postgres --property KillMode=mixed patroni "/etc/patroni/pg$1.yml"
}
sql() { as_root app psql -h 127.0.0.1 -p "544$1" -U postgres -Atc "$2"; }

# Prints what changes if the lock or Patroni's leader key is lost, or if the primary is demoted.
holders() {
    as_root app systemctl is-active holder patroni0 patroni1 &&
        operator 'difato get --dir c --all --json' &&
        etcdctl get /service/main/leader -w fields | grep -E 'ClusterID|CreateRevision|Value|Lease' &&
        sql 0 'SELECT pg_postmaster_start_time(), pg_is_in_recovery()'
}

# Starts a second front end, the load on both, and the holder of a lock.
start_load() {
    expect '' operator 'difato client export --dir c --id 1-2 | ssh app difato client install -'
    run_on_app difato-second user --service-type notify \
        difato etcd --client 1 --listen-client-urls http://127.0.0.1:2389
    as_root app tee /history.py <"$top/tests/deploy/history.py" >/dev/null
    mkfifo "$work/labels" "$work/pauses"
    as_root app python3 /history.py 2379 2389 <"$work/labels" >"$work/pauses" &
    history=$!
    exec {labels}>"$work/labels" {pauses}<"$work/pauses"
    print_pause "no change"
    run_on_app holder user difato lock --client 2 leader -- sh -c 'touch ~/held; sleep infinity'
    await as_root app test -e /home/user/held
}

# Fails if a request has failed, or if the answers are not linearizable.
stop_load() {
    exec {labels}>&-
    sed 's/^/   /' <&"$pauses"
    wait "$history"
}

start_clients() {
    # start_load cannot admit its front end, because it also runs with release 0.7.0.
    expect '' operator 'difato client export --dir c --id 1 --etcd --to app'
    start_load
    start_patroni 0 2379
    await expect f sql 0 'SELECT pg_is_in_recovery()'
    start_patroni 1 2389
    await expect streaming sql 0 'SELECT state FROM pg_stat_replication'
    print_pause "no change, while Patroni starts"
}

print_pause() {
    local line
    echo "$1" >&"$labels"
    read -r -u "$pauses" line
    echo "   $line"
}

# Checks that these machines have the servers, by id, and nothing of the generation before.
has_changed() {
    local id=0 name
    await active_with_sandboxes $# operator 'difato status --dir c'
    for name; do
        as_root "$name" test -e "$server_dir/keys/host-$((id++)).x25519.key"
        [[ -z $(as_root "$name" find $server_dir ! -user difato-server -o -name '*ended') ]]
        as_root "$name" test ! -e /run/difato-change
    done
    operator 'test ! -e c/plan.toml'
}

is_erased() {
    expect_failure disabled as_root "$1" systemctl is-enabled difato-server
    [[ $(unit "$1" ActiveState) == inactive ]]
    [[ -z $(as_root "$1" find $server_dir/{keys,registers,snapshots,backups} -type f) ]]
}

generation_of() { as_root "$1" grep ^cluster_id $server_dir/cluster.toml; }
is_in_generation_of() { [[ $(generation_of "$1") == "$(generation_of "$2")" ]]; }

changes_under_load() {
    local before after machines=${addresses[server3]},${addresses[server0]},${addresses[server4]}
    before=$(holders)
    say "the play seals nothing while a server's firewall drops a new one"
    inventory 'server0 server1 server2 server3 server4'
    route_on server0 add blackhole "${addresses[server3]}"
    expect_failure 'cannot connect to 10.0.0.1:7000 (timed out)' operator "$change_play"
    [[ $said == *'server 4 (10.0.0.9) is new'* ]]
    route_on server0 delete blackhole "${addresses[server3]}"

    say "nor while a new server cannot start"
    expect '' as_root server4 systemctl mask --now difato-server
    expect_failure 'not all hosts are ready' operator "$change_play"
    print_pause "no seal"

    say "three servers become five, by the play"
    as_root server4 systemctl --quiet unmask difato-server
    expect 'PLAY RECAP' operator "$change_play"
    print_pause "3 to 5"
    has_changed server{0..4}
    expect 'rejuvenate = "6h"' as_root server4 cat $server_dir/server.toml
    has_daily_backups server3 server4

    say "five become three, by the command"
    expect 'The change is done' operator "difato cluster change --dir c --yes --machines $machines"
    print_pause "5 to 3"
    has_changed server3 server0 server4
    is_erased server1
    is_erased server2

    say "new keys, by the command"
    expect 'The change is done' operator 'difato cluster change --dir c --yes'
    grep -o 'Requests will pause.*' <<<"$said"
    print_pause "new keys"
    has_changed server3 server0 server4

    after=$(holders)
    diff <(echo "$before") - <<<"$after"
    stop_load
    as_root app systemctl stop holder patroni1 patroni0
    as_root app systemctl restart difato-etcd
    expect "$(grep ClusterID <<<"$before")" etcdctl get register -w fields
}

# server1 replaces server4. server0 stays, but is frozen, so it misses the seal.
interrupted_play() {
    say "the play dies after the seal, which one server has missed"
    inventory 'server3 server0 server1' server4
    as_root server0 systemctl kill --signal STOP difato-server
    # shellcheck disable=SC2086 # these are several words
    as_root operator systemd-run --quiet --unit play --uid user --setenv LANG=C.UTF-8 \
        --working-directory /home/user $change_play
    await as_root server1 test -e $server_dir/keys/next.key -o -e $server_dir/cluster.toml
    await as_root server1 systemctl is-active difato-server
    await is_in_generation_of server3 server1
    as_root operator systemctl stop play
    # The empty file ends the switch that still waits there.
    as_root server0 sh -ec "truncate --size 0 $server_dir/.switch; flock $server_dir/.switch true
        systemctl kill --signal KILL difato-server; systemctl stop difato-server"

    say "the next run finishes, and erases the server that has left"
    expect 'PLAY RECAP' operator "$change_play"
    grep -A 3 'Switch without the state' <<<"$said" | grep -qF 'changed: [10.0.0.1]'
    has_changed server3 server0 server1
    is_erased server4
    expect last etcdctl get register
}

rule_on() { nsenter --net --target "$(init_of "$1")" ip rule "${@:2}"; }
freeze_guest() { as_root "$1" sh -c "kill -STOP $(guest_of "$1")"; }

# Gives the operator a `difato` in the folder `held`, which seals only once `held/go` exists.
hold_seal() {
    operator 'mkdir held'
    cat >"$work/held-difato" <<'END'
#!/bin/sh
[ "$2" != seal ] || timeout 300 sh -c 'until [ -e /home/user/held/go ]; do sleep 0.1; done' || exit
exec /usr/bin/difato "$@"
END
    give_operator "$work/held-difato" held/difato
    operator 'chmod +x held/difato'
}

# The guard replaces a guest that hangs, and a slow play needs longer than that. So a routing rule
# keeps later guests of the machine $1 from fetching the state, until its server has left the present
# generation. The rule waits for `Ready`, because the host first checks that it reaches port 7001.
# The seal in turn waits for the rule.
withhold_state() {
    local generation no_calls=(ipproto tcp dport 7001 prohibit)
    generation=$(generation_of "$1")
    patience=300 await as_root "$1" grep -q ^Ready $switch_output
    rule_on "$1" add "${no_calls[@]}"
    freeze_guest "$1" || true # No guest runs while the guard replaces it.
    operator 'touch held/go'
    while [[ $(generation_of "$1") == "$generation" ]]; do sleep 0.1; done
    rule_on "$1" delete "${no_calls[@]}"
}

play_with_frozen_guest() {
    local withholder
    say "the play takes the saved keys, and does not wait for a guest that hangs"
    expect '' page 'Save the keys'
    inventory 'server3 server0 server1'
    as_root server1 rm -f $switch_output
    hold_seal
    freeze_guest server1
    withhold_state server1 &
    withholder=$!
    expect 'PLAY RECAP' operator "PATH=/home/user/held:\$PATH DIFATO_KEYS=/home/user/cluster.keys \
        $change_play -e difato_wait_seconds=3600"
    wait "$withholder"
    grep -A 3 'Switch without the state' <<<"$said" | grep -qF 'changed: [10.0.0.2]'
    has_changed server3 server0 server1
    expect last etcdctl get register
}

generations() {
    begin app server{0..4}
    say "three servers with 100 MiB, clients and Patroni"
    expect 'PLAY RECAP' page Ansible "$(commands_under 'Three machines' | grep 'cluster init')"
    all_active 3
    start_clients
    changes_under_load
    interrupted_play
    play_with_frozen_guest
    say "site.yml changes nothing afterwards"
    changes_nothing
}
