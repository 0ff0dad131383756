//! `difato lock` on a healthy cluster: its flags, and what happens when its own processes die.

use std::io::Write;
use std::process::ChildStdin;

use nix::sys::signal::Signal;
use testing::processes::command::{CommandLine, Running, children_of, runs};
use testing::processes::{path, until};

use super::{
    SHORT_LEASES, Shell, assert_ended, builder, first_line, release, side_by_side,
    side_by_side_with, signal, starts, token,
};
use crate::test_program;

/// Notes SIGTERM and goes on. Its child and a daemon ignore it. Prints the three process ids.
const STUBBORN: &str = "trap '' TERM; sleep 300 & daemon=$(setsid sleep 300 >&2 & echo $!); \
                        trap 'echo terminated' TERM; echo $$ $! $daemon; wait; wait";

fn processes(holder: &Running) -> Vec<i32> {
    first_line(holder).split(' ').map(|pid| pid.parse().unwrap()).collect()
}

#[test]
fn a_command_runs_under_a_lock_as_it_would_alone() {
    let scenarios = [exit_codes, turns, semaphore, fencing, overwritten, leftovers, terminal];
    side_by_side(&builder().start(), &scenarios);
}

#[test]
fn locks_work_in_an_encrypted_space() {
    let scenarios = [turns, semaphore, fencing, overwritten];
    side_by_side_with(&builder().start(), "", &scenarios);
}

/// Each run finds the lock free, so the previous one has released it.
fn exit_codes(shell: &Shell) {
    assert_eq!(shell.lock("x -n", "cat").stdin(b"input").run().done(), "input");
    for (script, code) in [("exit 42", 42), ("kill -9 $$", 137), ("kill -40 $$", 168)] {
        assert_ended(&shell.lock("x -n", script).run(), code, "");
    }
    shell.fails("lock x -n -- no-such-program", 127, "cannot run \"no-such-program\"");
    shell.fails("lock x -n -- /", 126, "cannot run \"/\"");
    assert_ended(&shell.command("lock x -n --").args(["echo hi"]).run(), 127, "`sh -c`");
    let unprinted = shell.lock("x -n", "\"$DIFATO\" lock y --json -- true >/dev/full").run();
    assert_ended(&unprinted, 126, "did not run the command");
    let trapping = shell.lock("x -n", "trap 'exit 7' USR1; sleep 300 & echo; wait").spawn();
    first_line(&trapping);
    assert_ended(&trapping.stop(Signal::SIGUSR1), 7, "");
}

fn turns(shell: &Shell) {
    let first = shell.holder("x --client 50 --value alpha");
    shell.fails("lock x --no-wait -- echo ran", 1, "held by client 50 (alpha, token 2)");
    assert_ended(&shell.despite(69, "lock x --timeout 0.2 -E 9 -- true"), 9, "within 0.2s");
    assert_eq!(shell.ok("get lock/x"), "alpha");
    let [leaving, second, third] = ["x", "x", "x --timeout 5m"].map(|x| shell.waiter(x));
    release(leaving);
    release(first);
    until("a waiter runs", || !second.stdout().is_empty() || !third.stdout().is_empty());
    assert_eq!(third.stdout(), "", "it has jumped the queue");
    let earlier = token(&second);
    release(second);
    assert!(2 < earlier && earlier < token(&third));
}

fn semaphore(shell: &Shell) {
    let [first, second] = ["x --shared 2"; 2].map(|arguments| shell.holder(arguments));
    shell.fails("lock x --no-wait -- true", 1, "held by");
    let third = shell.waiter("x --shared 2");
    release(first);
    assert!(token(&third) > token(&second));
}

fn fencing(shell: &Shell) {
    shell.lock("x", "\"$DIFATO\" put k new --fenced").run().done();
    let stale = shell.lock("x", "DIFATO_TOKEN=2 \"$DIFATO\" put k old --fenced").run();
    assert_ended(&stale, 1, "lock/x is not held with token 2");
    assert_eq!(shell.ok("get k"), "new");
    let elsewhere = shell.lock("x --space default", "\"$DIFATO\" delete k --fenced").run();
    assert_ended(&elsewhere, 2, "with a lock in space \"default\"");
}

fn overwritten(shell: &Shell) {
    for (lock, put) in [("x", "put lock/x v"), ("x -n", "put lock/x v --ttl 1h")] {
        let holder = shell.holder(lock);
        shell.ok(put);
        assert_ended(&holder.wait(), 75, "without --keep-lease");
        until("the lock is free", || shell.ok("get --all").is_empty());
    }
    shell.lock("x", "\"$DIFATO\" put $DIFATO_LOCK v --keep-lease").run().done();
}

fn leftovers(shell: &Shell) {
    let start = |arguments| shell.lock(arguments, "sleep 300 & echo $!").run().done();
    let [stopped, kept] = ["x", "x --keep-children"].map(|x| start(x).trim().parse().unwrap());
    let running = [stopped, kept].map(runs);
    signal(kept, Signal::SIGKILL);
    assert_eq!(running, [false, true]);
}

