//! `difato lock` and `difato coordinator` where `/proc` is mounted with `hidepid=2`.
//!
//! Each scenario has its own mount and process namespaces, whose processes end with it.

use nix::unistd::geteuid;
use testing::processes::command::{CommandLine, CommandOutput};
use testing::processes::{path, until};

use super::{Shell, assert_ended, builder, side_by_side};

/// Runs `$3` as an ordinary user, in the folder `$1` and as client `$2`. Then counts the processes
/// that are left. `/proc` hides those of the programs `hidden-*` from that user.
const SANDBOX: &str = r#"
    set -e
    mount -t proc -o hidepid=2 proc /proc
    mount -t tmpfs -o mode=755 none "$1"
    cd "$1"
    touch difato && mount --bind "$DIFATO" difato
    install -D -t c "$DIFATO_DIR/cluster.toml"
    install -D -t c/keys -o 65534 -m 600 "$DIFATO_DIR/keys/client-$2.key"
    install -g 65533 -m 2755 /bin/sh hidden-sh
    install /bin/sleep hidden-sleep
    setcap cap_wake_alarm+ep hidden-sleep 2>/dev/null ||
        install -g 65533 -m 2755 /bin/sleep hidden-sleep
    install -o 65533 -m 4755 "$(command -v setpriv)" setuid-setpriv
    mkfifo -m 666 hide hid up down
    # Empties a process's list of children, as on a kernel without such lists.
    (read pid <hide; mount --bind /dev/null /proc/$pid/task/$pid/children || true; echo >hid) &
    export DIFATO_DIR=c DIFATO_CLIENT=$2
    setpriv --reuid 65534 --regid 65534 --clear-groups sh -c "$3" && code=0 || code=$?
    echo "left: $(cat /proc/[0-9]*/stat 2>/dev/null | grep -c '(hidden-[a-z]*) [^Z]')"
    exit $code
"#;

/// Runs a line in the sandbox, and deletes `key` once the line has printed `ready`.
fn lose(shell: &Shell, client: &str, key: &str, line: &str, script: &str) -> CommandOutput {
    let folder = tempfile::tempdir().unwrap();
    let unshare = ["--pdeathsig", "KILL", "unshare", "--mount", "--pid", "--kill-child"];
    let sandbox = ["sh", "-c", SANDBOX, "sandbox", path(folder.path()), client, line];
    let command = CommandLine::new("setpriv", unshare).args(sandbox).env("SCRIPT", script);
    let mut running = shell.with_variables(command).spawn();
    until("it is ready", || running.has_ended() || running.stdout().contains("ready\n"));
    shell.command(&format!("delete {key}")).run();
    running.wait()
}

fn lose_lock(shell: &Shell, client: &str, command: &str, script: &str) -> CommandOutput {
    let line = format!("./difato lock x --ttl 1h --grace 2 -- {command} \"$SCRIPT\"");
    lose(shell, client, "lock/x", &line, script)
}

#[track_caller]
fn assert_stopped(said: &CommandOutput) {
    assert_ended(said, 75, "and stopped the command");
    assert!(said.stdout.ends_with("left: 0\n"), "{said}");
}

/// Ignores SIGTERM, like its child, its grandchild and its daemon.
const STUBBORN: &str = "trap '' TERM; sh -pc './hidden-sleep 300; :' & \
                        (setsid ./hidden-sleep 300 &); echo ready; wait";

#[test]
#[ignore = "needs root and namespaces: .ci/run privileged"]
fn commands_that_proc_hides_are_stopped_or_reported() {
    assert!(geteuid().is_root(), "this test needs root");
    let scenarios = [
        whole_tree,
        without_lists_of_children,
        watchdog_dies,
        child_gets_sigterm,
        survivor,
        replica_that_the_watchdog_has_not_started,
    ];
    side_by_side(&builder().start(), &scenarios);
}

fn whole_tree(shell: &Shell) {
    assert_stopped(&lose_lock(shell, "50", "./hidden-sh -pc", STUBBORN));
}

fn without_lists_of_children(shell: &Shell) {
    let script = format!("echo $PPID >hide; read done <hid; {STUBBORN}");
    assert_stopped(&lose_lock(shell, "51", "./hidden-sh -pc", &script));
}

/// The kernel does not kill a setgid program along with its parent.
fn watchdog_dies(shell: &Shell) {
    let script = "./hidden-sleep 300 & kill -9 $PPID; wait";
    let said = lose_lock(shell, "52", "./hidden-sh -pc", script);
    assert_stopped(&said);
    assert_ended(&said, 75, "watchdog process has died");
}

fn child_gets_sigterm(shell: &Shell) {
    let script = "./hidden-sh -pc 'trap \"echo terminated; exit\" TERM; \
                  ./hidden-sleep 300 & echo ready; wait'; :";
    let said = lose_lock(shell, "53", "sh -c", script);
    assert_stopped(&said);
    assert!(said.stdout.contains("terminated"), "{said}");
}

fn survivor(shell: &Shell) {
    let command = "./setuid-setpriv --reuid 65533 sh -c";
    let said = lose_lock(shell, "54", command, "echo $$; echo ready; exec ./hidden-sleep 300");
    assert_ended(&said, 75, "and could not stop the command");
    assert_ended(&said, 75, &format!("another user; stop process {} ", said.lines()[0]));
    assert!(said.stdout.ends_with("left: 1\n"), "{said}");
}

/// It becomes hidden while it is watched.
fn replica_that_the_watchdog_has_not_started(shell: &Shell) {
    let line = "sh -c \"$SCRIPT\" & exec ./difato coordinator db --ttl 1h --pid $! <>up >down";
    let script = "exec <down 3>up; echo BOOTED a >&3; read copier; read writer; \
                  exec ./hidden-sh -pc 'echo ready; exec ./hidden-sleep 300'";
    let said = lose(shell, "55", "database/db/replica/a", line, script);
    assert_ended(&said, 75, "its entry was deleted");
    // Its children would be hidden too.
    assert_ended(&said, 75, "the replica may still run");
    assert!(said.stdout.ends_with("left: 0\n"), "{said}");
}
