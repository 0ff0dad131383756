//! Tests that logs, `difato status` and the metrics name a disk that is slow or does not respond,
//! and that a cluster with slow disks serves. `slow_disks.c` delays the servers' syncs.

mod ahead;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use coordination_client::{Coordination, Range, key};
use guard::limits::SILENCE;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testing::processes::clients::{Caller, Traffic, runtime};
use testing::processes::{Builder, Cluster, Folder, Role, counter, path, poll, until, until_ok};

use crate::DIFATO;
use crate::health::{await_log, await_verdict};
use crate::monitoring::Web;
use crate::server_run::{await_line, await_status, child, command};

const HOST: &str = "host-agent";
const GUEST: &str = "guest-replica";
/// The call with which a host syncs its records.
const BACKGROUND: &str = "msync";
/// The call with which a host syncs its whole file, and a guest syncs a snapshot.
const INLINE: &str = "fdatasync";
const SLOW_MS: u32 = 1_500;
/// For what takes many slow syncs in a row.
const SLOW_PATIENCE: Duration = Duration::from_secs(180);
/// Longer than any test.
const HANG_MS: u32 = 600_000;

fn process(role: &str, dir: &Path, id: u16) -> Command {
    let mut command = Command::new(DIFATO);
    command.args([role, "--dir", path(dir), "--id", &id.to_string()]);
    command.args(["--supervised-by", &std::process::id().to_string()]);
    command.env("LD_PRELOAD", dir.with_file_name("slow.so"));
    command.env("SLOW_DISK", dir.with_file_name(format!("{role}-")));
    command
}

fn compile_delays(folder: &Folder) {
    compile_delays_in(folder.beside());
}

/// Builds `slow.so` in this folder.
pub(crate) fn compile_delays_in(folder: &Path) {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/slow_disks.c");
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", source, "-o"]).arg(folder.join("slow.so"));
    assert!(compile.status().unwrap().success());
}

fn start(builder: Builder) -> Cluster {
    let folder = builder.init();
    compile_delays(&folder);
    Cluster::idle(folder, |dir, id| process(HOST, dir, id), |dir, id| process(GUEST, dir, id))
        .serving()
}

/// Delays one call of one role, on all servers.
fn delay(cluster: &Cluster, role: &str, call: &str, ms: u32) {
    let [new, file] =
        ["new", call].map(|name| cluster.folder.beside().join(format!("{role}-{name}")));
    fs::write(&new, ms.to_string()).unwrap();
    fs::rename(new, file).unwrap();
}

/// The lines in which the guests log such a vote. Each ends with the term.
fn votes_against_sequencers(cluster: &Cluster) -> Vec<String> {
    let logs: String =
        cluster.ids().map(|id| cluster.folder.log(&format!("{GUEST}-{id}"))).collect();
    let votes = logs.lines().filter(|line| line.contains("voting to replace sequencer"));
    votes.map(str::to_owned).collect()
}

