//! Hosts with slow disks send proposals ahead of their sync (Y1 to Y9).

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use coordination_client::{Coordination, key};
use shared_registers::ids::ServerId;
use shared_registers::layout::{read, stream_word};
use testing::processes::clients::{Caller, runtime};
use testing::processes::{Builder, Cluster, Program, Role, path, until};

use super::{BACKGROUND, GUEST, HANG_MS, HOST, compile_delays, delay, process};
use crate::liars::run_guest;
use crate::recovery::word;
use crate::{DIFATO, difato, faulty_guest};

const SYNC_MS: u32 = 3;
const ATTEMPT: Duration = Duration::from_secs(1);

fn host_with_own_disk(dir: &Path, id: u16) -> Command {
    let mut command = process(HOST, dir, id);
    command.env("SLOW_DISK", dir.with_file_name(format!("{id}-")));
    command
}

/// Guest 0 writes a decoy for each proposal, and then holds the proposal for 250 ms.
fn first_guest_writes_decoys(dir: &Path, id: u16) -> Command {
    if id == 0 { run_guest(&faulty_guest(), "decoy:250", dir, id) } else { process(GUEST, dir, id) }
}

fn delay_host(cluster: &Cluster, id: u16, ms: u32) {
    delay(cluster, &id.to_string(), BACKGROUND, ms);
}

fn start(builder: Builder) -> Cluster {
    start_with(builder, |dir, id| process(GUEST, dir, id))
}

fn start_with(builder: Builder, guest: Program) -> Cluster {
    let folder = builder.set("durability", "\"disk\"").init();
    compile_delays(&folder);
    let cluster = Cluster::idle(folder, host_with_own_disk, guest);
    cluster.ids().for_each(|id| delay_host(&cluster, id, SYNC_MS));
    cluster.serving()
}

fn read_file(cluster: &Cluster, id: u16) -> File {
    let file = cluster.folder.paths().read_file(ServerId(id));
    File::options().read(true).write(true).open(file).unwrap()
}

/// Writes new keys until both backups have echoed one.
fn write_until_echoed(cluster: &Cluster, answered: &mut Vec<String>) {
    until("the backups echo", || {
        let before = cluster.total("votes_echoed");
        let key = format!("answered/{}", answered.len());
        cluster.folder.command("put", &[&key, "yes"]).done();
        answered.push(key);
        cluster.total("votes_echoed") >= before + 2
    });
}

/// Lets the sequencer's next sync hang. If that is a proposal's, and both backups have synced their
/// ECHO, all processes are killed.
fn kill_during_a_sync(cluster: &mut Cluster, sequencer: u16) -> bool {
    let backups = [1, 2].map(|step| (sequencer + step) % 3);
    let counts = |id| ["votes_echoed", "host_records_accept"].map(|it| cluster.counter(id, it));
    let before = backups.map(counts);
    delay_host(cluster, sequencer, HANG_MS);
    let put = difato(["put", "open", "yes", "--dir", path(&cluster.folder.dir)]).spawn();
    let has_synced = |(id, before): (&u16, [u64; 2])| {
        counts(*id).iter().zip(before).all(|(now, before)| *now > before)
            && word(&read_file(cluster, *id), read::SYNCING[0]).is_multiple_of(2)
    };
    let have_echoed = || backups.iter().zip(before).all(has_synced);
    let began = Instant::now();
    until("the backups echo, or another sync hangs", || have_echoed() || began.elapsed() > ATTEMPT);
    let is_echoed = have_echoed()
        && word(&read_file(cluster, sequencer), after_synced(cluster, sequencer)) != 0;
    put.kill_with_children();
    if is_echoed {
        cluster.kill_all();
    }
    delay_host(cluster, sequencer, SYNC_MS);
    is_echoed
}

/// The first word after the synced records of a host's own stream.
fn after_synced(cluster: &Cluster, id: u16) -> usize {
    let ring = cluster.folder.description().geometry(ServerId(id)).stream_ring(ServerId(id));
    let end = word(&read_file(cluster, id), stream_word(ServerId(id), read::COPIED_AT));
    ring.base + (end % ring.bytes / 8) as usize
}

fn boot(cluster: &mut Cluster, id: u16) {
    read_file(cluster, id).write_all_at(&[0x55; 8], 8 * read::BOOT as u64).unwrap();
    cluster.start(Role::Host, id);
    cluster.start(Role::Guest, id);
}

