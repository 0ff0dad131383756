//! Locks and watches while servers die or lie.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use testing::processes::command::CommandLine;
use testing::processes::{Role, path, until};

use super::{HOLD, Shell, assert_ended, builder, entries, release, side_by_side, starts, token};
use crate::{DIFATO, faulty_guest};

const ROLES: [Role; 2] = [Role::Host, Role::Guest];

/// One of the two shells. It notes when each of its turns begins and ends.
const CONTENDER: &str = r#"
while [ -e "$LOG" ] && [ ! -e "$LOG.stop" ]; do
    "$DIFATO" lock x --ttl 20 --timeout 60 -- sh -c '
        echo "begin $WHO $DIFATO_TOKEN" >> "$LOG"
        sleep 0.05
        echo "end $WHO $DIFATO_TOKEN" >> "$LOG"' || exit
done"#;

#[test]
fn two_shells_never_overlap_while_servers_are_killed_in_turn() {
    let mut cluster = builder().start();
    let (shell, log) = (Shell::new(&cluster), cluster.folder.beside().join("turns"));
    fs::write(&log, "").unwrap();
    let contenders = ["left", "right"].map(|who| {
        let command = CommandLine::new("sh", ["-c", CONTENDER]).env("WHO", who).env("LOG", &log);
        shell.with_variables(command).spawn()
    });
    let read = || fs::read_to_string(&log).unwrap();
    let both_take_turns = || {
        let before = read().len();
        let has_turns = |who| read()[before..].matches(who).count() >= 2;
        until("both shells get the lock", || has_turns("end left") && has_turns("end right"));
    };
    both_take_turns();
    for id in cluster.ids() {
        ROLES.into_iter().for_each(|role| cluster.kill(role, id));
        both_take_turns();
        ROLES.into_iter().for_each(|role| cluster.start(role, id));
        cluster.await_delivered(id, cluster.status((id + 1) % 3).delivered.0);
    }
    fs::write(log.with_extension("stop"), "").unwrap();
    for contender in contenders {
        contender.wait().done();
    }
    let (all, mut last) = (read(), 0);
    for turn in Vec::from_iter(all.lines()).chunks(2) {
        let holder = turn[0].strip_prefix("begin ").expect(&all);
        assert_eq!(turn[1], format!("end {holder}"), "two turns overlap:\n{all}");
        let token: u64 = holder.split_once(' ').unwrap().1.parse().unwrap();
        assert!(std::mem::replace(&mut last, token) < token, "a token did not grow:\n{all}");
    }
}

#[test]
fn an_outage_of_all_servers_ends_only_the_locks_whose_lease_runs_out() {
    let mut cluster = builder().start();
    let shell = Shell::new(&cluster);
    let (long, watcher) = (shell.holder("long --ttl 1h"), shell.watcher("k --count 1"));
    // The waiter's own lease does not survive the outage.
    let mut waiter = shell.waiter("long --ttl 5");
    let mut short = shell.lock("short --ttl 5", HOLD).spawn();
    starts(&mut short);
    cluster.kill_all();
    let newcomer = shell.lock("free", "true").spawn();
    let [hasty, patient] = ["take job -w 1", "take job -w 1h"].map(|x| shell.command(x).spawn());
    assert_ended(&shell.lock("free --timeout 5 -E 0", "true").run(), 69, "did not get the lock");
    assert_ended(&short.wait(), 75, "not renewed in time: connected to 0 of 3");
    assert_ended(&hasty.wait(), 69, "did not answer within 5s");
    for role in ROLES {
        cluster.ids().for_each(|id| cluster.start(role, id));
    }
    newcomer.wait().done();
    shell.ok("put job a");
    assert_eq!(patient.wait().done(), "a\n");
    let held = token(&long);
    shell.fails("lock long --no-wait -- true", 1, &format!("token {held})"));
    let revision = shell.ok("put k back");
    assert_eq!(watcher.wait().done(), format!("{revision} put k back\n"));
    assert_eq!(waiter.stdout(), "");
    release(long);
    if starts(&mut waiter) {
        assert!(token(&waiter) > held);
    } else {
        assert_ended(&waiter.wait(), 75, "lost the lock");
    }
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_command_that_ends_during_an_outage_releases_its_lock_or_says_that_it_stays() {
    let mut cluster = builder().start();
    let shell = Shell::new(&cluster);
    let [early, late] = ["early", "late"].map(|name| shell.holder(name));
    cluster.ids().for_each(|id| cluster.kill(Role::Guest, id));
    assert_ended(&early.stop(Signal::SIGTERM), 143, "the lock \"early\" may stay held");
    let began = Instant::now();
    let said = thread::scope(|scope| {
        let stopping = scope.spawn(|| late.stop(Signal::SIGTERM));
        // The outage lasts until this command gives up.
        assert_ended(&shell.lock("other -w 1", "true").run(), 69, "connected to 0");
        cluster.ids().for_each(|id| cluster.start(Role::Guest, id));
        stopping.join().unwrap()
    });
    assert_ended(&said, 143, "");
    // A stall of the machine can make this outage too long as well.
    if began.elapsed() < Duration::from_secs(15) {
        shell.lock("late --no-wait", "true").run().done();
    }
}

/// Guest 0 sends false replies and previews, and invents and hides news.
fn guest(dir: &Path, id: u16) -> Command {
    let mut command = Command::new(if id == 0 { faulty_guest() } else { DIFATO.into() });
    command
        .args(["guest-replica", "--dir", path(dir), "--id", &id.to_string()])
        .args(["--supervised-by", &std::process::id().to_string()])
        .env("DIFATO_FAULT", "liar");
    command
}

#[test]
fn a_lying_guest_grants_nothing_hides_nothing_and_reads_no_secret() {
    let mut cluster = builder().guest(guest).start();
    side_by_side(&cluster, &[no_false_grant_or_early_expiry, no_lost_news, entries::secrets]);
    cluster.assert_all_run();
}

fn no_false_grant_or_early_expiry(shell: &Shell) {
    let (holder, waiter) = (shell.holder("x"), shell.waiter("x"));
    let began = Instant::now();
    assert_eq!(shell.despite(2, "put timed v --ttl 5").done(), "3\n");
    assert_eq!(shell.ok("watch --all --after 3 --count 1"), "4 delete timed");
    assert!(began.elapsed() >= Duration::from_millis(4500), "the lease has ended early");
    assert_eq!(waiter.stdout(), "");
    release(holder);
    assert_eq!(token(&waiter), 6);
}

fn no_lost_news(shell: &Shell) {
    let watcher = shell.watcher("k --count 20");
    let change = |value| format!("{} put k {value}", shell.ok(&format!("put k {value}")));
    let changes: Vec<String> = (0..20).map(change).collect();
    assert_eq!(watcher.wait().lines(), changes);
    let said = || shell.lock("x", "true").run().stderr;
    until("a command names the liar", || said().contains("ignored from server 0"));
}
