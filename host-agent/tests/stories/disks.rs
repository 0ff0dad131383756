//! Tests full disks, broken disks, and files truncated while in use. The agent reports what it can
//! detect at startup, and exits with a message on a later failure.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use shared_registers::host_side::{HostRegisters, ReopenError};
use shared_registers::ids::ServerId;
use shared_registers::layout::{HEADER_BYTES, SYNC_FAILED, read};
use testing::bodies::accept;
use testing::hosts::{Hosts, Shape};
use testing::processes::command::{CommandLine, Running};
use testing::processes::{Folder, PATIENCE, path, poll};

use crate::processes::{AGENT, Guest, folder, host, refusal, stops};

/// Starts the other two hosts, without which host 0 would admit nothing (R13).
fn peers(folder: &Folder) -> [Running; 2] {
    [1, 2].map(|id| host(folder, id).spawn())
}

/// The files take as much of their disk as they can ever need.
fn assert_room(folder: &Folder) {
    let id = ServerId(0);
    let geometry = folder.description().geometry(id);
    let files = [
        (folder.paths().read_file(id), geometry.read_bytes()),
        (folder.paths().write_file(id), geometry.write_bytes()),
    ];
    for (path, bytes) in files {
        let file = fs::metadata(&path).unwrap();
        assert!(file.blocks() * 512 >= bytes, "{} has holes", path.display());
    }
}

#[test]
fn register_files_have_all_their_room_before_the_first_record() {
    let folder = folder();
    let peers = peers(&folder);
    let agent = host(&folder, 0).spawn();
    let mut guest = Guest::attach(&folder, 0);
    assert_room(&folder);
    guest.write(&accept(1));
    guest.await_records(0, 1);
    drop((agent, peers));
    // What is made zero at a start with durability `disk`, or to recover, keeps its room.
    folder.set("durability", "\"disk\"");
    for _ in 0..2 {
        let _agent = host(&folder, 0).spawn();
        drop(Guest::attach(&folder, 0));
        assert_room(&folder);
    }
    let file = OpenOptions::new().write(true).open(folder.paths().read_file(ServerId(0))).unwrap();
    file.set_len(100_000).unwrap();
    let agent = host(&folder, 0).spawn();
    drop(Guest::attach(&folder, 0));
    assert!(agent.stderr().contains("host agent 0 is recovering"), "{}", agent.stderr());
    assert_room(&folder);
}

#[test]
#[ignore = "needs namespaces: .ci/run privileged"]
fn a_disk_without_room_is_one_sentence_at_the_start() {
    let folder = folder();
    // A small disk of the agent's own.
    let script = "mount -t tmpfs -o size=6m none \"$0\" && touch \"$0/fresh\" && exec \"$@\"";
    let registers = folder.paths().registers(ServerId(0));
    let unshare = ["--map-root-user", "--mount", "sh", "-c", script, path(&registers), AGENT];
    let agent =
        CommandLine::new("unshare", unshare).args(["--dir", path(&folder.dir), "--id", "0"]);
    let said = refusal(agent.run());
    assert!(said.starts_with("cannot use "), "{said}");
    let expected = "MiB on the disk (No space left on device (os error 28)); fix the cause and \
                    start again";
    assert!(said.contains("cannot reserve") && said.ends_with(expected), "{said}");
}

#[test]
fn a_file_that_is_cut_short_under_its_host_ends_it_with_a_sentence() {
    let folder = folder();
    let agent = host(&folder, 0).spawn();
    drop(Guest::attach(&folder, 0));
    let file = OpenOptions::new().write(true).open(folder.paths().read_file(ServerId(0))).unwrap();
    file.set_len(0).unwrap();
    let said = agent.wait();
    let last = said.stderr.lines().last().unwrap();
    assert!(last.starts_with("cannot access a mapped register file (SIGBUS)"), "{said}");
    assert_eq!(said.code, Some(1));
}

/// A longer file would show zeros in place of the lost records.
#[test]
fn a_record_does_not_lengthen_a_file_that_was_cut_short() {
    let folder = folder();
    folder.set("durability", "\"disk\"");
    let _peers = peers(&folder);
    let agent = host(&folder, 0).spawn();
    let mut guest = Guest::attach(&folder, 0);
    guest.write(&accept(1));
    guest.await_records(0, 1);
    let file = OpenOptions::new().write(true).open(folder.paths().read_file(ServerId(0))).unwrap();
    // The header stays. The record must lie beyond its page, which may have 64 KiB.
    for upto in 2..=600 {
        guest.write(&accept(upto));
    }
    guest.await_records(0, 600);
    file.set_len(HEADER_BYTES).unwrap();
    guest.write(&accept(601));
    let said = agent.wait();
    assert!(said.stderr.contains("cannot access a mapped register file (SIGBUS)"), "{said}");
    assert_eq!(file.metadata().unwrap().len(), HEADER_BYTES);
}

