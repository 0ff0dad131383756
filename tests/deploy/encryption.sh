# shellcheck shell=bash
# The encrypted spaces in three-machines: who has their keys, what servers hold, and a new key.
# shellcheck disable=SC2154 # lib.sh, machines.sh and three-machines set the variables

etcd_key=/var/lib/difato-etcd/keys/spaces/etcd.key

# Leaves the entry `name-in-the-open` behind, written through a front end on server0.
a_front_end_beside_a_server() {
    say "a front end on a server's machine"
    expect '' operator \
        "$(commands_under 'Set up a front end by hand' | sed 's/ssh app/ssh 10.0.0.1/')"
    expect OK as_root server0 etcdctl --command-timeout 30s put name-in-the-open value-to-hide
    expect 'key = ' as_root server0 runuser --user difato-etcd -- cat $etcd_key
    expect_failure 'Permission denied' as_root server0 runuser --user difato-server -- cat $etcd_key
    # The unit hides the folder, whatever its mode.
    expect_failure 'No such file' as_root server0 stat "/proc/$(unit server0 MainPID)/root$etcd_key"
    as_root server0 stat "/proc/$(unit server0 MainPID)/root$server_dir/cluster.toml" >/dev/null
    expect_failure 'lacks its key' as_root server0 difato get --dir /var/lib/difato-etcd greeting
    as_root server0 systemctl disable --quiet --now difato-etcd
}

no_server_has_a_value() {
    local server
    say "servers and backups have an entry's name, and not its value"
    for server in "${servers[@]}"; do
        await as_root "$server" grep -rqF name-in-the-open "$server_dir/registers"
        [[ $(as_root "$server" sh -c "grep -rlF value-to-hide $server_dir/registers; echo \$?") == 1 ]]
    done
    expect '' operator 'back_up search.backup; grep -qF name-in-the-open search.backup'
    [[ $(operator 'grep -cF value-to-hide search.backup || rm search.backup') == 0 ]]
}

replace_a_spaces_key() {
    local commands
    say "a space gets a new key"
    mapfile -t commands < <(commands_under 'Prepare the key for other clients')
    expect 'prepared key 4-' operator "${commands[0]}"
    expect hello operator 'ssh app difato get greeting'
    expect 'under key 4-' operator "$(printf '%s\n' "${commands[@]:1}")"
    expect hello operator 'ssh app difato get greeting'
}

play_brings_a_replaced_key() {
    say "a front end gets its space's new key, and no other"
    expect 'under key 3-' operator 'difato space encrypt etcd --dir c --client 0'
    expect '' operator 'difato space create other --dir c --client 0 --users all'
    expect 'PLAY RECAP' play --limit app "-e '{difato_etcd_spaces: [etcd]}'"
    expect 'id = "3-' as_root app cat $etcd_key
    expect ansible etcdctl get unit
    expect_failure 'lacks its key' as_root app difato get --dir /var/lib/difato-etcd --space other --all
    expect 'PLAY RECAP' play
    expect '' as_root app difato get --dir /var/lib/difato-etcd --space other --all
}
