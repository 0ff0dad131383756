# shellcheck shell=bash
# The parts `ledger*` of three-machines: a user's program is set up, changed and restored (J1 to J8),
# while ledger_load.py on `app` checks every answer. The pauses are printed, not checked.
# shellcheck disable=SC2154,SC2034 # lib.sh, machines.sh and the other parts share the variables

# usage: give_ledger VARIANT...   The operator gets `2 panics` as the file ledger-2-panics.
give_ledger() {
    local variant
    for variant; do
        "$top/tests/programs/variant" "${DIFATO_TEST_LEDGER:?names that program}" "$variant" "$work/ledger"
        give_operator "$work/ledger" "ledger-${variant// /-}"
    done
    operator 'chmod +x ledger-*'
}
digest_of() { operator "sha256sum <ledger-$1" | cut -d ' ' -f 1; }
change_to() { operator "difato cluster change --dir ${2:-c} --keys cluster.keys --yes --guest ledger-$1"; }
# usage: ask REQUEST [TIME-OUT]
ask() { on_app difato send --share --replies --timeout "${2:-2m}" "$1"; }
on_app() { as_root app runuser --user user -- env HOME=/home/user "DIFATO_CLIENT=$app_client" "$@"; }

# usage: start_paying [VERSION...]   These versions must answer until stop_paying, in this order.
start_paying() {
    as_root app tee /ledger_load.py <"$top/tests/deploy/ledger_load.py" >/dev/null
    rm -f "$work/labels" "$work/pauses"
    mkfifo "$work/labels" "$work/pauses"
    on_app python3 /ledger_load.py /home/user/journal "$@" <"$work/labels" >"$work/pauses" &
    history=$!
    exec {labels}>"$work/labels" {pauses}<"$work/pauses"
    print_pause "no change"
}

# Fails unless all answers are true. A machine that has booted meanwhile holds the pipe open, so
# closing it would not end the load.
stop_paying() {
    echo >&"$labels"
    stop_load
}

# Checks that version $1 answers, and that all earlier answers are still true.
ledger_serves() {
    start_paying "$1"
    stop_paying
}

# Checks that all servers run the file ledger-$1, and have kept no other program.
all_run() {
    local digest name pid
    digest=$(digest_of "$1")
    await active_with_sandboxes 3 operator "difato status --dir ${2:-c}"
    expect "${digest:0:8}" operator "difato status --dir ${2:-c}"
    for name in "${servers[@]}"; do
        diff <(echo "$digest") <(as_root "$name" ls "$server_dir/programs")
        [[ ${wall:-} != vm ]] || continue
        for pid in $(processes_of "$name"); do
            as_root "$name" readlink "/proc/$pid/exe" || true
        done | grep -x "$server_dir/programs/$digest" >/dev/null
    done
}

# usage: init_ledger [FLAG...]
init_ledger() {
    give_ledger 1
    expect '' operator "difato cluster init c --machines 10.0.0.1,10.0.0.2,10.0.0.3 --guest ledger-1 $*"
}

connect_app() {
    expect '' operator 'difato client setup --dir c app --package difato.deb
        difato cluster save-keys --dir c cluster.keys'
    app_client=$(grep -m 1 -oP 'as client \K\d+' <<<"$said")
}

# usage: set_up_ledger [FLAG...]
set_up_ledger() {
    init_ledger "$@"
    expect 'The change is done' operator 'difato cluster change --dir c --package difato.deb'
    all_run 1
    connect_app
}

# usage: is_refused VARIANT CAUSE   The cluster must stay in its generation.
is_refused() {
    local before
    before=$(generation_of server0)
    expect_failure "$2" change_to "$1"
    tail -n 1 <<<"$said"
    [[ $(generation_of server0) == "$before" ]]
}

five_changes() {
    local version
    say "programs that cannot take over are refused before the seal"
    give_ledger {2..6} '2 cannot-restore' '2 other-name'
    start_paying {1..6}
    is_refused 2-cannot-restore restore
    is_refused 2-other-name other-ledger
    print_pause "two refusals"

    say "five changes of the rules and the encoding under load, the last three with 100 MiB"
    for version in {2..6}; do
        if [[ $version -eq 4 ]]; then
            ballast=$(ask 'ballast 100' | grep -o 'ballast 100 MiB.*')
            print_pause "no change, while the state grows"
        fi
        expect 'The change is done' change_to "$version"
        [[ $said == *"from $(digest_of $((version - 1)) | head -c 8) to $(digest_of "$version" | head -c 8)"* ]]
        print_pause "version $version"
        all_run "$version"
    done
    stop_paying
    expect "$ballast" ask 'ballast 0'
}

ledger_loses_a_machine() {
    say "a dead machine is replaced under load, and the cluster then depends on the new one"
    start_paying 6
    new_machines server1
    expect 'The change is done' operator 'difato cluster change --dir c --keys cluster.keys --package difato.deb'
    print_pause "a new machine"
    all_run 6
    as_root server2 systemctl stop difato-server
    print_pause "a stopped server"
    stop_paying
    reboot_machine server2
    all_run 6
}

# usage: restore_ledger BACKUP [FLAG...]
restore_ledger() {
    operator "difato cluster restore $* --dir c --keys cluster.keys --package difato.deb --yes --confirm-restore"
}

ledger_loses_everything() {
    say "all is lost but the saved keys, a backup and the program"
    expect '' operator 'difato cluster save-keys --dir c cluster.keys
        difato backup --dir c --ssh monday.backup'
    expect 'deposited' ask 'deposit ann 1'
    operator 'rm -r c'
    new_machines "${servers[@]}"
    expect_failure "$(digest_of 6 | head -c 8)" restore_ledger monday.backup
    echo "$said"
    expect 'The change is done' restore_ledger monday.backup --guest ledger-6
    all_run 6
    ledger_serves 6
    expect "$ballast" ask 'ballast 0'
}

