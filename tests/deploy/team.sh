# shellcheck shell=bash
# The part `team` of three-machines: a second operator's folder, a front end for another space, and
# the replacement of all keys while programs write and hold a lock.
# shellcheck disable=SC2154 # lib.sh, machines.sh and client-machines.sh set the variables

# usage: keep_writing MACHINE   Adds the time of each answer to /root/answers there.
keep_writing() {
    # shellcheck disable=SC2016 # the machine's shell expands it
    as_root "$1" systemd-run --quiet --unit writers --setenv "MACHINE=$1" sh -c 'while :; do
        key=$(date +%s.%N)
        ! etcdctl --dial-timeout 1s --command-timeout 1s put "$MACHINE/$key" x >/dev/null 2>&1 ||
            echo "$key $(date +%s.%N)" >>/root/answers
        sleep 0.1
    done'
    await as_root "$1" test -s /root/answers
}

# Stops the writer of the machine $1, finds its answered writes, and prints its longest pause.
report_writes() {
    local answers=$work/$1.answers lines
    lines=$(as_root "$1" grep -c . /root/answers)
    await as_root "$1" awk "END {exit NR <= $lines}" /root/answers
    as_root "$1" systemctl stop writers
    as_root "$1" cat /root/answers >"$answers"
    etcdctl_on web get "$1/" --prefix --keys-only | sed -n 's|.*/||p' | sort >"$answers.stored"
    [[ -z $(cut -d ' ' -f 1 "$answers" | sort | comm -23 - "$answers.stored") ]]
    awk -v machine="$1" 'NR > 1 && $2 - last > gap {gap = $2 - last} {last = $2}
        END {printf "writes on %s paused for at most %.1f s\n", machine, gap}' "$answers"
}

lock_entry() { etcdctl_on web get nightly --prefix --write-out fields | grep -E 'Key|CreateRev'; }

a_front_end_serves_one_space() {
    say "a front end serves only the space of --serve"
    expect '' operator 'difato space create team --dir c --client 0 --users 1'
    expect_failure 'there is no space "taem"' operator \
        'difato client setup --dir c 10.0.0.8 --package difato.deb --etcd --serve taem'
    expect 'serves the etcd API for the space team' operator \
        'difato client setup --dir c 10.0.0.8 --package difato.deb --etcd --serve team'
    reboot_machine server3
    expect OK etcdctl_on server3 put fruit plum
    expect plum operator 'difato get --dir c --space team bytes:fruit'
    [[ $(as_root server3 grep -rl '^key' /home /var/lib/difato-etcd --include '*.key' |
        xargs -n 1 basename | sort -u) == team.key ]]
}

all_keys_are_replaced() {
    local name holder
    say "all keys are replaced under writes, with a lock held"
    expect '' operator 'back_up before.backup
        cp cluster.keys old.keys; difato cluster restore-keys --dir old old.keys --all'
    as_root app systemd-run --quiet --unit holder etcdctl lock nightly
    await expect nightly lock_entry
    holder=$(lock_entry)
    for name in "${front_ends[@]}"; do keep_writing "$name"; done
    expect 'All keys are replaced' page '3. Replace all keys'
    echo "$said"
    [[ $said == *'client 32, on app, whose front end restarts'* ]]
    for name in "${front_ends[@]}"; do report_writes "$name"; done
    as_root app systemctl is-active --quiet holder
    [[ $(lock_entry) == "$holder" ]]
    expect plum etcdctl_on server3 get fruit
    needs_nothing 3
    as_root app systemctl stop holder
}

the_old_keys_are_worthless() {
    local command
    say "the old folder and the old saved keys can neither read nor change the cluster"
    for command in 'get --space team bytes:fruit' 'put greeting stolen' 'client add --ssh' \
        'cluster change --keys old.keys --yes' 'cluster save-keys cluster.keys' status; do
        expect_failure '' operator "difato $command --dir old"
    done
    # The thief can learn the new plan from any guest.
    expect_failure 'revoked or rotated' operator 'cp c/cluster.toml old; difato get --dir old k'
    expect '' page 'Add an operator'
    expect '' operator 'difato client add --dir d --ssh; difato cluster save-keys --dir d cluster.keys'
}

team() {
    local name
    begin "${front_ends[@]}" server3 "${servers[@]}"
    expect 'difato client setup' page 'Three machines'
    expect '' page 'Save the keys'
    say "a colleague sets up a machine, and the first folder catches up"
    expect '' page 'Add an operator'
    expect 'as client 32' page 'The etcd API'
    expect 'as client 33' operator 'difato client setup --dir d 10.0.0.6 --package difato.deb --etcd
        difato cluster save-keys --dir d cluster.keys'
    expect 'this folder is behind the cluster' operator 'difato status --dir c'
    run_printed restore-keys
    expect OK etcdctl_on app put fruit apple
    a_front_end_serves_one_space
    expect '' page 'Save the keys'
    all_keys_are_replaced
    the_old_keys_are_worthless

    say "a backup from before restores with the new saved keys"
    operator 'rm -r c'
    new_machines "${servers[@]}"
    expect 'The change is done' operator 'difato cluster restore before.backup --dir c \
        --keys cluster.keys --package difato.deb --yes --confirm-restore'
    front_ends_serve apple
    expect plum etcdctl_on server3 get fruit
}
