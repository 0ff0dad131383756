# shellcheck shell=bash
# The part `machines` of three-machines: the operator's folder lists two machines with front ends,
# and new keys, an upgrade and restores reach them.
# shellcheck disable=SC2154,SC2034 # lib.sh, machines.sh and three-machines set the variables

addresses[web]=10.0.0.6
front_ends=(app web)
# The flags with which etcdctl logs in.
login=()

etcdctl_on() {
    as_root "$1" etcdctl --dial-timeout 30s --command-timeout 30s "${login[@]}" "${@:2}"
}
front_end_on() { as_root "$1" systemctl show --value --property "$2" difato-etcd; }
front_end_pids() { front_end_on app MainPID && front_end_on web MainPID; }

front_ends_serve() {
    local name
    for name in "${front_ends[@]}"; do
        expect "$1" etcdctl_on "$name" get fruit
        expect OK etcdctl_on "$name" put "from-$name" x
    done
}

# Runs a command while app, the first machine of the list, takes no ssh.
without_app() {
    as_root app systemctl stop ssh
    "$@"
    as_root app systemctl start ssh
}

set_up_machines() {
    say "one command for each machine"
    expect_failure 'app lacks difato' operator 'difato client setup --dir c app'
    with_personal_ssh expect 'app is set up as client 32' operator \
        "$(commands_under "A client's machine" | head -n 1)"
    [[ $(front_end_on app ActiveState) == inactive ]]
    expect 'I hold the lock' page "A client's machine"
    expect 'as client 32' page 'The etcd API'
    expect OK etcdctl_on app put fruit apple
    expect_failure 'lacks its key' as_root app difato get --dir /var/lib/difato-etcd greeting

    expect '' operator 'difato space change etcd --dir c --client 0 --users 0,32'
    expect 'now admits client 33' operator \
        'difato client setup --dir c 10.0.0.6 --package difato.deb --etcd --spaces default'
    run_printed save-keys
    reboot_machine web
    front_ends_serve apple
    expect 'app (client 32, front end), 10.0.0.6 (client 33, front end)' operator \
        'difato status --dir c'
    expect app operator 'difato client list --dir c | grep ^32'
    expect 'its front end has started' page 'Catch a machine up'
}

new_keys_reach_machines() {
    local before encrypt='difato space encrypt etcd --dir c --client 0'
    say "new keys of spaces and of servers restart no front end"
    before=$(front_end_pids)
    expect 'under key 2-' page 'Encrypt a space, or replace its key'
    expect '' operator 'ssh app difato put greeting hello'
    without_app expect_failure 'the space is unchanged, because its next key has missed app' \
        operator "$encrypt"
    front_ends_serve apple
    expect 'under key 2-' operator "$encrypt"
    front_ends_serve apple
    expect 'app (client 32) is up to date' operator \
        'difato cluster change --dir c --keys cluster.keys --yes'
    front_ends_serve apple
    [[ $(front_end_pids) == "$before" ]]

    say "a rotation names the machine that it has missed"
    without_app expect_failure 'the new key has missed app' operator \
        'difato client rotate --dir c --ssh 32-33 --keep-space-keys'
    run_printed 'client update\|save-keys'
    front_ends_serve apple
    expect hello operator 'ssh app difato get greeting'
}

an_upgrade_reaches_machines() {
    local name before conf=/etc/difato/etcd.conf
    say "a machine keeps its package and its front end if the new program refuses a setting"
    give_later_package
    before=$(front_end_on app MainPID; as_root app dpkg-query --show difato)
    as_root app sh -c "echo ETCD_MAX_TXN_OPS=many >>$conf"
    expect_failure 'it keeps its packages' operator \
        'difato client update --dir c app --package difato.deb'
    [[ $said == *ETCD_MAX_TXN_OPS* ]]
    [[ $(front_end_on app MainPID; as_root app dpkg-query --show difato) == "$before" ]]

    say "an upgrade stops at a front end that does not start, and then goes on in turn"
    before=$(front_end_on web MainPID)
    # Only the start shows that the machine lacks this address.
    as_root app sed -i 's|.*=many|ETCD_LISTEN_METRICS_URLS=http://10.0.0.99:2381|' $conf
    expect_failure 'the upgrade has missed app (the unit difato-etcd does not start' page Upgrade
    [[ $said == *10.0.0.99:2381* && $(front_end_on web MainPID) == "$before" ]]
    as_root app sed -i s/10.0.0.99/127.0.0.1/ $conf
    run_printed 'client update'
    for name in "${front_ends[@]}"; do
        expect +later as_root "$name" dpkg-query --show difato
        [[ $(as_root "$name" readlink "/proc/$(front_end_on "$name" MainPID)/exe") == \
            /usr/bin/difato ]]
    done
    [[ $(front_end_on web ActiveExitTimestampMonotonic) -gt \
        $(front_end_on app ActiveEnterTimestampMonotonic) ]]
    front_ends_serve apple
}

# Switches authentication on through the front end on the machine $1.
add_users() {
    login=()
    expect '' etcdctl_on "$1" user add root:secret
    expect Enabled etcdctl_on "$1" auth enable
    login=(--user root:secret)
}

