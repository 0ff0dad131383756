//! Tests what recovery finds in a read file of which only some pages reached the disk (R6, R9).

use std::sync::atomic::Ordering;

use shared_registers::host_side::HostRegisters;
use shared_registers::ids::{Micros, Seq};
use shared_registers::layout::{HEADER_BYTES, read, write};
use shared_registers::record::{Record, Stamp};
use shared_registers::words::{WordsMut, padded};
use testing::hosts::{Shape, id};
use testing::memory::Memory;

/// Host 0 of three with durability `disk`, whose guest has opted in to background syncs.
struct Machine {
    host: HostRegisters<Memory, Memory>,
    files: (Memory, Memory),
}

fn record(writer: usize, seen: [u64; 3], body: &[u8]) -> Vec<u8> {
    let seq = Seq(seen[writer] + 1);
    let seen = Box::from(seen);
    let stamp =
        Stamp { writer: id(writer), seq, time: Micros(0), elapsed: 0, incarnation: 0, seen };
    let mut bytes = Vec::new();
    Record::encode(&stamp, body, &mut bytes);
    bytes
}

impl Machine {
    fn new() -> Machine {
        let shape = Shape::small(3);
        let (read, write) = shape.files(0);
        let host = HostRegisters::create(shape.geometry(0), read.clone(), write.clone());
        let mut host = host.unwrap().durable(true);
        write.store(write::HEEDS, host.header(read::SAYS_SYNCED), Ordering::Relaxed);
        assert!(host.poll_opt_in());
        Machine { host, files: (read, write) }
    }

    fn append(&mut self, bytes: &[u8]) {
        self.host.append(&Record::decode(bytes, 3).unwrap(), bytes).unwrap();
        self.host.expose();
    }

    /// Runs a background sync. Returns the byte at which it began.
    fn sync(&mut self) -> u64 {
        let sync = self.host.begin_sync();
        self.files.0.sync_from(sync.from).unwrap();
        self.host.end_sync(&sync);
        sync.from
    }

    /// Cuts the power and starts as the host agent does. Returns the length of each stream.
    fn after_power_failure(self, mut header_written: bool) -> Vec<u64> {
        let geometry = *self.host.geometry();
        let (read, write) = self.files;
        read.power_failure(|| std::mem::take(&mut header_written));
        drop(HostRegisters::reopen(geometry, read.clone(), write.clone(), None));
        HostRegisters::recover(geometry, read, write, None).unwrap().exposed_all().into()
    }
}

#[test]
fn synced_records_are_found_although_the_header_does_not_count_them() {
    let mut machine = Machine::new();
    machine.append(&record(1, [0, 0, 0], b"synced"));
    machine.append(&record(2, [0, 1, 0], b"synced"));
    assert_eq!(machine.sync(), HEADER_BYTES);
    machine.append(&record(1, [0, 1, 1], b"not synced"));
    assert_eq!(machine.after_power_failure(false), [0, 1, 1]);
}

#[test]
fn an_old_header_is_noticed_without_a_reboot() {
    let mut machine = Machine::new();
    machine.append(&record(1, [0, 0, 0], b"synced"));
    machine.sync();
    let geometry = *machine.host.geometry();
    let (read, write) = machine.files;
    let reopen = || HostRegisters::reopen(geometry, read.clone(), write.clone(), None).unwrap();
    assert!(!reopen().has_uncounted(id(1)), "a killed host finds the header in memory");
    read.power_failure(|| false);
    assert!(reopen().has_uncounted(id(1)));
}

#[test]
fn a_torn_first_record_does_not_cost_the_synced_records_of_other_streams() {
    for header_written in [false, true] {
        let mut machine = Machine::new();
        assert!(machine.host.jump(&[0, 5, 5], &[None; 3]));
        machine.append(&record(1, [0, 5, 5], b"synced"));
        assert_eq!(machine.sync(), 0, "the jump changed the header");
        machine.append(&record(2, [0, 6, 5], b"not synced"));
        assert_eq!(machine.after_power_failure(header_written), [0, 6, 5]);
    }
}

#[test]
fn old_bytes_after_the_last_record_are_not_taken_for_the_next() {
    let mut machine = Machine::new();
    let real = record(1, [0, 0, 0], b"real");
    // A payload of the previous lap can put any bytes there.
    let ring = machine.host.geometry().stream_ring(id(1));
    ring.put(&machine.files.0, padded(real.len()), &record(1, [0, 1, 0], b"forged"));
    machine.append(&real);
    machine.sync();
    assert_eq!(machine.after_power_failure(false), [0, 1, 0]);
}

#[test]
fn r10_a_kill_while_the_host_leaves_sync_first_mode_is_no_damage() {
    for stores in 0..8 {
        let mut machine = Machine::new();
        machine.host.sync_first();
        machine.host.show_copies();
        machine.append(&record(1, [0, 0, 0], b"shown before its sync"));
        let (read, write) = machine.files;
        read.kill_at_word(read::DURABLE, stores);
        assert!(machine.host.poll_opt_in());
        read.revive();
        let reopened = HostRegisters::reopen(*machine.host.geometry(), read, write, None);
        assert_eq!(reopened.map(|host| host.exposed_all().into_vec()), Ok(vec![0, 1, 0]));
    }
}
