# shellcheck shell=bash
# The part `named` of three-machines: servers that know each other only through systemd's resolver.
# One cluster is set up by the manual. Another is of 0.7.0, and is upgraded under load.
# shellcheck disable=SC2154 # lib.sh, machines.sh and three-machines set the variables

# Boots machines that ask the operator's resolver, which serves the names in its /etc/hosts.
begin_with_names() {
    local name modules='files mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return] myhostname'
    begin app "${servers[@]}"
    for name in "${servers[@]}"; do
        as_root operator sh -c "echo ${addresses[$name]} $name.lan $name >>/etc/hosts"
    done
    as_root operator sh -c "echo DNSStubListenerExtra=${addresses[operator]} >>/etc/systemd/resolved.conf"
    as_root operator systemctl restart systemd-resolved
    for name in app "${servers[@]}"; do
        as_root "$name" sed -i "s/^hosts:.*/hosts: $modules/" /etc/nsswitch.conf
        as_root "$name" sed -i '/^127\.0\.1\.1/d' /etc/hosts
        as_root "$name" resolvectl dns host0 "${addresses[operator]}"
        as_root "$name" resolvectl domain host0 lan
        await expect "${addresses[server0]}" as_root "$name" getent ahostsv4 server0
    done
}

set_up_with_names() {
    local commands
    say "three machines with names"
    commands=$(commands_under 'Three machines')
    expect '' operator "${commands/10.0.0.1,10.0.0.2,10.0.0.3/server0,server1,server2}"
    expect server2:7000 operator 'cat c/cluster.toml'
    expect '' page 'Save the keys'
    needs_nothing 3
    expect 'I hold the lock' page "A client's machine"
}

set_up_previous_with_names() {
    say "a cluster of 0.7.0, set up by its manual"
    give_operator "${DIFATO_PREVIOUS_DEB:?names the package of that release}" difato.deb
    install_package app "${servers[@]}"
    # shellcheck disable=SC2016 # the operator's shell expands it
    expect '' operator 'sudo apt install -y --allow-downgrades ./difato.deb
        difato cluster init c --machines server0,server1,server2
        for i in 0 1 2; do difato server export --dir c --id $i | ssh server$i sudo difato server install -; done
        difato client export --dir c --id 7 | ssh app sudo -u difato-etcd difato client install --dir /var/lib/difato-etcd -'
    all_active 3
    as_root app systemctl start difato-etcd
}

# The front ends and the lock's holder stay those of 0.7.0.
upgrade_under_load() {
    local before
    start_load
    upgrade_operator
    before=$(lock_holder)
    upgrade_servers
    lock_is_held_as "$before"
    stop_load
}

named() {
    begin_with_names
    set_up_with_names
    begin_with_names
    set_up_previous_with_names
    upgrade_under_load
}