a_restore_reaches_machines() {
    say "all servers and the folder are lost, and one command restores a shipped backup"
    # For a later test, this backup has no users, and does not admit the second front end.
    # shellcheck disable=SC2016 # the operator's shell expands it
    expect '' operator 'admit="difato space change etcd --dir c --client 0 --users"
        $admit 0,32; back_up no-users.backup; $admit 0,32-33'
    add_users app
    get_shipped_backup monday.backup
    expect '' page 'Save the keys'
    expect OK etcdctl_on app put fruit pear
    # No program has called this front end since it has users.
    await as_root web grep enabled_at /var/lib/difato-etcd/etcd-users.toml
    as_root web systemctl stop difato-etcd
    # Now it is like one that was down all the time, and must learn of the users from app.
    as_root web sed -i /enabled_at/d /var/lib/difato-etcd/etcd-users.toml
    operator 'rm -r c'
    new_machines "${servers[@]}"
    expect 'With yes, you confirm that the old servers' page 'Restore a backup'
    [[ $said == *'ships no backups until it has credentials'* ]]
    expect 'require_auth = true' as_root web cat /var/lib/difato-etcd/etcd-users.toml
    front_ends_serve apple
    expect hello operator 'ssh app difato get greeting'
    needs_nothing 3
}

an_earlier_release_is_refused() {
    say "no machine gets a package of a release before 0.7.0"
    mkdir -p "$work/earlier/usr/bin"
    dpkg-deb --control "$package" "$work/earlier/DEBIAN"
    rm "$work/earlier/DEBIAN/conffiles"
    # shellcheck disable=SC2016 # this program knows only --version
    printf '#!/bin/sh\n[ "$1" = --version ] && echo difato 0.6.0\n' |
        install /dev/stdin "$work/earlier/usr/bin/difato"
    dpkg-deb --root-owner-group --build "$work/earlier" "$work/earlier.deb" >/dev/null
    give_operator "$work/earlier.deb" earlier.deb
    expect_failure 'it keeps its package' operator \
        'difato client update --dir c --package earlier.deb'
    front_ends_serve apple
}

a_restore_needs_its_own_confirmation() {
    local name before
    say "--yes alone takes a restore to no machine, and no later command does"
    before=$(front_end_pids; as_root app cat /var/lib/difato-etcd/cluster.toml)
    for name in "${servers[@]}"; do
        as_root "$name" systemctl --quiet disable --now difato-server
    done
    expect 'The restore has not reached app, 10.0.0.6' operator \
        'difato cluster change --dir c --keys cluster.keys --backup no-users.backup --yes'
    expect_failure 'has not followed the last restore' operator \
        'difato client rotate --dir c --ssh 32 --keep-space-keys'
    [[ $(front_end_pids; as_root app cat /var/lib/difato-etcd/cluster.toml) == "$before" ]]

    say "front ends that had users serve no keys from a backup without users"
    without_app expect_failure 'has missed app' page 'Confirm a restore'
    run_printed 'client update'
    for name in "${front_ends[@]}"; do
        expect_failure 'has --require-auth' as_root "$name" etcdctl --command-timeout 30s get fruit
    done
    as_root operator systemd-run --quiet --unit own-front-end --uid user --service-type notify \
        difato etcd --dir /home/user/c --client 32
    add_users operator
    as_root operator systemctl stop own-front-end
    front_ends_serve apple
}

a_backup_is_older_than_the_spaces_key() {
    local name encrypt='difato space encrypt etcd --dir c --client 0'
    say "a backup from before the space's new key"
    expect 'under key 3-' operator "$encrypt"
    for name in "${servers[@]}"; do
        as_root "$name" systemctl --quiet disable --now difato-server
    done
    expect 'under key 4-' operator \
        'difato cluster change --dir c --keys cluster.keys --backup monday.backup --yes --confirm-restore'
    [[ $said != *--from* && $said != *outdated* ]]
    front_ends_serve apple
}

machines_are_left_alone() {
    say "a disabled front end stays off, and a revoked machine gets no ssh"
    as_root web systemctl --quiet disable --now difato-etcd
    expect 'switched off, and stays so' operator 'difato client update --dir c 10.0.0.6'
    [[ $(front_end_on web ActiveState) == inactive ]]
    without_app expect revoked operator \
        'difato client revoke --dir c --ssh 32; difato client update --dir c'
    [[ $said != *missed* ]]
    expect_failure '' operator 'ssh app difato get greeting'
    expect 'as client 34' page 'The etcd API'
    expect apple etcdctl_on app get fruit
}

machines() {
    begin "${front_ends[@]}" "${servers[@]}"
    expect 'difato client setup' page 'Three machines'
    expect '' page 'Save the keys'
    set_up_machines
    new_keys_reach_machines
    an_upgrade_reaches_machines
    a_restore_reaches_machines
    an_earlier_release_is_refused
    a_restore_needs_its_own_confirmation
    a_backup_is_older_than_the_spaces_key
    machines_are_left_alone
}