#[test]
fn slow_syncs_and_syncs_that_hang_name_the_disk() {
    let cluster = start(Builder::new(DIFATO).set("durability", "\"disk\""));
    let (folder, exporter) = (&cluster.folder, Web::start(&cluster.folder, "exporter"));
    let delay_all = |ms| [BACKGROUND, INLINE].map(|call| delay(&cluster, HOST, call, ms));
    let _traffic = Traffic::start(&cluster, 0, 1);
    delay_all(SLOW_MS);
    for id in cluster.ids() {
        let file = folder.paths().dir().join(format!("registers/{id}/read"));
        let line = format!("the disk is slow: a sync of {} took ", file.display());
        await_log(folder, &format!("{HOST}-{id}"), &line);
        exporter.await_metric(&format!("difato_host_sync_seconds{{server=\"{id}\"}}"), |s| s > 1.0);
    }
    let slow = "the disks of servers 0, 1, 2 are slow";
    let said = await_verdict(folder, slow);
    assert!(said.stdout.contains("are slow: a sync of the host has taken "), "{said}");
    Web::start(folder, "dashboard").await_answer("/state.json", 200, slow);

    delay_all(HANG_MS);
    // A host that waits for its sync gives no tickets, so this status is unverified.
    until("server 0 says that a sync hangs", || {
        cluster.query_status()[0].as_ref().is_ok_and(|it| counter(it, "host_sync_hangs") == 1)
    });
    let said = await_verdict(folder, "cannot order requests");
    let names = ["the disk of server 0", "the disks of servers 0, "];
    assert!(said.code == Some(1) && names.iter().any(|it| said.stdout.contains(it)), "{said}");
    delay_all(0);
    await_verdict(folder, "this cluster orders requests");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn p9_with_slow_syncs_on_all_servers_writes_succeed_a_lock_holds_and_the_terms_settle() {
    let cluster = start(Builder::new(DIFATO).application("coordination").encrypted());
    let folder = &cluster.folder;
    let lock = ["lock", "--dir", path(&folder.dir), "--ttl=20s", "job", "--", "sh", "-c"];
    let (mut holder, input) = crate::difato(lock).args(["echo held; cat"]).spawn_fed();
    until("the lock is held", || holder.stdout().contains("held"));
    for call in [BACKGROUND, INLINE] {
        delay(&cluster, HOST, call, SLOW_MS);
    }
    let put = || folder.command("put", &["key", "value"]).done();
    put();
    let early_votes = votes_against_sequencers(&cluster);
    // Each takes several syncs, so together they outlast the lease.
    for _ in 0..2 {
        put();
    }
    // One server may have left its term alone when the disks became slow. By U1, the others
    // follow it half a minute later. No other vote may come.
    for vote in votes_against_sequencers(&cluster) {
        let term = vote.rsplit(' ').next().unwrap();
        let follows = vote.contains("some server has left its term")
            && early_votes.iter().any(|early| early.ends_with(term));
        assert!(follows || early_votes.contains(&vote), "{vote}");
    }
    assert!(!holder.has_ended(), "{}", holder.stderr());
    await_verdict(folder, "this cluster orders requests");
    for call in [BACKGROUND, INLINE] {
        delay(&cluster, HOST, call, 0);
    }
    drop(input);
    holder.wait().done();
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn with_slow_syncs_watches_get_their_events_and_no_command_reports_an_outage() {
    std::thread::scope(|scope| {
        for ms in [700, SLOW_MS] {
            scope.spawn(move || watch_with_syncs_of(ms));
        }
    });
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn m6_a_front_end_keeps_a_lease_beside_many_writes_when_the_syncs_become_slow() {
    let cluster = start(Builder::new(DIFATO).application("coordination").encrypted());
    crate::etcd::assert_keeps_a_lease(cluster.folder.dir.clone(), || {
        for call in [BACKGROUND, INLINE] {
            delay(&cluster, HOST, call, SLOW_MS);
        }
    });
}

#[test]
fn r10_a_write_takes_one_sync_on_each_server() {
    const WRITES: u64 = 20;
    let cluster = start(Builder::new(DIFATO).application("coordination").encrypted());
    delay(&cluster, HOST, BACKGROUND, 5);
    let count = cluster.folder.beside().join(format!("{HOST}-count"));
    let runtime = runtime();
    let _entered = runtime.enter();
    let space =
        Coordination::connect(&cluster.folder.dir, Some(0)).unwrap().space_unchecked("etcd");
    // A pause of the machine adds syncs, so one series without any is enough.
    until_ok("a series of writes needs no further syncs", || {
        fs::write(&count, "").unwrap();
        for _ in 0..WRITES {
            runtime.block_on(space.put(key!["key"], "value").into_future()).unwrap();
        }
        let syncs = fs::metadata(&count).unwrap().len();
        assert!(syncs >= 2 * WRITES, "{syncs} syncs are too few to be safe");
        if syncs <= 3 * WRITES + WRITES / 4 { Ok(()) } else { Err(format!("{syncs} syncs")) }
    });
}

fn watch_with_syncs_of(ms: u32) {
    let cluster = start(Builder::new(DIFATO).application("coordination").encrypted());
    let folder = &cluster.folder;
    let watcher = crate::difato(["watch", "--dir", path(&folder.dir), "key"]).spawn();
    until("the command watches", || watcher.stderr().contains("watching"));
    for call in [BACKGROUND, INLINE] {
        delay(&cluster, HOST, call, ms);
    }
    let dir = &folder.dir;
    std::thread::scope(|scope| {
        scope.spawn(|| crate::etcd::assert_watches(dir.clone()));
        let library = scope.spawn(|| {
            runtime().block_on(async { tokio::time::timeout(SLOW_PATIENCE, watch_puts(dir)).await })
        });
        while !library.is_finished() {
            let said = folder.command("status", &[]);
            let is_stalled =
                ["is stalled", "are stalled"].iter().any(|it| said.stdout.contains(it));
            assert!(said.code == Some(0) && !is_stalled, "{said}");
        }
        library.join().unwrap().unwrap().unwrap();
    });
    until("the command has both events", || watcher.stdout().lines().count() == 2);
    assert_eq!(watcher.stderr().lines().count(), 1, "{}", watcher.stderr());
}

async fn watch_puts(dir: &Path) -> anyhow::Result<()> {
    let space = Coordination::connect(dir, None)?.space_unchecked("default");
    let mut watch = space.watch(Range::ALL).changes_only().await?;
    for value in ["first", "second"] {
        let (_, event) =
            tokio::try_join!(space.put(key!["key"], value).into_future(), watch.next())?;
        assert_eq!(&event.new.unwrap().value[..], value.as_bytes());
    }
    Ok(())
}

#[test]
fn a_sync_that_stops_the_host_agent_is_named_by_its_guest() {
    let mut cluster = start(Builder::new(DIFATO));
    cluster.kill(Role::Host, 2);
    cluster.kill(Role::Guest, 2);
    delay(&cluster, HOST, INLINE, HANG_MS);
    // A host syncs a retirement before it goes on.
    cluster.folder.command("retire", &["--id", "2", "--yes"]).done();
    let line = "the disk is slow: a sync of host agent 0 has not ended after";
    await_log(&cluster.folder, "guest-replica-0", line);
    await_verdict(&cluster.folder, "the disks of servers 0, 1 are slow");
    delay(&cluster, HOST, INLINE, 0);
    await_log(&cluster.folder, "host-agent-0", "registers/0/read took ");
}

#[test]
fn a_snapshot_that_waits_for_the_disk_is_named() {
    let small = Builder::new(DIFATO).set("max_payload_bytes", 8 << 10).set("ring_bytes", 2 << 20);
    let cluster = start(small);
    delay(&cluster, GUEST, INLINE, HANG_MS);
    // Enough for one checkpoint.
    Caller::new(&cluster.folder, 0).invoke_many((0..80).map(|_| vec![0; 8_000]));
    let line = format!("the disk is slow: a write to {}/snapshots/1", cluster.folder.dir.display());
    await_log(&cluster.folder, "guest-replica-1", &line);
    let said = await_verdict(&cluster.folder, "the disks of servers 0, 1, 2 do not respond");
    assert!(
        said.code == Some(0) && said.stdout.contains("the guest's snapshots has taken"),
        "{said}"
    );
    let exporter = Web::start(&cluster.folder, "exporter");
    exporter.await_metric("difato_guest_snapshot_write_seconds{server=\"1\"}", |s| s >= 5.0);
    delay(&cluster, GUEST, INLINE, 0);
    cluster.await_counter(1, "snapshots_stored", 1);
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn u6_a_host_agent_that_waits_for_its_disk_stays_but_one_that_is_stopped_there_does_not() {
    let folder = Builder::new(DIFATO).f(0).application("coordination").init();
    compile_delays(&folder);
    let run = command(&folder, 0, &[]).env("LD_PRELOAD", folder.beside().join("slow.so"));
    let mut server = run.env("SLOW_DISK", folder.beside().join("slow-")).spawn();
    await_line(&mut server, "is ready");
    let delay_all = |ms: u32| {
        let file = |call| folder.beside().join(format!("slow-{call}"));
        [BACKGROUND, INLINE].map(|call| fs::write(file(call), ms.to_string()).unwrap())
    };
    let host = child(&server, HOST);
    delay_all(HANG_MS);
    await_line(&mut server, "a sync of host agent 0");
    let began = Instant::now();
    poll("the guard's usual patience is over", 4 * SILENCE, SILENCE / 100, || {
        let log = server.stderr();
        assert!(!log.contains("restarting it") && !log.contains("a clean one"), "{log}");
        (began.elapsed() > SILENCE * 7 / 6).then_some(())
    });
    assert_eq!(child(&server, HOST), host);

    kill(Pid::from_raw(host), Signal::SIGSTOP).unwrap();
    await_line(&mut server, "host agent 0 hangs; restarting it");
    delay_all(0);
    await_status(&folder, 0, |said| said.counters.contains(&("host_agent_hangs".to_owned(), 1)));
    folder.command("put", &["--client", "1", "it", "serves"]).done();
}
