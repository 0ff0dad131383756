//! Tests that tags and the checks of the header show the damage that a CRC misses (T1 to T4).

use std::sync::atomic::Ordering;

use protocol::guest::registers::{GuestRegisters, Next};
use shared_registers::crypto::Secret;
use shared_registers::host_side::{HostRegisters, ReopenError, TRAILER_BYTES, Tags, Taken};
use shared_registers::ids::{Micros, Seq};
use shared_registers::layout::{Geometry, read, stream_word};
use shared_registers::record::{Record, Stamp};
use shared_registers::words::{Words, WordsMut, padded};
use testing::bodies::{accept, propose};
use testing::hosts::{Shape, id};
use testing::keys::order;
use testing::memory::Memory;

type Registers = HostRegisters<Memory, Memory>;

/// Host 0 of three, and its file `tags`.
struct Machine {
    geometry: Geometry,
    read: Memory,
    write: Memory,
    tags: Option<Tags>,
}

/// Record `seq` of stream 1.
fn record(seq: u64, body: &[u8]) -> Vec<u8> {
    let writer = id(1);
    let seen = Box::from([0, seq - 1, 0]);
    let stamp = Stamp { writer, seq: Seq(seq), time: Micros(0), elapsed: 0, incarnation: 0, seen };
    let mut bytes = Vec::new();
    Record::encode(&stamp, body, &mut bytes);
    bytes
}

fn append(host: &mut Registers, body: &[u8]) -> Vec<u8> {
    let bytes = record(host.appended(id(1)).0 + 1, body);
    host.append(&Record::decode(&bytes, 3).unwrap(), &bytes).unwrap();
    host.expose();
    bytes
}

/// Bytes that have the CRC of as many zeros, from any multiple of 8 on.
fn like_zeros(len: usize) -> Vec<u8> {
    let crc = crc32fast::hash(b"evil") ^ crc32fast::hash(&[0; 4]);
    [*b"evil", crc.to_le_bytes()].as_flattened().repeat(len / 8)
}

impl Machine {
    fn new() -> Machine {
        let mut shape = Shape::small(3);
        shape.limits.max_payload_bytes = 16 << 10;
        let geometry = shape.geometry(0);
        let (read, write) = shape.files(0);
        HostRegisters::create(geometry, read.clone(), write.clone()).unwrap();
        Machine { geometry, read, write, tags: None }
    }

    fn reopen(&self) -> Result<Registers, ReopenError> {
        let read = self.read.clone();
        let write = self.write.clone();
        HostRegisters::reopen(self.geometry, read, write, self.tags.clone())
    }

    fn recover(&self) -> Registers {
        let read = self.read.clone();
        let write = self.write.clone();
        HostRegisters::recover(self.geometry, read, write, self.tags.clone()).unwrap()
    }

    /// Starts as the host agent does.
    fn start(&mut self, tags: bool) -> Registers {
        let mut host = self.reopen().unwrap_or_else(|_| self.recover());
        let stored = host.tag_records(tags.then(|| Secret::new([7; 32]))).map(Tags::encode);
        self.tags = stored.map(|bytes| Tags::decode(&bytes, 3).unwrap());
        let host = host.durable(false);
        self.read.sync().unwrap();
        host
    }

    fn guest(&self) -> GuestRegisters<Memory, Memory> {
        GuestRegisters::attach(self.geometry, self.read.clone(), self.write.clone()).unwrap()
    }

    fn word(&self, word: usize) -> u64 {
        self.read.load(word, Ordering::Relaxed)
    }

    fn set(&self, word: usize, value: u64) {
        self.read.store(word, value, Ordering::Relaxed);
    }

    fn end(&self) -> u64 {
        self.word(stream_word(id(1), read::COPIED_AT))
    }
}

#[test]
fn t1_a_page_with_the_crc_of_zeros_that_missed_the_disk_is_damage() {
    let value = like_zeros(12 << 10);
    // The tag has the digest of a large payload, and all bytes of any other body.
    for body in [propose(1, 1, &[order(3, 0, 1, 1, &value)]), value.clone()] {
        let kept = |tags: bool| {
            let mut machine = Machine::new();
            append(&mut machine.start(tags), &body);
            assert_eq!(machine.reopen().unwrap().copied(id(1)), Seq(1));
            let mut pages = [true, true, false].into_iter();
            machine.read.power_failure(|| pages.next().unwrap_or(true));
            machine.recover().copied(id(1))
        };
        assert_eq!((kept(false), kept(true)), (Seq(1), Seq(0)));
    }
}

