//! Tests that `difato guard` replaces guests on schedule and after a conviction, while service
//! continues.

mod forced_turns;

use std::fs::{self, OpenOptions};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use nix::sys::signal::{self, Signal};
use nix::unistd::Pid;

use shared_registers::ids::{ServerId, Term};
use shared_registers::record::{Body, Change, Reason};

use crate::attacker::{Attacker, FrameOutcome, RawClient, StoredRequest};
use crate::monitoring::on_terminal;
use crate::{DIFATO, difato};
use testing::bodies::encoded;
use testing::processes::clients::{Caller, Traffic, one_order};
use testing::processes::command::{children_of, runs};
use testing::processes::{Builder, Cluster, Role, path, until};

const PERIOD: &str = "6s";
/// The longest allowed wait for an answer during replacements: two timeouts, plus a margin for a
/// busy machine.
const PAUSE: Duration = Duration::from_secs(5);

fn guard(dir: &Path, id: u16, settings: &[&str], guest: &[&str]) -> Command {
    let mut command = Command::new(DIFATO);
    command.args(["guard", "--dir", path(dir), "--id", &id.to_string()]).args(settings);
    command.args(["--supervised-by", &std::process::id().to_string()]);
    command.args(["--no-sandbox", "--"]).args(guest);
    command
}

fn rejuvenated_every(period: &str, dir: &Path, id: u16) -> Command {
    let server = id.to_string();
    let guest = [DIFATO, "guest-replica", "--dir", path(dir), "--id", &server];
    guard(dir, id, &["--rejuvenate", period], &guest)
}

fn rejuvenated(dir: &Path, id: u16) -> Command {
    rejuvenated_every(PERIOD, dir, id)
}

fn kill(pid: i32) {
    signal::kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
}

fn log(cluster: &Cluster, id: u16) -> String {
    let log = cluster.folder.paths().logs().join(format!("guest-replica-{id}.log"));
    fs::read_to_string(log).unwrap()
}

