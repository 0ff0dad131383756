# shellcheck shell=bash
# The operator's tasks in three-machines, each with the one command of the manual: the set-up, the
# saved keys, a dead machine, a check, and a restore when everything else is lost.
# shellcheck disable=SC2154,SC2034 # lib.sh, machines.sh and three-machines share the variables

# Runs a command while logins print greetings, and the operator's ssh is set up for a person.
with_personal_ssh() {
    local name
    for name in app "${servers[@]}"; do as_root "$name" touch /home/user/talks; done
    operator 'printf "RequestTTY force\nRemoteCommand exec bash --login\n" >.ssh/config'
    "$@"
    operator 'rm .ssh/config'
    for name in app "${servers[@]}"; do as_root "$name" rm /home/user/talks; done
}

install_package() {
    expect '' operator "for m in $*; do scp difato.deb \$m:; ssh \$m sudo apt install -y ./difato.deb; done"
}

needs_nothing() {
    await active_with_sandboxes "$1" operator 'difato status --dir c'
    expect '' operator 'difato status --dir c'
    [[ $said != *save-keys* && -z $(operator 'find c -name admin.key -o -name "host-*"') ]]
}

set_up() {
    local commands
    mapfile -t commands < <(commands_under 'Three machines')
    [[ ${#commands[@]} -eq 2 ]]
    expect "${commands[1]}" operator "${commands[0]}"
    expect_failure "${commands[1]}" operator 'script -qec "difato status --dir c" /dev/null'
    expect_failure '10.0.0.1 lacks difato; give --package' operator 'difato cluster change --dir c'
    with_personal_ssh expect 'Put the admin key away' operator "${commands[1]}"
    run_printed save-keys
    needs_nothing 3
    expect '' page 'Save the keys'
    await expect 'healthy: server 1 reaches 0, 2' operator 'ssh -tt 10.0.0.2 sudo difato status'
    expect 'sandbox (enforced)' operator 'ssh -tt 10.0.0.2 sudo difato status'
    expect_failure 'use sudo' operator 'ssh 10.0.0.2 difato status'
}

a_sudo_that_asks_changes_nothing() {
    local command sums='find c -type f | sort | xargs cksum' before
    before=$(operator "$sums")$(unit server0 MainPID)
    as_root server2 sed -i s/NOPASSWD/PASSWD/ /etc/sudoers.d/user
    for command in 'cluster change --keys cluster.keys --yes' 'client add --ssh' 'server upgrade difato.deb'; do
        expect_failure 'sudo on 10.0.0.3 wants a password' operator "difato $command --dir c"
        [[ $said != *$'\n'* ]]
    done
    as_root server2 sed -i s/PASSWD/NOPASSWD/ /etc/sudoers.d/user
    [[ $(operator "$sums")$(unit server0 MainPID) == "$before" ]]
}

readyz() { operator 'exec 3<>/dev/tcp/127.0.0.1/9479; printf "GET /readyz HTTP/1.0\r\n\r\n" >&3; cat <&3'; }
the_exporter_follows() {
    await expect 'runs a newer generation' readyz
    expect '' page 'Prometheus and Grafana'
    await expect 'this cluster orders requests' readyz
}

lose_a_machine() {
    say "a dead machine, and a new one at another address"
    addresses[server1]=10.0.0.7
    new_machines server1
    addresses[server1]=10.0.0.2
    with_personal_ssh expect 'Requests will pause for about' page 'Change the servers'
    needs_nothing 3
    expect hello operator 'ssh app difato get greeting'
}

restore_on_new_machines() {
    operator 'rm -r c'
    new_machines "${servers[@]}" "$@"
    with_personal_ssh expect 'The change is done' page 'Restore a backup'
    [[ $said == *'difato client export --dir c --id 1 --to MACHINE'* ]]
    run_printed 'client export'
    needs_nothing 3
    expect hello operator 'ssh app difato get greeting'
}

lose_everything() {
    say "all is lost but the saved keys and a backup"
    with_personal_ssh expect 'all that a restore needs' page 'Back up' 'rm -f monday.backup'
    operator 'difato put --dir c greeting later' >/dev/null
    restore_on_new_machines
}

# Migrates the folders of b4d88ef, and puts its servers on the machines. They ran on loopback.
install_released_data() {
    local data=$work/released id move='set -e'
    mkdir "$data"
    tar --zstd -xSf "$top/tests/released/data-b4d88ef.tar.zst" -C "$data"
    for id in 0 1 2; do
        move+="; difato server move --id $id --trusted 10.0.0.$((id + 1)):7000 --payload 10.0.0.$((id + 1)):7001"
    done
    tar -cC "$data" c monday.backup | operator 'tar -x'
    expect '' operator "export DIFATO_DIR=c; difato migrate --dir c; $move"
    for id in 0 1 2; do
        tar -cSC "$data/s$id" . | as_root "server$id" sh -c "mkdir -p $server_dir; tar -xC $server_dir"
        expect '' as_root "server$id" sh -c "export DIFATO_DIR=$server_dir; chown -R root: $server_dir
            difato migrate --dir $server_dir; $move
            chown -R difato-server: $server_dir; systemctl enable --now difato-server"
    done
    rm -r "$data"
}

has_released_data() {
    expect 'correct horse' operator 'difato get --dir c --client 4 --space billing db-password'
    expect '' operator 'difato get --dir c --space etcd --prefix bytes:/large | cksum'
    grep -qxF "$said" "$top/tests/released/expected-b4d88ef.txt"
}

released() {
    begin app server{0..4}
    say "the cluster that b4d88ef has left"
    install_package app 10.0.0.{1..3}
    install_released_data
    all_active 3
    expect 'this folder holds the admin key' operator 'difato status --dir c'
    run_printed save-keys
    expect 'all that a restore needs' operator 'difato backup --check monday.backup --keys cluster.keys'
    expect '' operator 'difato client export --dir c --id 1 --to app'

    say "its upgrade is finished"
    expect_failure 'has not finished its last upgrade' page Upgrade
    expect 'difato cluster finish-upgrade' operator 'difato status --dir c'
    expect 'The level is 6' page 'Finish the upgrade'
    expect 'The upgrade is finished' operator 'difato cluster finish-upgrade --dir c'
    has_released_data
    lose_a_machine

    say "five servers"
    expect '' operator "$(commands_under 'Change the servers' | sed 's/10.0.0.3/&,10.0.0.8,10.0.0.9/')"
    needs_nothing 5
    has_released_data

    say "all is lost but the saved keys and the backup of b4d88ef"
    restore_on_new_machines server3 server4
    has_released_data
}

# Server 0 goes back to before a write that server 2 has missed, and both start without server 1.
put_a_machine_back() {
    local registers=/var/lib/difato-server/registers/0
    say "a machine is put back from a snapshot"
    as_root server2 systemctl stop difato-server
    as_root server0 systemctl stop difato-server
    as_root server0 cp --archive --sparse=always $registers /root/snapshot
    as_root server0 systemctl start difato-server
    expect '' operator 'difato put --dir c lost yes'
    as_root server1 systemctl stop difato-server
    as_root server0 systemctl stop difato-server
    as_root server0 sh -c "rm -r $registers && mv /root/snapshot $registers"
    reboot_machine server0
    as_root server2 systemctl start difato-server
    expect '' operator 'difato put --dir c later yes'
    as_root server1 systemctl start difato-server
    await expect_failure 'another history than servers 0, 2' operator 'ssh 10.0.0.2 sudo difato status'
    expect 'server 1 has another history' operator 'script -qec "difato status --dir c" /dev/null'
    echo "$said"
    run_printed 'ssh 10.0.0.2 sudo'
    all_active 3
    expect yes operator 'difato get --dir c later'
    expect '' as_root server1 sh -ec 'cd /var/lib/difato-server/kept-*; cp -r ../cluster.toml ../keys .
        difato backup --dir . --allow-stale odd.backup; rm -r ../kept-*'
}
