# shellcheck shell=bash
# The part `backups` of three-machines: the timer, the shipping, a full disk and the erasing. Other
# tests use has_daily_backups and get_shipped_backup.
# shellcheck disable=SC2154 # lib.sh, machines.sh and three-machines set the variables

backups_dir=/var/lib/difato-server/backups
backups_on() { as_root "$1" find $backups_dir -name '*.backup' -printf '%f\n' | sort; }
has_backup() { [[ $(backups_on "$1") ]]; }
status_says() { await expect "$1" operator 'difato status --dir c'; }
ship_with() { operator "difato cluster backups --dir c --ship ${1@Q}"; }

# Waits until these machines have made a backup by themselves, and the status shows its age.
has_daily_backups() {
    local name
    for name; do await has_backup "$name"; done
    status_says ' old; '
}

# The hosts 10.0.0.1 to 10.0.0.3 make a backup now, and ship it as the manual says. One of them
# becomes the file $1 in the operator's home folder.
get_shipped_backup() {
    expect 'has made and shipped a backup' page 'Ship the backups'
    operator "cp \"\$(ls shipped/*.backup | tail -n 1)\" ${1@Q}"
}

the_server_cannot_reach_its_backups() {
    local inside=(as_root server0 nsenter --mount --target "$(unit server0 MainPID)"
        setpriv --reuid difato-server --regid difato-server --init-groups)
    expect cluster.toml "${inside[@]}" ls /var/lib/difato-server
    expect_failure 'Permission denied' "${inside[@]}" ls $backups_dir
    "${inside[@]}" test -S /run/difato-backup-ship.socket -a ! -w /run/difato-backup-ship.socket
}

the_shipper_has_no_root_and_no_keys() {
    expect '' ship_with \
        'cat >.copy; exec >seen 2>&1; id -nG; grep -E "^(CapBnd|NoNewPrivs)" /proc/self/status
        ls /var/lib/difato-server/keys || true; echo spoiled >&0 || echo read-only'
    expect "keys': Permission denied" as_root server0 cat /var/lib/difato-ship/seen
    [[ $said == $'difato-ship\nCapBnd:\t0000000000000000\nNoNewPrivs:\t1\n'*read-only ]]
    expect '"key_files":0' as_root server0 difato backup --check /var/lib/difato-ship/.copy --json
}

a_failed_shipping_is_told() {
    local name drop_in=/run/systemd/system/difato-backup-ship@.service.d
    expect_failure 'Permission denied (publickey' ship_with 'ssh -o BatchMode=yes user@10.0.0.5'
    status_says 'servers 0, 1, 2 could not ship their backups'
    for name in "${servers[@]}"; do
        as_root "$name" sh -ec "mkdir $drop_in; printf '[Service]\nRuntimeMaxSec=1\n' >$drop_in/short.conf
            systemctl daemon-reload"
    done
    expect_failure 'has run out of time' ship_with 'sleep infinity'
    for name in "${servers[@]}"; do
        as_root "$name" sh -ec "rm -r $drop_in; systemctl daemon-reload"
    done
}

a_copy_on_the_host_is_not_shipped() {
    status_says 'the backups are not shipped'
    expect_failure '/var/tmp/x, which is discarded' ship_with 'cat >/var/tmp/x'
    status_says 'servers 0, 1, 2 ship no backup'
    # shellcheck disable=SC2016 # the host expands it
    expect_failure 'which is discarded' ship_with 'gzip >"$(mktemp)"'
    expect_failure 'which is lost with this host' ship_with 'cat >copy'
}