fn count(cluster: &Cluster, id: u16, what: &str) -> usize {
    log(cluster, id).matches(what).count()
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn every_guest_is_replaced_twice_under_load_and_no_request_is_lost() {
    // A replacement takes less than this timeout. Otherwise a single guest might suspect the
    // sequencer, and the next replacement would need a new term.
    let builder = Builder::new(DIFATO).clients(2000).set("host_down_ms", 1_000);
    let mut cluster = builder.guest(rejuvenated).start();
    let mut traffic = Traffic::start_large(&cluster.folder, 0, 8, 256);
    for times in 1..=2 {
        for id in cluster.ids() {
            until(&format!("guest {id} is replaced, and back, {times} times"), || {
                count(&cluster, id, "is replaced by a clean one: it is its turn") >= times
                    && count(&cluster, id, "is active again") >= times
            });
        }
    }
    traffic.await_more(50);
    let answers = traffic.finish();
    answers.assert_delivered_in(&one_order(&cluster.folder, answers.last()));
    let gap = answers.longest_gap();
    println!("longest pause in {} answers: {} ms", answers.last(), gap.as_millis());
    assert!(gap < PAUSE, "no answer for {gap:?}");
    cluster.assert_all_run();
}

/// A guard recognises active guests by their records, so an idle cluster ticks (L3).
#[test]
fn guests_of_an_idle_cluster_are_replaced_without_any_request() {
    let cluster = Builder::new(DIFATO).guest(rejuvenated).start();
    let replaced = |id| count(&cluster, id, "is replaced by a clean one: it is its turn");
    until("all are replaced, and back", || {
        cluster.ids().all(|id| replaced(id) > 0 && count(&cluster, id, "is active again") > 1)
    });
    assert_eq!(Caller::new(&cluster.folder, 0).invoke("the first").order.0, 1);
}

/// Long enough that a guest can be away for a while and still have written lately.
const LONG_TURN: Duration = Duration::from_secs(30);

fn rejuvenated_slowly(dir: &Path, id: u16) -> Command {
    rejuvenated_every("90s", dir, id)
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn while_others_order_without_one_guest_no_other_is_replaced_until_it_is_back() {
    // With this many clients, each reports its latency so rarely that no guest finds the sequencer
    // slow during the test.
    let mut cluster = Builder::new(DIFATO).clients(2000).guest(rejuvenated_slowly).start();
    let wall = || SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    // The next turn, or the one after that, if the next begins too soon.
    let silence = Duration::from_secs(13);
    let turn = (wall() + silence + Duration::from_secs(1)).as_secs() / LONG_TURN.as_secs() + 1;
    let begins = LONG_TURN * turn as u32;
    let due = (turn % 3) as u16;
    let caller = Caller::new(&cluster.folder, 0);
    let serve_until = |what: &str, at: Duration| {
        until(what, || {
            caller.invoke("still here");
            wall() >= at
        });
    };
    serve_until("the turn is not far", begins - silence * 2);
    serve_until("the turn is near", begins - silence);
    // Choose a backup, so that no request is delayed.
    let gone = cluster.ids().find(|id| *id != due && *id != cluster.sequencer()).unwrap();
    cluster.kill(Role::Guest, gone);
    serve_until("the turn has begun", begins + Duration::from_secs(2));
    assert_eq!(count(&cluster, due, "is replaced"), 0, "{}", log(&cluster, due));
    cluster.start(Role::Guest, gone);
    until("all are back, and the one whose turn it is is replaced", || {
        caller.invoke("still here");
        count(&cluster, due, "is replaced by a clean one: it is its turn") == 1
    });
    assert!(wall() < begins + LONG_TURN / 2, "in this turn");
    until("it is back", || {
        caller.invoke("still here");
        count(&cluster, due, "is active again") == 2
    });
    cluster.assert_all_run();
}

#[test]
fn a_guard_whose_read_file_is_cut_short_under_it_goes_on_once_the_host_has_mended_it() {
    let mut cluster = Builder::new(DIFATO).start();
    let mut guard = difato(["guard", "--dir", path(&cluster.folder.dir), "--id", "1"])
        .args(["--no-sandbox", "--", "sleep", "1000"])
        .spawn();
    let file = cluster.folder.paths().read_file(ServerId(1));
    let maps = format!("/proc/{}/maps", guard.pid());
    let reads = || fs::read_to_string(&maps).unwrap_or_default().contains(path(&file));
    until("it reads what guests write", reads);
    cluster.kill(Role::Guest, 1);
    cluster.kill(Role::Host, 1);
    OpenOptions::new().write(true).open(&file).unwrap().set_len(0).unwrap();
    until("it has seen that the file is of no use", || !reads());
    assert!(!guard.has_ended(), "{}", guard.stderr());
    cluster.start(Role::Host, 1);
    until("it reads again", reads);
    assert!(!guard.has_ended());
}

/// On its first start, guest 0 has a process that survives when the guest is killed. The guard
/// therefore does not restart it, and the test can act as the guest.
fn broken_in_once(dir: &Path, id: u16) -> Command {
    let server = id.to_string();
    let once = "if mkdir \"$0\" 2>/dev/null; then \"$@\"; exec sleep 1000; else exec \"$@\"; fi";
    let first = dir.join(format!("first-{id}"));
    if id != 0 {
        fs::create_dir(&first).unwrap();
    }
    let guest = [DIFATO, "guest-replica", "--dir", path(dir), "--id", &server];
    let guest = [&["sh", "-c", once, path(&first)], &guest[..]].concat();
    guard(dir, id, &[], &guest)
}

#[test]
fn a_sequencer_that_proposes_what_it_must_not_is_replaced_at_once() {
    // On a busy machine, others would otherwise leave this sequencer before it misbehaves.
    let patient = Builder::new(DIFATO).set("change_ms", 15_000).set("host_down_ms", 15_000);
    let mut cluster = patient.guest(broken_in_once).start();
    let first = children_of(cluster.pid(Role::Guest, 0))[0].0;
    kill(children_of(first)[0].0);
    let mut attacker = Attacker::attach(&cluster, 0);
    let lives_before = count(&cluster, 0, "caught up; now active");
    let client = RawClient::new(&cluster, 2);
    let order = StoredRequest::of(&client.order(&cluster, 1, "sent"), 0);
    let first = attacker.proposal(0, 1, std::slice::from_ref(&order));
    assert_eq!(attacker.write(0, &first), FrameOutcome::Admitted);
    assert_eq!(count(&cluster, 0, "is replaced"), 0, "{}", log(&cluster, 0));
    // The attacker leaves the term at once. Servers that see its CHANGE first must still convict
    // it.
    let gap = attacker.proposal(0, 7, &[order]);
    let change = Change { term: Term(0), reason: Reason::Batch };
    assert_eq!(attacker.write_two(&gap, &encoded(&Body::Change(change))), FrameOutcome::Admitted);
    until("the guard replaces its guest", || {
        count(&cluster, 0, "report its invalid proposal") == 1
    });
    drop(attacker);
    until("the clean one is active", || count(&cluster, 0, "caught up; now active") > lives_before);
    let caller = Caller::new(&cluster.folder, 1);
    let last = caller.invoke_all("honest", 5)[4];
    cluster.ids().for_each(|id| cluster.await_delivered(id, last));
    assert_eq!(count(&cluster, 0, "is replaced"), 1, "{}", log(&cluster, 0));
    assert!((1..3).all(|id| count(&cluster, id, "is replaced") == 0));
    let status = on_terminal(&cluster.folder, "");
    assert!(status.contains("* the guest of server 0 made an invalid proposal"), "{status}");
    assert_eq!(status.matches("invalid proposal").count(), 1, "{status}");
    cluster.assert_all_run();
}

#[test]
fn a_guest_that_ends_by_itself_is_started_again_and_ends_with_its_guard() {
    let mut cluster = Builder::new(DIFATO).guest(rejuvenated_hardly_ever).start();
    let guest =
        |cluster: &Cluster| children_of(cluster.pid(Role::Guest, 1)).first().map(|(pid, _)| *pid);
    let first = guest(&cluster).unwrap();
    kill(first);
    until("it is started again", || guest(&cluster).is_some_and(|pid| pid != first));
    assert_eq!(count(&cluster, 1, "ended by itself"), 1);
    until("it serves", || cluster.query_status()[1].is_ok());
    let second = guest(&cluster).unwrap();
    cluster.kill(Role::Guest, 1);
    until("it ends with its guard", || !runs(second));
    cluster.start(Role::Guest, 1);
    until("it serves again", || cluster.query_status()[1].is_ok());
    let third = guest(&cluster).unwrap();
    cluster.stop(Role::Guest, 1);
    until("it stops with its guard", || !runs(third));
}

fn rejuvenated_hardly_ever(dir: &Path, id: u16) -> Command {
    rejuvenated_every("30d", dir, id)
}

#[test]
fn what_a_guard_cannot_do_it_says_in_a_sentence() {
    let folder = Builder::new(DIFATO).init();
    let dir = path(&folder.dir);
    let say = |args: &[&str]| {
        let said = difato(["guard", "--dir", dir]).args(args.iter().copied()).run();
        assert_eq!(said.code, Some(2), "{said}");
        assert_eq!(said.stderr.lines().count(), 1, "{said}");
        said.stderr
    };
    let short = say(&["--id", "0", "--rejuvenate", "2s", "--", "true"]);
    assert!(short.contains("it must be at least 3s"), "{short}");
    let odd = say(&["--id", "0", "--rejuvenate", "soon", "--", "true"]);
    assert!(odd.contains("soon"), "{odd}");
    let who = say(&["--id", "9", "--", "true"]);
    assert!(who.contains("server 9"), "{who}");
    let nothing = say(&["--id", "0"]);
    assert!(nothing.contains("COMMAND"), "{nothing}");
    let args = ["guard", "--dir", dir, "--id", "0", "--no-sandbox", "--", "/no/such/guest"];
    let said = difato(args).run();
    assert_eq!(said.code, Some(2), "{said}");
    assert!(said.stderr.contains("cannot run /no/such/guest"), "{said}");
}
