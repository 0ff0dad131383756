# shellcheck shell=bash
# docs/tasks/virtual-machines.md in three-machines. There /dev/kvm is a plain file, and the
# emulator stands in for KVM.
# shellcheck disable=SC2154,SC2034 # lib.sh, machines.sh and three-machines share the variables

give_kvm() {
    local name drop_in=/etc/systemd/system/difato-server.service.d/emulator.conf
    # One command can install QEMU, and boot nine emulated machines.
    operator_limit_s=900
    for name; do
        as_root "$name" install /dev/stdin /usr/local/bin/qemu-system-x86_64 <"$top/tests/vm/qemu-without-kvm"
        as_root "$name" install -D -m 0644 /dev/stdin $drop_in <<<$'[Service]\nMemoryDenyWriteExecute=no'
        as_root "$name" groupadd --system --force kvm
        as_root "$name" install -g kvm -m 0660 /dev/null /dev/kvm
    done
}
give_image() { give_operator "${package%/*}/difato-guest-image_${package##*/difato_}" difato-guest-image.deb; }

all_in_machines() {
    local name
    wall=vm all_active 3
    for name in "${servers[@]}"; do
        expect qemu-system as_root "$name" pgrep --list-name --uid difato-server
        [[ $said != *bash* ]]
    done
}

# usage: give_other_image SUFFIX COMMAND...   The command changes the image's files in their folder.
give_other_image() {
    local tree=$work/image-$1
    dpkg-deb --raw-extract "${package%/*}/difato-guest-image_${package##*/difato_}" "$tree"
    sed -i "s/^Version: .*/&+$1/" "$tree/DEBIAN/control"
    (cd "$tree/usr/lib/difato/image" && "${@:2}" && sha256sum vmlinuz initramfs >image.txt)
    dpkg-deb --root-owner-group -Znone --build "$tree" "$tree.deb" >/dev/null
    give_operator "$tree.deb" difato-guest-image.deb
    rm -r "$tree" "$tree.deb"
}
# Its header stays, so QEMU loads it.
break_kernel() { dd if=/dev/zero of=vmlinuz bs=1M seek=1 count=4 conv=notrunc status=none; }

# Prints each server's guard, and the versions of its packages.
what_runs() {
    local name
    for name; do
        unit "$name" MainPID
        as_root "$name" dpkg-query --show difato difato-guest-image
    done
}

upgrade_the_kernel() {
    local before name
    say "an upgrade with a broken kernel"
    before=$(what_runs "${servers[@]}")
    give_later_package
    give_other_image broken break_kernel
    expect_failure 'the upgrade stopped at server 0' page Upgrade
    echo "$said"
    [[ $said == *'cannot boot the guest'* && $(what_runs "${servers[@]}") == "$before" ]]
    serves

    say "an upgrade with a good one"
    give_other_image good true
    expect 'Its virtual machine has booted' page Upgrade
    for name in "${servers[@]}"; do expect +good what_runs "$name"; done
    wall=vm upgraded_in_turn
}

vm() {
    local commands
    begin app "${servers[@]}"
    give_kvm "${servers[@]}"
    say "three servers with virtual machines"
    mapfile -t commands < <(commands_under 'Three servers')
    expect difato-guest-image.deb operator "${commands[0]}"
    expect_failure 'put the file difato-guest-image.deb beside' operator "${commands[1]}"
    give_image
    expect 'Installed QEMU and the image on 10.0.0.3' operator "${commands[1]}"
    all_in_machines
    has_daily_backups "${servers[@]}"
    operator 'difato put --dir c greeting hello' >/dev/null

    say "the benchmark, from a client's machine"
    expect 'I hold the lock' page "A client's machine"
    expect 'No entry and no lease is left' operator "$(commands_under 'Measure') --requests 100 --warmup 10"

    upgrade_the_kernel

    say "back to the sandbox, one server at a time"
    expect '' operator "$(commands_under 'Change the wall' | sed s/^wall=vm/wall=sandbox/)"
    all_active 3
    serves
}

vm-long() {
    begin app "${servers[@]}"
    give_kvm "${servers[@]}"
    give_image
    say "the demo from the packages"
    expect_failure 'sudo apt install qemu-system-x86' operator 'difato demo --wall vm'
    expect '' operator 'sudo apt install -y --no-install-recommends qemu-system-x86'
    expect_failure 'sudo apt install ./difato-guest-image*.deb' operator 'difato demo --wall vm'
    expect 'in an emulated machine' operator 'sudo apt install ./difato-guest-image*.deb
        difato demo --wall vm --requests 100'

    say "a running cluster gets the wall"
    expect '' page 'Three machines'
    operator 'difato put --dir c greeting hello' >/dev/null
    give_later_package
    expect '' page 'Change the wall'
    wall=vm upgraded_in_turn

    say "a new machine gets it too, although the operator's folder has lost it"
    new_machines server1
    give_kvm server1
    expect '' operator 'sed -i /^wall/d c/server.toml; difato cluster change --dir c --package difato.deb'
    all_in_machines
    serves
}

vm-ansible() {
    local before
    begin app "${servers[@]}"
    give_kvm "${servers[@]}"
    give_image
    say "Ansible installs servers with virtual machines"
    expect 'PLAY RECAP' page Ansible "$(commands_under 'Three servers' | grep 'cluster init')"
    all_in_machines
    expect OK etcdctl put unit ansible
    changes_nothing

    say "a broken kernel reaches no server, and a good one all"
    before=$(what_runs "${servers[@]}")
    give_other_image broken truncate --size 100 vmlinuz
    expect_failure 'with or without KVM' play
    [[ $(what_runs "${servers[@]}") == "$before" ]]
    expect ansible etcdctl get unit
    give_other_image good true
    expect 'PLAY RECAP' play
    expect +good what_runs server2
    all_in_machines

    say "Ansible replaces one"
    new_machines server1
    give_kvm server1
    expect 'PLAY RECAP' operator 'ansible-playbook -i hosts.yml /usr/share/difato/ansible/change.yml'
    all_in_machines
    expect ansible etcdctl get unit
}

# usage: under_kvm JOB   Boots a copy of the operator's machine with KVM, and runs that script there.
under_kvm() {
    install -D "$top/tests/deploy/$1" "$work/tree/job"
    cp -ax "$work/operator/root" "$work/tree/system"
    # That machine has no network to wait for.
    rm -r "$work/tree/system/etc/systemd/system/network-online.target.wants"
    dpkg -x "${DIFATO_KERNEL:?names the package of a kernel}" "$work/kernel"
    "$top/tests/vm/nested-kvm" "$work/kernel" "$work/tree"
    rm -r "$work/tree" "$work/kernel"
}

vm-unit() {
    begin
    give_image
    say "the unit under KVM"
    expect '' operator 'sudo apt install -y --no-install-recommends qemu-system-x86 ./difato-guest-image.deb'
    under_kvm unit-under-kvm
}

vm-scripts() {
    begin
    give_image
    give_operator "${package%/*}/difato-host_${package##*/difato_}" difato-host.deb
    give_operator "$top/docs/tasks/vm-scripts.md" page.md
    say "the three units of the scripts under KVM"
    expect '' operator 'sudo apt install -y --no-install-recommends kmod qemu-system-x86 ./difato-host.deb ./difato-guest-image.deb'
    LIMIT=1500 under_kvm scripts-under-kvm
}