stop_all_servers() {
    local name
    for name in "${servers[@]}"; do as_root "$name" systemctl disable --quiet --now difato-server; done
}

a_new_program_fails_after_the_seal() {
    say "a program that fails after the seal is undone with the sealed backup"
    give_ledger '7 fails-later'
    expect '' change_to 7-fails-later
    expect_failure '' ask audit 3s
    expect '' operator "ssh 10.0.0.1 sudo cat $server_dir/ended/sealed.backup >sealed.backup"
    stop_all_servers
    expect 'The change is done' restore_ledger sealed.backup
    all_run 6
    ledger_serves 6
}

a_request_panics_every_guest() {
    say "a request panics every guest, and a fixed program executes it again"
    give_ledger '7 panics' 7
    expect 'The change is done' change_to 7-panics
    ledger_serves 7
    expect_failure '' ask panic 3s
    await expect_failure 'panic' operator 'difato status --dir c'
    operator 'difato backup --dir c --ssh panic.backup' || [[ $? -eq 3 ]]
    stop_all_servers
    expect_failure '--replay' restore_ledger panic.backup --guest ledger-7
    echo "$said"
    expect 'The change is done' restore_ledger panic.backup --guest ledger-7 --replay
    all_run 7
    ledger_serves 7
}

ledger() {
    local ballast
    begin app "${servers[@]}"
    say "the ledger is set up"
    set_up_ledger
    five_changes
    ledger_loses_a_machine

    say "all keys are replaced"
    expect 'All keys are replaced' operator 'difato cluster replace-keys --dir c --keys cluster.keys'
    all_run 6
    ledger_serves 6

    ledger_loses_everything
    a_new_program_fails_after_the_seal
    a_request_panics_every_guest
}

# usage: change_killed_at STEP VERSION   Succeeds if the command had so many steps, and was killed.
change_killed_at() {
    local status=0
    said=$(operator "rm -f steps; export KILL_AT=$1 STEPS=~/steps PATH=~/killing:\$PATH
        difato cluster change --dir c --keys cluster.keys --yes --guest ledger-$2" 2>&1) || status=$?
    [[ $status -eq 0 || $status -eq 137 ]] || die "the change has failed by itself: $said"
    [[ $status -eq 137 ]]
}

# Each round changes to the next version. The killed folder is then lost, as with a stolen laptop,
# so the second one knows only the saved keys.
ledger-kills() {
    local step=1 version=2
    begin app "${servers[@]}"
    set_up_ledger
    operator 'mkdir killing'
    give_operator "$top/tests/deploy/killing-ssh" killing/ssh
    operator 'chmod +x killing/ssh'
    start_paying
    while give_ledger $version && change_killed_at $step $version; do
        say "killed at step $step: $(operator "sed -n ${step}p steps")"
        expect '' operator 'rm -r c; difato cluster restore-keys --dir d cluster.keys'
        expect 'The change is done' change_to $version d
        all_run $version d
        expect "v$version " ask audit
        print_pause "version $version"
        operator "mv d c; rm ledger-$version"
        step=$((step + 1)) version=$((version + 1))
    done
    [[ $said == *'The change is done'* ]]
    [[ $(operator 'grep -cE "^(Ready|Switched)" steps') -eq 6 ]]
    all_run $version
    stop_paying
}

ledger-ansible() {
    local play="DIFATO_KEYS=/home/user/cluster.keys $change_play"
    begin app "${servers[@]}"
    say "Ansible sets the ledger up, and a second run changes nothing"
    init_ledger
    commands_under Ansible | sed -n '/^difato:/,/^END/{/^END/!p}' | sed '/^difato_etcd:/,/^ *app:/d' >"$work/hosts.yml"
    give_operator "$work/hosts.yml" hosts.yml
    expect 'PLAY RECAP' play
    all_run 1
    expect 'PLAY RECAP' play
    [[ $(grep -c 'changed=0 .*failed=0' <<<"$said") -eq 3 ]]
    connect_app

    say "it refuses a missing program, and one that cannot restore the state"
    give_ledger 2 '2 cannot-restore'
    start_paying 1 2
    expect_failure /home/user/ledger-3 operator "$play -e difato_guest=/home/user/ledger-3"
    expect_failure 'cannot restore' operator "$play -e difato_guest=/home/user/ledger-2-cannot-restore"
    print_pause "two refusals"

    say "the refused plan is gone, so a plain run keeps the program"
    operator 'test ! -e c/plan.toml'
    expect 'PLAY RECAP' operator "$play"
    all_run 1

    say "it changes the program"
    expect 'PLAY RECAP' operator "$play -e difato_guest=/home/user/ledger-2"
    print_pause "version 2"
    all_run 2

    say "it brings the program to a new machine"
    new_machines server1
    expect 'PLAY RECAP' operator "$play"
    all_run 2
    as_root server2 systemctl stop difato-server
    print_pause "a new machine, and a stopped server"
    stop_paying
}

ledger-vm() {
    local wall=vm
    begin app "${servers[@]}"
    give_kvm "${servers[@]}"
    give_image
    say "the ledger is set up behind the wall vm"
    set_up_ledger --wall vm
    all_in_machines

    say "its program changes under load"
    give_ledger 2
    start_paying 1 2
    expect 'The change is done' change_to 2
    print_pause "version 2, in emulated machines"
    all_run 2
    all_in_machines
    stop_paying
}