/// Runs a command under a lock, with a terminal. Also returns the keyboard.
fn in_terminal(shell: &Shell, command: &str) -> (Running, ChildStdin) {
    let line = format!("exec \"$DIFATO\" lock x --ttl 1h -- {command}");
    let terminal = test_program("terminal");
    let words = ["--default-signal=INT,QUIT", path(&terminal), &line];
    shell.with_variables(CommandLine::new("env", words)).spawn_fed()
}

fn terminal(shell: &Shell) {
    let command = "sh -c 'read word </dev/tty; echo got $word; exec cat'";
    let (running, mut keys) = in_terminal(shell, command);
    keys.write_all(b"hello\n").unwrap();
    until("the command reads the terminal", || running.stdout().contains("got hello"));
    keys.write_all(b"\x03").unwrap();
    assert_ended(&running.wait(), 130, "");
    shell.ok("lock x --no-wait -- true");
}

#[test]
fn keys_reach_a_command_that_has_left_the_foreground() {
    let scenarios = [
        |shell: &Shell| {
            key_ends(shell, b"\x03", "timeout 99 sh -c 'echo ready; exec sleep 99'", 130)
        },
        |shell: &Shell| key_ends(shell, b"\x03", "setsid sh -c 'echo ready; exec sleep 100'", 130),
        |shell: &Shell| {
            let command = "timeout 100 sh -c 'trap \"exit 7\" QUIT; sleep 100 & echo ready; wait'";
            key_ends(shell, b"\x1c", command, 7);
        },
    ];
    side_by_side(&builder().start(), &scenarios);
}

fn key_ends(shell: &Shell, key: &[u8], command: &str, code: i32) {
    let (running, mut keys) = in_terminal(shell, command);
    until("the command runs", || running.stdout().contains("ready"));
    keys.write_all(key).unwrap();
    assert_ended(&running.wait(), code, "");
    shell.ok("lock x --no-wait -- true");
}

#[test]
fn the_next_in_line_gets_the_lock_of_a_dead_client() {
    let scenarios = [
        |shell: &Shell| holder_gets(Signal::SIGKILL, shell),
        |shell: &Shell| holder_gets(Signal::SIGSTOP, shell),
        watchdog_dies,
        entry_is_deleted,
        waiter_dies,
        grant_is_not_collected,
    ];
    side_by_side(&builder().start(), &scenarios);
}

fn holder_gets(fate: Signal, shell: &Shell) {
    let is_warned = |ttl: f64| {
        let flags = format!("x --ttl {ttl} --grace {}", ttl / 4.0);
        let mut holder = shell.lock(&flags, STUBBORN).spawn();
        if !starts(&mut holder) || holder.has_ended() {
            return false;
        }
        signal(holder.pid(), fate);
        let next = shell.holder("x");
        assert!(!processes(&holder).into_iter().any(runs), "the commands overlap after {fate}");
        release(next);
        let said = holder.stop(Signal::SIGCONT);
        if fate == Signal::SIGSTOP {
            assert_ended(&said, 75, "not renewed in time");
        }
        said.stdout.ends_with("terminated\n")
    };
    assert!(SHORT_LEASES.into_iter().any(is_warned), "no SIGTERM before SIGKILL after {fate}");
}

fn watchdog_dies(shell: &Shell) {
    let holder = shell.lock("x", STUBBORN).spawn();
    let all = processes(&holder);
    signal(children_of(holder.pid())[0].0, Signal::SIGKILL);
    assert_ended(&holder.wait(), 75, "watchdog process has died");
    assert!(!all.into_iter().any(runs));
}

fn entry_is_deleted(shell: &Shell) {
    let holder = shell.lock("x --grace 8 --lost-exit-code 9", STUBBORN).spawn();
    let all = processes(&holder);
    shell.ok("delete lock/x");
    let said = holder.wait();
    assert_ended(&said, 9, "a client deleted its entry");
    assert!(said.stdout.ends_with("terminated\n") && !all.into_iter().any(runs), "{said}");
}

fn waiter_dies(shell: &Shell) {
    let holder = shell.holder("x");
    let [mut dead, next] = ["x --ttl 5", "x"].map(|arguments| shell.waiter(arguments));
    dead.kill();
    until("its lease ends", || {
        std::thread::sleep(std::time::Duration::from_millis(300));
        !shell.ok("lease list --json").contains("\"ttl_ms\":5000")
    });
    release(holder);
    assert_eq!(token(&next), 4, "only the release lies between the two grants");
}

fn grant_is_not_collected(shell: &Shell) {
    let holder = shell.holder("x");
    let [mut dead, next] = ["x --value dead", "x"].map(|arguments| shell.waiter(arguments));
    signal(dead.pid(), Signal::SIGSTOP);
    release(holder);
    assert_eq!(shell.ok("watch lock/x --after 3 --count 1"), "4 put lock/x dead");
    dead.kill();
    shell.ok(&format!("lease end {}", shell.json("get lock/x")["lease"]));
    assert_eq!((dead.stdout().as_str(), token(&next)), ("", 6));
}
