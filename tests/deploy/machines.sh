# shellcheck shell=bash
# Machines with systemd and sshd: containers of systemd-nspawn on the bridge `lan`. Each has an
# overlay of the Debian in $debian as its disk, and the account `user` with sudo. Only the operator's
# `user` has the private ssh key.
# shellcheck disable=SC2154 # lib.sh and the test set $work, $debian and $package

declare -A addresses=([server0]=10.0.0.1 [server1]=10.0.0.2 [server2]=10.0.0.3 [app]=10.0.0.4
    [operator]=10.0.0.5 [server3]=10.0.0.8 [server4]=10.0.0.9
    [etcd0]=10.0.0.11 [etcd1]=10.0.0.12 [etcd2]=10.0.0.13)
# The process id of the loop that runs each machine.
declare -A power=()

# Mounts an overlay of the folder $1 on the new folder $2.
overlay() {
    mkdir -p "$2" "$2.upper" "$2.work"
    mount -t overlay overlay -o "lowerdir=$1,upperdir=$2.upper,workdir=$2.work" "$2"
}

# Prepares $work/common, which all machines start from.
prepare_machines() {
    local root=$work/common
    overlay "$debian" "$root"
    printf '127.0.0.1 localhost\n%s app\n' "${addresses[app]}" >"$root/etc/hosts"
    rm -f "$root"/etc/{resolv.conf,hostname} "$root/var/lib/dbus/machine-id" "$root"/etc/systemd/system/timers.target.wants/*
    : >"$root/etc/machine-id"
    echo 'user ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/user"
    # These machines have no name server.
    sed -i 's/^hosts:.*/hosts: files/' "$root/etc/nsswitch.conf"
    chroot "$root" useradd --create-home --shell /bin/bash user
    chroot "$root" systemctl --quiet enable systemd-networkd
    chroot "$root" ssh-keygen -q -t ed25519 -N '' -f /key
    mv "$root/key" "$work/key"
    install -D -m 0644 "$root/key.pub" "$root/home/user/.ssh/authorized_keys"
    echo "* $(cat "$root/etc/ssh/ssh_host_ed25519_key.pub")" >"$root/etc/ssh/ssh_known_hosts"
    # The default key exchange takes much longer.
    echo 'KexAlgorithms curve25519-sha256' >"$root/etc/ssh/ssh_config.d/quick.conf"
    echo 'Authorised use only.' >"$root/etc/issue.net"
    echo 'Banner /etc/issue.net' >"$root/etc/ssh/sshd_config.d/banner.conf"
    sed -i '1i [ ! -e ~/talks ] || printf "Ready\\nSwitched\\nWelcome"' "$root/home/user/.bashrc"
    chroot "$root" chown -R user: /home/user
    umount "$root"
}

# Runs the machine $1 until it powers off. 133 is the exit code of a reboot.
run_machine() {
    local status=133
    mkdir -p "/sys/fs/cgroup/$1"
    while [[ $status -eq 133 ]]; do
        status=0
        (
            mkdir "/sys/fs/cgroup/$1/$BASHPID"
            echo 0 >"/sys/fs/cgroup/$1/$BASHPID/cgroup.procs"
            echo "$BASHPID" >"$work/$1.pid"
            exec systemd-nspawn --quiet --boot --directory "$work/$1/root" --machine "$1" --network-bridge lan \
                --system-call-filter 'landlock_create_ruleset landlock_add_rule landlock_restrict_self' \
                --register no --keep-unit --console passive --link-journal no --resolv-conf off --timezone off
        ) || status=$?
    done
}

# Boots new machines with these names, in place of any that had them.
new_machines() {
    local name root
    for name; do
        root=$work/$name/root
        if [[ -n ${power[$name]:-} ]]; then
            kill -KILL "$(init_of "$name")"
            wait "${power[$name]}"
            umount "$root"
            rm -r "${work:?}/$name"
        fi
        overlay "$work/common.upper:$debian" "$root"
        echo "127.0.1.1 $name" >>"$root/etc/hosts"
        printf '[Match]\nName=host0\n[Network]\nAddress=%s/24\nLinkLocalAddressing=no\n' "${addresses[$name]}" \
            >"$root/etc/systemd/network/10-lan.network"
        [[ $name != operator ]] ||
            install -m 0600 -o "$(stat -c %u "$root/home/user")" "$work/key" "$root/home/user/.ssh/id_ed25519"
        run_machine "$name" >>"$work/$name.log" 2>&1 &
        power[$name]=$!
    done
    for name; do await is_booted "$name"; done
}

init_of() { pgrep --parent "$(<"$work/$1.pid")" --exact systemd; }

# usage: as_root MACHINE COMMAND...   As on the machine's console.
as_root() {
    nsenter --all --root --wd --target "$(init_of "$1")" env -i PATH=/usr/sbin:/usr/bin LANG=C.UTF-8 "${@:2}"
}

is_booted() {
    as_root "$1" systemctl is-active multi-user.target &&
        as_root "$1" /lib/systemd/systemd-networkd-wait-online --timeout 1
}

# No command may enter the machine while it shuts down. systemd stops all processes for a moment,
# and nsenter then stops itself for good. So a signal asks for the reboot.
reboot_machine() {
    local init
    init=$(init_of "$1")
    kill -s RTMIN+5 "$init"
    await test ! -e "/proc/$init"
    await is_booted "$1"
}

# Runs the shell commands $1 as the operator, in the home folder. A failure or a time-out ends them.
operator() {
    as_root operator runuser --user user -- env PATH=/usr/bin timeout "${operator_limit_s:-240}" \
        bash -c "$(declare -f difato back_up); set -euo pipefail; cd; $1"
}

# usage: back_up FILE   The operator fetches a backup, whether or not the saved keys are up to date.
back_up() {
    difato backup --dir c --ssh "$1" || [[ $? -eq 1 && -s $1 ]]
}

# usage: page HEADING [FIRST]   Runs that section's commands as the operator, after those in FIRST.
page() {
    local commands
    commands=$(commands_under "$1") && operator "${2:-:}; $commands"
}

# In the operator's shell, a command that asks gets a terminal, and the answer yes.
difato() {
    if [[ $* =~ ^(cluster (change|restore|replace-keys)|etcd (take-over|hand-back)) && $* != *--yes* ]]; then
        script -qec "difato ${*@Q}" /dev/null <<<y
    else
        command difato "$@"
    fi
}

status_shows_no_move() { [[ $(operator 'difato status --dir c || true') != *'unfinished in the space'* ]]; }

# Copies the file $1 to the operator's home folder, with the name $2.
give_operator() { as_root operator runuser --user user -- sh -c "cat >~/$2" <"$1"; }

# Boots these machines, and the operator's with the package installed.
begin() {
    new_machines operator "$@"
    give_operator "$package" difato.deb
    expect 'Setting up difato' operator 'sudo apt install -y ./difato.deb'
}

# Runs the commands in $said that have the words $1, as they are printed: in backticks or on a line.
run_printed() {
    local commands said=$said
    commands=$(tr '`\r' '\n' <<<"$said" | grep -E '^ *(difato|ssh) ' | grep -e "$1")
    expect '' operator "${commands//MACHINE/app}"
}

show_logs() {
    local name
    for name in server{0..4} app etcd{0..2} operator; do
        [[ -n ${power[$name]:-} ]] || continue
        echo "--- $name"
        tail -n 5 "$work/$name.log"
        as_root "$name" journalctl --no-pager --lines 40 --unit 'difato-*' \
            --unit etcd --unit patroni --unit writers --unit play
    done >&2 || true
}