a_short_period_is_followed_and_thinned() {
    local name
    expect 'The hosts ship 432 backups a day' page 'Back up more often'
    # The newest backup moves into the timer's last step, and the timer alone makes the next.
    name=$(backups_on server2 | tail -n 1)
    as_root server2 sh -ec "cd $backups_dir
        mv $name ${name%%-*}-\$(date -u -d '-10 minutes' +%FT%H%M%SZ)-${name##*-}
        systemctl restart difato-backup.timer"
    await expect "$(printf %06d- $((10#${name%%-*} + 1)))" backups_on server2
    # shellcheck disable=SC2016 # the operator's shell expands it
    operator 'for hour in 1 2 3; do
        for host in a b; do touch -d "2020-01-01 $hour:00Z" shipped/0$hour-$host.backup; done
    done'
    expect '' page 'Thin out the shipped backups'
    [[ $(operator 'cd shipped; echo 0*; rm 0*') == '01-a.backup 01-b.backup' ]]
    expect 'and does so daily' operator 'difato cluster backups --dir c --every 1d'
}

# Only the timer starts a backup here.
a_machine_that_was_off_catches_up() {
    as_root server2 sh -ec "systemctl stop difato-server difato-backup; rm $backups_dir/*.backup"
    reboot_machine server2
    await has_backup server2
    await expect waiting as_root server2 systemctl show --value --property SubState \
        difato-backup.timer
}

# The backups get a small disk of their own, and the newest one is damaged.
a_full_disk_keeps_its_backups() {
    local name
    name=$(backups_on server1 | tail -n 1)
    as_root server1 sh -ec "cp -p $backups_dir/$name /root/good
        mount -t tmpfs -o size=96m,mode=0700,uid=difato-server small $backups_dir; cd $backups_dir
        for number in 1 2 3; do cp -p /root/good 00000\$number-${name#*-}; done
        truncate --size -1 000003-*; fallocate --length 90m filler"
    expect_failure 'the disk lacks' operator 'difato cluster backups --dir c'
    [[ $(backups_on server1 | wc -l) -eq 3 ]]
    status_says 'server 1 has no room for a backup'
    # Now the oldest backup has the room, so only the last good one stays beside the new one.
    as_root server1 sh -ec "cd $backups_dir; mv filler 000001-*; systemctl start difato-backup"
    [[ $(backups_on server1 | wc -l) -eq 2 && $(backups_on server1) == "000002-${name#*-}"* ]]
    as_root server1 umount $backups_dir
}

# A cluster of an earlier release has no backups.toml, and no catalog.
an_upgrade_only_tells_of_backups() {
    local name
    operator 'rm -f c/{backups.toml,catalog.json,seen.json}'
    for name in "${servers[@]}"; do
        as_root "$name" sh -ec "rm $backups_dir.toml /var/lib/difato-server/catalog.*
            systemctl --quiet stop difato-backup; rm -r $backups_dir
            dd if=/dev/zero of=\$(echo /var/lib/difato-server/registers/*/write) bs=8 seek=32 count=4 conv=notrunc status=none"
    done
    expect 'this cluster makes no daily backups' page Upgrade
    as_root server0 sh -ec "systemctl start difato-backup; test ! -e $backups_dir"
    status_says 'difato cluster backups --dir c'
    expect 'has made a backup' page 'Switch daily backups on'
    has_daily_backups "${servers[@]}"
}

backups() {
    begin "${servers[@]}" server3
    say "a new set-up makes backups by itself"
    expect '' page 'Three machines'
    has_daily_backups "${servers[@]}"
    the_server_cannot_reach_its_backups
    a_machine_that_was_off_catches_up
    all_active 3

    say "an upgrade, and a full disk"
    an_upgrade_only_tells_of_backups
    a_full_disk_keeps_its_backups

    say "shipping"
    a_copy_on_the_host_is_not_shipped
    the_shipper_has_no_root_and_no_keys
    a_failed_shipping_is_told
    operator 'difato put --dir c greeting hello' >/dev/null
    expect '' page 'Save the keys'
    get_shipped_backup shipped.backup
    expect 'newest shipped one' operator 'difato status --dir c'
    [[ $said != *'could not'* && $said == *'the saved keys are outdated'* ]]
    expect '' page 'Save the keys'
    expect 'all that a restore needs' page 'Restore a daily backup'
    a_short_period_is_followed_and_thinned
    expect '' page 'Save the keys'

    say "a server that leaves erases its backups, and one that joins makes some"
    local change='difato cluster change --dir c --yes --keys cluster.keys --package difato.deb'
    expect 'Stopped and erased' operator "$change --machines 10.0.0.1,10.0.0.2,10.0.0.8"
    [[ -z $(as_root server2 find /var/lib/difato-server -type f -path '*backup*') ]]
    expect_failure inactive as_root server2 systemctl is-active difato-backup.timer
    has_daily_backups server3
    status_says 'server 2 could not ship its backup'

    say "the shipped backup of the earlier generation restores all, with the setting"
    operator 'rm -r c'
    new_machines server0 server1 server3
    expect '' operator "$change --machines 10.0.0.1,10.0.0.2,10.0.0.3 --backup shipped.backup"
    serves
    has_daily_backups "${servers[@]}"
    expect user@10.0.0.5 as_root server0 cat $backups_dir.toml
}
