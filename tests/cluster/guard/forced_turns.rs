//! Tests that a guard skips at most two turns, and that the third loses nothing (U18).

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use guard::notice::Cause;
use guard::read_file::{attach, open_regular};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use protocol::limits::WAIT_OFF;
use serde_json::Value;
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;
use shared_registers::layout::write;
use shared_registers::words::MappedReadOnly;
use testing::bodies::accept;
use testing::processes::clients::Caller;
use testing::processes::command::{Running, runs};
use testing::processes::fake_guest::FakeGuest;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, Role, counter, poll, wall};

use super::{count, rejuvenated, rejuvenated_hardly_ever};
use crate::DIFATO;
use crate::health::await_verdict;
use crate::server_run::{await_line, await_status, child, command, stop};

const PERIOD: &str = "9s";
const SKIPPED: &str = "was not replaced in its turn";
const FORCED: &str = "is replaced by a clean one: its turn is forced";
const LAST_COPY: &str = "no other guest writes records";

fn service() -> Builder {
    Builder::new(DIFATO).application("coordination").encrypted().set("ring_bytes", 64 << 20)
}

/// Sends requests until records are reclaimed, so that a new guest needs a snapshot. Returns the
/// last order number.
fn wrap_rings(folder: &Folder) -> u64 {
    let bytes = folder.description().limits.max_payload_bytes / 2;
    let caller = Caller::new(folder, 2);
    let has_reclaimed = |id: u16| {
        let file = open_regular(&folder.paths().read_file(ServerId(id))).unwrap();
        let geometry = folder.description().geometry(ServerId(id));
        let streams = attach(geometry, MappedReadOnly::map(&file).unwrap()).unwrap();
        ServerId::all(geometry.n).any(|writer| streams.first(writer).0 > 0)
    };
    let mut last = 0;
    await_turns("records are reclaimed", || {
        last = caller.invoke_many((0..8).map(|_| vec![b'x'; bytes]))[7];
        has_reclaimed(0) && has_reclaimed(1)
    });
    last
}

fn start(folder: &Folder, id: u16, period: &str) -> Running {
    command(folder, id, &["--rejuvenate", period]).spawn()
}

/// Waits for a condition that takes several periods.
fn await_turns(what: &str, mut condition: impl FnMut() -> bool) {
    poll(what, Duration::from_secs(120), Duration::from_millis(100), || condition().then_some(()));
}

fn await_logged(server: &Running, words: &str) {
    await_turns(words, || server.stderr().contains(words));
}

fn put(folder: &Folder, key: &str) {
    folder.command("put", &[key, "kept"]).done();
}

fn assert_kept(folder: &Folder, key: &str) {
    await_verdict(folder, "this cluster orders requests");
    assert_eq!(folder.command("get", &[key]).done().trim(), "kept");
}

/// Makes a guest write nothing, and hides that from U6, as an intruder can. Returns its process.
fn silence(folder: &Folder, id: u16, server: &Running) -> i32 {
    let guest = child(server, wall::guest_words());
    kill(Pid::from_raw(guest), Signal::SIGSTOP).unwrap();
    let file = OpenOptions::new().write(true).open(folder.paths().write_file(ServerId(id)));
    file.unwrap().write_all_at(&WAIT_OFF.to_le_bytes(), 8 * write::WAITS as u64).unwrap();
    guest
}

/// Overwrites all of a running guest's disk.
fn damage_disk(folder: &Folder, id: u16) {
    let path = folder.paths().snapshot_disk(ServerId(id));
    let disk = OpenOptions::new().write(true).open(path).unwrap();
    disk.write_all_at(&vec![0x55; disk.metadata().unwrap().len() as usize], 0).unwrap();
}