#[test]
fn after_the_sequencer_has_lost_an_echoed_proposal_any_two_machines_serve() {
    let mut cluster = start(Builder::new(DIFATO).application("coordination").encrypted());
    let mut answered = Vec::new();
    for step in 0..3 {
        let mut sequencer = 0;
        until("the power fails between sending and syncing", || {
            write_until_echoed(&cluster, &mut answered);
            sequencer = cluster.sequencer();
            kill_during_a_sync(&mut cluster, sequencer)
        });
        let unsynced = 8 * after_synced(&cluster, sequencer) as u64;
        read_file(&cluster, sequencer).write_all_at(&[0; 4096], unsynced).unwrap();
        let absent = (sequencer + step) % 3;
        (0..3).filter(|id| *id != absent).for_each(|id| boot(&mut cluster, id));
        until("two servers serve", || cluster.folder.command("put", &["a", "b"]).code == Some(0));
        let count = cluster.folder.command("get", &["--prefix", "answered/", "--count"]).done();
        assert_eq!(count.trim(), answered.len().to_string());
        boot(&mut cluster, absent);
        until("all servers are healthy", || {
            let said = cluster.folder.command("status", &[]);
            said.code == Some(0) && !said.stdout.contains("not all of its servers")
        });
    }
    assert_eq!(cluster.total("host_dropped_change") + cluster.total("host_files_mended"), 0);
    let backup = cluster.folder.beside().join("echoes.backup");
    cluster.folder.command("backup", &[path(&backup)]).done();
    difato(["backup", "--check", path(&backup)]).run().done();
}

#[test]
fn each_host_syncs_once_for_a_write_and_its_read() {
    const PAIRS: u64 = 100;
    let cluster = start(Builder::new(DIFATO).application("coordination").encrypted());
    write_until_echoed(&cluster, &mut Vec::new());
    let counts = [0, 1, 2].map(|id| cluster.folder.beside().join(format!("{id}-count")));
    // A busy machine adds pauses, in which hosts sync for other reasons.
    until("a run has hardly more syncs than writes", || {
        runtime().block_on(async {
            let service = Coordination::connect(&cluster.folder.dir, None).unwrap();
            let space = service.space_unchecked("default");
            counts.iter().for_each(|file| fs::write(file, "").unwrap());
            for _ in 0..PAIRS {
                space.put(key!["key"], "value").await.unwrap();
                assert!(space.get(key!["key"]).await.unwrap().is_some());
            }
        });
        counts.iter().all(|file| file.metadata().unwrap().len() < PAIRS * 3 / 2)
    });
}

/// The sequencer holds each write for 250 ms, and first writes a PROPOSE for its term plus 32,768.
/// The backups echo that proposal, because its offer has the word of the real one.
#[test]
fn a_slow_sequencer_is_replaced_although_backups_echo_its_decoys() {
    // No stall of the machine may end the term, so that only P7 can.
    let patient = ["change_ms", "change_cap_ms", "host_down_ms"].into_iter();
    let builder = patient.fold(Builder::new(DIFATO), |builder, name| builder.set(name, 60_000));
    let builder = builder.application("coordination").encrypted();
    let cluster = start_with(builder, first_guest_writes_decoys);
    // The first round must begin with a decoy, because a true one would expose the delay for some
    // seconds. So the host must send ahead at once, before it has measured enough syncs itself.
    cluster.ids().for_each(|id| cluster.await_counter(id, "host_marks_votes", 1));
    let usual_sync_us = 1_000 * u64::from(SYNC_MS);
    let at = 8 * read::USUAL_SYNC as u64;
    read_file(&cluster, 0).write_all_at(&usual_sync_us.to_le_bytes(), at).unwrap();

    let runtime = runtime();
    let _entered = runtime.enter();
    let service = Coordination::connect(&cluster.folder.dir, None).unwrap();
    let space = service.space_unchecked("default");
    let write = || {
        runtime.block_on(async {
            for _ in 0..4 {
                space.put(key!["key"], "value").await.unwrap();
            }
        });
    };
    until("a backup leaves the term as slow", || {
        write();
        cluster.total("changes_as_slow") > 0
    });
    until("another is the sequencer", || {
        write();
        cluster.sequencer() != 0
    });
}

#[test]
fn a_cluster_with_another_application_keeps_its_format() {
    let cluster = start(Builder::new(DIFATO));
    let caller = Caller::new(&cluster.folder, 0);
    (0..50).for_each(|_| drop(caller.invoke("write")));
    assert_eq!(cluster.total("host_marks_votes") + cluster.total("votes_echoed"), 0);
}