#[test]
fn t2_bytes_that_look_like_the_next_record_are_none() {
    for with_trailer in [false, true] {
        let mut machine = Machine::new();
        append(&mut machine.start(true), b"real");
        let ring = machine.geometry.stream_ring(id(1));
        let forged = record(2, b"forged");
        ring.put(&machine.read, machine.end(), &forged);
        if with_trailer {
            let guess = Tags::decode(&[0; 32 + 24], 3).unwrap();
            let trailer = guess.trailer(&machine.geometry, machine.end(), &forged);
            ring.put(&machine.read, machine.end() + padded(forged.len()), &trailer);
        }
        assert_eq!(machine.recover().copied(id(1)), Seq(1));
    }
}

#[test]
fn t2_tags_go_on_and_off_and_a_guest_reads_every_record() {
    let mut machine = Machine::new();
    let mut written = Vec::new();
    for tags in [false, true, true, false, true] {
        let mut host = machine.start(tags);
        assert!(!host.recovering());
        let before = machine.end();
        written.push(append(&mut host, &accept(1)));
        let trailer = machine.end() - before - padded(written[0].len());
        assert_eq!(trailer, if tags { TRAILER_BYTES } else { 0 });
    }
    assert_eq!(machine.reopen().unwrap().copied(id(1)), Seq(5));
    let mut guest = machine.guest();
    for seq in 1..=5 {
        assert!(matches!(guest.next(id(1)), Next::Record(record) if record.stamp.seq == Seq(seq)));
        guest.advance(id(1));
    }
    assert!(matches!(guest.next(id(1)), Next::Nothing));
}

#[test]
fn t2_a_stream_that_is_cut_below_its_first_tag_is_tagged_from_there() {
    let mut machine = Machine::new();
    append(&mut machine.start(false), &like_zeros(64));
    drop(machine.start(true));
    let body = machine.geometry.stream_ring(id(1)).base + 10;
    machine.set(body, 1);
    append(&mut machine.start(true), &like_zeros(64));
    machine.set(body, 0);
    assert_eq!(machine.recover().copied(id(1)), Seq(0));
}

#[test]
fn t2_records_without_tags_are_whole_if_an_earlier_release_wrote_them() {
    let mut machine = Machine::new();
    drop(machine.start(true));
    let tags = machine.tags.clone();
    let checks = machine.word(read::CHECKS_KEPT);
    append(&mut machine.start(false), b"no trailer");
    machine.tags = tags;
    assert!(machine.reopen().is_err());
    // That release changes these two words, but not the ones that go with them.
    machine.set(read::CHECKS_KEPT, checks);
    machine.set(read::CONSUMED, 4096);
    let mut host = machine.start(true);
    assert!(!host.recovering());
    append(&mut host, b"a trailer");
    assert_eq!(machine.reopen().unwrap().copied(id(1)), Seq(2));
}

#[test]
fn t4_the_first_record_corrects_the_count_of_reclaimed_ones() {
    let mut machine = Machine::new();
    let mut host = machine.start(true);
    (0..5).for_each(|_| drop(append(&mut host, b"kept")));
    machine.set(stream_word(id(1), read::FIRST_SEQ), 4);
    assert_eq!(machine.reopen().unwrap().first(id(1)), Seq(0));
    assert_eq!(machine.guest().first(id(1)), Seq(0));
}

#[test]
fn t4_a_flipped_bit_of_consumed_is_damage_and_a_kill_is_not() {
    for stores in 0..3 {
        let mut machine = Machine::new();
        let mut host = machine.start(true);
        machine.guest().write(Seq(1), &accept(1)).unwrap();
        assert!(matches!(host.take(), Taken::Frame(_)));
        machine.read.kill_after(stores);
        host.consume();
        machine.read.revive();
        assert!(machine.reopen().is_ok(), "killed after {stores} stores");
        let consumed = machine.word(read::CONSUMED);
        for bit in 0..64 {
            machine.set(read::CONSUMED, consumed ^ 1 << bit);
            assert_eq!(machine.reopen().err(), Some(ReopenError::Header), "bit {bit}");
        }
    }
}