/// Restarts server 0 with turns, and waits until its guest has loaded and stored its snapshot.
fn restart_with_turns(folder: &Folder, server: Running, period: &str) -> Running {
    stop(server);
    let server = start(folder, 0, period);
    await_status(folder, 0, |it| {
        counter(it, "snapshot_bytes_loaded") > 0 && counter(it, "snapshots_stored") > 0
    });
    server
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn u18_while_a_machine_is_dead_the_third_turn_is_announced_and_taken() {
    let _permit = Permit::wait();
    let folder = service().init();
    let servers = [0, 1].map(|id| start(&folder, id, PERIOD));
    await_verdict(&folder, "this cluster orders requests");
    put(&folder, "before");
    await_turns("the status announces it", || {
        folder.command("status", &[]).stdout.contains("it forces the turn")
    });
    await_turns("the JSON announces it", || {
        let all: Value =
            serde_json::from_str(&folder.command("status", &["--json"]).stdout).unwrap();
        all[0]["guest"]["forced_at_ms"].is_u64()
    });
    for server in &servers {
        await_logged(server, FORCED);
        let log = server.stderr();
        let before = log.split(FORCED).next().unwrap();
        // On a busy machine, the other guest may still be loading in the third turn.
        let skipped = before.lines().filter(|it| it.contains(SKIPPED) && !it.contains(LAST_COPY));
        let announced = Vec::from_iter(skipped.map(|line| line.split_once("; at ").unwrap().1));
        assert_eq!(announced, [announced[0]; 2], "{log}");
    }
    assert_kept(&folder, "before");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn u18_two_silent_guests_are_replaced() {
    let _permit = Permit::wait();
    let folder = service().init();
    let servers = [0, 1].map(|id| start(&folder, id, PERIOD));
    await_verdict(&folder, "this cluster orders requests");
    put(&folder, "before");
    let intruders = [0, 1].map(|id| silence(&folder, id, &servers[usize::from(id)]));
    // Until then, their last records could allow an ordinary turn.
    for server in &servers {
        let skipped = || server.stderr().matches(SKIPPED).count();
        let before = skipped();
        await_turns("a turn is skipped", || skipped() > before);
    }
    let _correct = start(&folder, 2, PERIOD);
    await_turns("both intruders are gone", || !intruders.into_iter().any(runs));
    await_turns("a turn was forced", || servers.iter().any(|it| it.stderr().contains(FORCED)));
    assert_kept(&folder, "before");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn u18_a_silent_guest_that_ruins_its_disk_beside_a_dead_machine_is_replaced() {
    let _permit = Permit::wait();
    let folder = service().init();
    let [victim, correct] = [0, 1].map(|id| start(&folder, id, "off"));
    await_verdict(&folder, "this cluster orders requests");
    put(&folder, "before");
    wrap_rings(&folder);
    stop(correct);
    let _correct = start(&folder, 1, PERIOD);
    let victim = restart_with_turns(&folder, victim, PERIOD);
    let intruder = silence(&folder, 0, &victim);
    damage_disk(&folder, 0);
    await_logged(&victim, FORCED);
    await_turns("the intruder is gone", || !runs(intruder));
    assert_kept(&folder, "before");
}

/// With a capacity, guests serve snapshots from their disks (U14). So only a new checkpoint helps.
#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn u18_a_forced_turn_loses_nothing_when_both_remaining_disks_are_damaged() {
    let _permit = Permit::wait();
    let folder = service().init();
    let [first, _second] = [0, 1].map(|id| start(&folder, id, "off"));
    await_verdict(&folder, "this cluster orders requests");
    put(&folder, "before");
    wrap_rings(&folder);
    // The checkpoint has one period.
    let first = restart_with_turns(&folder, first, "18s");
    put(&folder, "after");
    damage_disk(&folder, 0);
    damage_disk(&folder, 1);
    await_logged(&first, "storing the state anew");
    await_turns(FORCED, || {
        // The other guest has no schedule, so it beats too rarely for these turns.
        folder.command("put", &["meanwhile", "kept"]);
        first.stderr().contains(FORCED)
    });
    await_status(&folder, 0, |it| counter(it, "snapshot_bytes_loaded") > 0);
    for key in ["before", "after", "meanwhile"] {
        assert_kept(&folder, key);
    }
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn u18_the_last_copy_stays_and_survives_a_damaged_disk_when_only_an_intruder_writes() {
    let _permit = Permit::wait();
    let folder =
        Builder::new(DIFATO).set("max_payload_bytes", 16 << 10).set("ring_bytes", 2 << 20).init();
    let [correct, victim] = [0, 1].map(|id| start(&folder, id, "off"));
    await_verdict(&folder, "this cluster orders requests");
    let last = wrap_rings(&folder);
    silence(&folder, 1, &victim);
    let mut correct = restart_with_turns(&folder, correct, PERIOD);
    damage_disk(&folder, 0);
    await_logged(&correct, LAST_COPY);
    await_turns("the status alerts", || {
        folder.command("status", &[]).stdout.contains("could not force the last turn")
    });
    await_line(&mut correct, "mended damaged files");
    assert!(!correct.stderr().contains("is replaced"), "{}", correct.stderr());

    // The intruder writes records, but serves no snapshot.
    let mut intruder = FakeGuest::take(&folder, 1);
    await_turns(FORCED, || {
        let _ = intruder.registers.drop_notice();
        intruder.write(intruder.registers.copied(ServerId(1)).next(), &accept(0));
        correct.stderr().contains(FORCED)
    });
    await_status(&folder, 0, |it| {
        let is_new = it.counters.contains(&("replaced_for".to_owned(), Cause::Forced as u64));
        is_new && it.delivered.0 == last
    });
}

/// Only guest 0 has turns, and a disk that is full.
fn first_has_full_disk(dir: &Path, id: u16) -> Command {
    if id != 0 {
        return rejuvenated_hardly_ever(dir, id);
    }
    let script = r#"mkdir -p "$0" && mount -t tmpfs -o size=4k none "$0" &&
        echo >"$0/filling" && exec "$@""#;
    let guard = rejuvenated(dir, id);
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script]);
    command.arg(Paths::new(dir).snapshots(ServerId(id)));
    command.arg(guard.get_program()).args(guard.get_args());
    command
}

#[test]
#[ignore = "needs namespaces: .ci/run privileged"]
fn u18_a_forced_turn_loses_nothing_when_the_disk_is_full() {
    let mut cluster = service().guest(first_has_full_disk).start();
    put(&cluster.folder, "before");
    wrap_rings(&cluster.folder);
    cluster.kill(Role::Guest, 2);
    cluster.kill(Role::Host, 2);
    await_turns(FORCED, || {
        cluster.folder.command("put", &["meanwhile", "kept"]);
        count(&cluster, 0, FORCED) > 0
    });
    assert_kept(&cluster.folder, "before");
    assert_kept(&cluster.folder, "meanwhile");
    let said = await_status(&cluster.folder, 0, |it| counter(it, "snapshot_store_failures") > 0);
    assert_eq!(counter(&said, "snapshots_stored"), 0);
}