/// Whoever starts it again at once, as systemd does, must not have it trust its memory.
#[test]
fn a_host_whose_sync_failed_does_not_go_on_with_what_memory_shows() {
    let folder = folder();
    folder.set("durability", "\"disk\"");
    let agent = host(&folder, 0).spawn();
    drop(Guest::attach(&folder, 0));
    stops(agent);
    let file = OpenOptions::new().write(true).open(folder.paths().read_file(ServerId(0))).unwrap();
    file.write_all_at(&SYNC_FAILED.to_le_bytes(), 8 * read::RECOVERING as u64).unwrap();
    let said = refusal(host(&folder, 0).run());
    assert!(said.contains("its disk failed while it was in use"), "{said}");
    assert!(said.contains("remove the folder that the file is in"), "{said}");
}

/// Its owner is QEMU's user too, who may do this in a guest that was broken into.
#[test]
fn a_write_file_of_another_size_is_given_its_own_again() {
    let folder = folder();
    let peers = peers(&folder);
    let agent = host(&folder, 0).spawn();
    let mut guest = Guest::attach(&folder, 0);
    guest.write(&accept(1));
    guest.await_records(0, 1);
    stops(agent);
    drop(guest);
    let path = folder.paths().write_file(ServerId(0));
    let bytes = fs::metadata(&path).unwrap().len();
    for (records, other) in (1..).zip([0, 4096, 100_000, 2 * bytes]) {
        OpenOptions::new().write(true).open(&path).unwrap().set_len(other).unwrap();
        let agent = host(&folder, 0).spawn();
        let mut guest = Guest::attach(&folder, 0);
        guest.await_records(0, records);
        guest.written = records as u64;
        guest.write(&accept(records as u64 + 1));
        guest.await_records(0, records + 1);
        assert_room(&folder);
        assert_eq!(fs::metadata(&path).unwrap().len(), bytes);
        stops(agent);
    }
    drop(peers);
    // A host that finds the read file to be another's does not touch this one either.
    fs::copy(
        folder.paths().read_file(ServerId(0)),
        folder.paths().registers(ServerId(1)).join("read"),
    )
    .unwrap();
    let other = folder.paths().write_file(ServerId(1));
    fs::write(&other, "short").unwrap();
    let said = refusal(host(&folder, 1).run());
    assert!(said.contains("belongs to another server, cluster or configuration"), "{said}");
    assert_eq!(fs::metadata(&other).unwrap().len(), 5);
}

/// A guest keeps its descriptor while its host agent starts.
#[test]
fn a_write_file_that_grows_during_the_start_does_not_stop_the_agent() {
    let folder = folder();
    let bytes = folder.description().geometry(ServerId(0)).write_file_bytes();
    let file = fs::File::create(folder.paths().write_file(ServerId(0))).unwrap();
    for _ in 0..20 {
        let mut agent = host(&folder, 0).spawn();
        poll("the agent starts or ends", PATIENCE, Duration::ZERO, || {
            (0..100).for_each(|_| file.write_all_at(b"x", 2 * bytes).unwrap());
            (agent.has_ended() || agent.stderr().contains("started")).then_some(())
        });
        assert!(!agent.has_ended(), "{}", agent.stderr());
        stops(agent);
    }
}

/// R6: what was not synced reached nobody, and is not gone on with after a start on the same boot,
/// whose memory may have what the disk has not.
#[test]
fn a_disk_that_fails_ends_a_durable_host_and_the_others_tell_it_where_it_was() {
    let mut world = Hosts::apart(Shape { durable: true, ..Shape::small(3) });
    world.connect_all();
    world.write(0, &accept(1));
    world.settle();
    world.files(0).0.break_disk(true);
    world.write(0, &accept(2));
    let sent = catch_unwind(AssertUnwindSafe(|| world.send(0, 1)));
    let said = *sent.unwrap_err().downcast::<String>().unwrap();
    assert!(said.contains("cannot be synced to its disk (no such sector)"), "{said}");
    assert!(said.contains("Repair the disk, remove the folder"), "{said}");
    world.crash(0);
    assert_eq!((world.copied(1, 0), world.exposed(1)[0]), (1, 1));
    let (read, write) = world.files(0);
    read.break_disk(false);
    let again = HostRegisters::reopen(world.shape.geometry(0), read, write, None);
    assert_eq!(again.err(), Some(ReopenError::Recovering));
    // As it is told to: with nothing.
    world.lose(0);
    world.join(0);
    world.exchanges(4);
    assert_eq!((world.waits(0), world.copied(0, 0)), (None, 1));
}
