//! Fuzzes both register files with arbitrary words.
//!
//! A guest can store anything in the write file, and its host must cope with that. A read file can
//! be damaged on disk. A host that reopens it must either report the damage or work with the file.
//! The targets panic otherwise.

use std::sync::atomic::Ordering::Relaxed;

use arbitrary::{Arbitrary, Unstructured};
use host_agent::{Input, Now};
use protocol::bodies::EncodeBody;
use protocol::guest::registers::{GuestRegisters, Next};
use shared_registers::host_side::{HostRegisters, Taken};
use shared_registers::ids::{Micros, Seq, ServerId, Term};
use shared_registers::layout::{Geometry, HEADER_BYTES, read, stream_word, write};
use shared_registers::limits::RegisterLimits;
use shared_registers::record::{Body, Change, Reason, Record, Stamp};
use shared_registers::words::{News, Words, WordsMut};
use testing::hosts::{Shape, TestHost};
use testing::memory::{FaultyWords, Memory};

use crate::acts;
use crate::drafts::{CLIENTS, MAX_PAYLOAD, N};

/// First word of a frame, upper half.
const FRAME_MAGIC: u64 = 0x4472_4146 << 32;

/// Files small enough that rings wrap and fill up within one scenario.
pub(crate) fn shape(ring_bytes: u64) -> Shape {
    let limits =
        RegisterLimits { max_payload_bytes: MAX_PAYLOAD, ring_bytes, write_ring_bytes: ring_bytes };
    let (exchange, words) = (Micros::from_ms(10), FaultyWords::new as _);
    Shape { clients: CLIENTS, limits, exchange, words, ..Shape::small(N) }
}

/// A new value for a word.
#[derive(Arbitrary, Clone, Copy, Debug)]
pub(crate) enum Word {
    /// A small number.
    Small(u8),
    /// The current value plus this offset.
    More(i8),
    /// Any number.
    Any(u64),
    /// `u64::MAX` minus this number.
    Large(u8),
    /// A frame's first word.
    Magic(u8),
    /// The current value with one bit flipped.
    Flip(u8),
}

impl Word {
    fn of(self, now: u64) -> u64 {
        match self {
            Word::Small(value) => u64::from(value),
            Word::More(by) => now.wrapping_add_signed(i64::from(by)),
            Word::Any(value) => value,
            Word::Large(below) => u64::MAX - u64::from(below),
            Word::Magic(len) => FRAME_MAGIC | u64::from(len),
            Word::Flip(bit) => now ^ 1 << (bit % 64),
        }
    }

    /// Stores it.
    pub(crate) fn poke(self, memory: &Memory, index: usize) {
        let index = index % memory.len();
        memory.store(index, self.of(memory.load(index, Relaxed)), Relaxed);
    }
}

#[derive(Arbitrary, Debug)]
enum Poke {
    /// A word of a stream's state.
    Stream { writer: u8, which: u8, word: Word },
    /// A word of the header.
    Header { at: u16, word: Word },
    /// A word of the file.
    File { at: u16, word: Word },
}

impl Poke {
    fn apply(&self, memory: &Memory) {
        match *self {
            Poke::Stream { writer, which, word } => {
                let writer = ServerId(u16::from(writer) % N as u16);
                let which = usize::from(which) % (read::ARRIVING + 1);
                word.poke(memory, stream_word(writer, which));
            }
            Poke::Header { at, word } => {
                word.poke(memory, usize::from(at) % (HEADER_BYTES / 8) as usize);
            }
            Poke::File { at, word } => word.poke(memory, usize::from(at)),
        }
    }
}

/// Appends two records to each stream, as a host would. All but the last are exposed.
fn fill_streams(geometry: Geometry, files: &(Memory, Memory)) {
    let (read, write) = files.clone();
    let mut host = HostRegisters::create(geometry, read, write).expect("files of the right size");
    for seq in 1..=2 {
        for writer in ServerId::all(N) {
            let mut seen: Box<[u64]> = Box::new([seq - 1; N]);
            if seq == 2 && writer == ServerId(2) {
                seen[1] = 3; // It saw more than is here.
            }
            let (mut body, mut bytes) = (Vec::new(), Vec::new());
            let term = Term(seq - 1);
            Body::Change(Change { term, reason: Reason::Batch }).encode(&mut body);
            let stamp =
                Stamp { writer, seq: Seq(seq), time: Micros(7), elapsed: 0, incarnation: 0, seen };
            Record::encode(&stamp, &body, &mut bytes);
            let record = Record { stamp, body: &body };
            host.append(&record, &bytes).expect("room for a few records");
        }
    }
    host.expose();
}

/// Gives a read file with arbitrary words to a restarting host and to its guest.
pub(crate) fn read_file(bytes: &[u8]) {
    let shape = shape(1 << 12);
    let (geometry, files) = (shape.geometry(0), shape.files(0));
    fill_streams(geometry, &files);
    let mut guest = GuestRegisters::attach(geometry, files.0.clone(), files.1.clone()).ok();
    let mut bytes = Unstructured::new(bytes);
    acts(&mut bytes, |poke: Poke| {
        poke.apply(&files.0);
        if let Some(guest) = &mut guest {
            read_all(guest);
        }
    });
    if let Ok(mut guest) = GuestRegisters::attach(geometry, files.0.clone(), files.1.clone()) {
        read_all(&mut guest);
        let _ = guest.write(Seq(3), b"a frame");
    }
    let Ok(registers) = HostRegisters::reopen(geometry, files.0.clone(), files.1.clone(), None)
    else {
        return;
    };
    let counts = |host: &HostRegisters<Memory, Memory>| {
        ServerId::all(N).map(|k| (host.copied(k), host.exposed(k))).collect::<Vec<_>>()
    };
    let before = counts(&registers);
    assert!(before.iter().all(|(copied, exposed)| exposed <= copied));
    exercise_host(shape.process(0, registers, Now::default()), &files.1);
    // A file that was reopened once can be reopened again.
    let again =
        HostRegisters::reopen(geometry, files.0, files.1, None).expect("the host's own file");
    let after = counts(&again);
    assert!(before.iter().zip(&after).all(|(before, after)| before.0 <= after.0));
}

/// Exercises a host that has reopened its file.
fn exercise_host(mut host: TestHost, write: &Memory) {
    let now = Now::default();
    Word::Any(host.registers().geometry().limits.write_ring_bytes).poke(write, write::HEAD);
    host.step(now, Input::PeerUp(ServerId(1))).expect("only peers' frames fail");
    let mut lengths = vec![1, 1];
    lengths.extend([0; 8 + 12 * N]);
    let _ = host.step(now, Input::PeerFrame(ServerId(1), &lengths));
    let mut frame = Vec::new();
    for _ in 0..100 {
        if !host.next_frame(ServerId(1), &mut frame) {
            break;
        }
    }
    for _ in 0..4 {
        host.step(now, Input::Guest).expect("only peers' frames fail");
        host.step(now, Input::Tick).expect("only peers' frames fail");
    }
    host.registers_mut().doze();
    host.must_ring();
}

/// Reads all available records and calls every query of the guest's side.
fn read_all(guest: &mut GuestRegisters<Memory, Memory>) {
    for writer in ServerId::all(N) {
        // A ring of 4096 bytes holds fewer than 64 records.
        for _ in 0..64 {
            match guest.next(writer) {
                Next::Record(record) => assert_eq!(record.stamp.writer, writer),
                Next::Nothing | Next::Reclaimed | Next::Damaged => break,
            }
            guest.advance(writer);
        }
    }
    if let Some(notice) = guest.drop_notice() {
        assert!(notice.orders.len() <= shared_registers::limits::MAX_ORDERS_PER_BATCH);
    }
    assert_eq!(guest.hints().count(), N);
    let _ = (guest.drained(), guest.stream_full(), guest.counters(), guest.has_news(News::ALL));
    guest.doze(News::ALL);
    guest.must_ring();
}

#[derive(Arbitrary, Debug)]
enum WriteAct {
    /// A correct guest writes a frame of this many bytes.
    Write { len: u8 },
    /// A correct guest starts.
    Attach,
    /// A word changes.
    Poke { at: u16, word: Word },
    /// The head changes.
    Head(Word),
    /// The host takes this many frames.
    Take(u8),
    /// The host reads a frame without consuming it.
    Peek,
    /// The host restarts.
    Reopen,
}

/// A write file with any words in it.
pub(crate) fn write_file(bytes: &[u8]) {
    let shape = shape(1 << 10);
    let (geometry, (read, write)) = (shape.geometry(0), shape.files(0));
    let mut host = HostRegisters::create(geometry, read.clone(), write.clone())
        .expect("files of the right size");
    let attach = || GuestRegisters::attach(geometry, read.clone(), write.clone());
    let mut guest = attach().expect("files of the right size");
    let mut bytes = Unstructured::new(bytes);
    acts(&mut bytes, |act| match act {
        WriteAct::Write { len } => {
            let _ = guest.write(Seq(1), &vec![len; usize::from(len)]);
        }
        WriteAct::Attach => guest = attach().expect("files of the right size"),
        WriteAct::Poke { at, word } => word.poke(&write, usize::from(at)),
        WriteAct::Head(word) => word.poke(&write, write::HEAD),
        WriteAct::Take(count) => (0..count % 32).for_each(|_| take(&mut host, &geometry, true)),
        WriteAct::Peek => take(&mut host, &geometry, false),
        WriteAct::Reopen => {
            let reopened = HostRegisters::reopen(geometry, read.clone(), write.clone(), None);
            host = reopened.expect("the host's own file");
        }
    });
    // A fresh guest must get its frames through, whatever its predecessor left in the file.
    guest = attach().expect("files of the right size");
    for _ in 0..64 {
        take(&mut host, &geometry, true);
    }
    assert!(guest.drained(), "the host takes what was left");
    guest.write(Seq(9), b"after all that").expect("an empty ring has room");
    assert!(host.has_frames());
    match host.take() {
        Taken::Frame(frame) => {
            assert_eq!((frame.seq, frame.body), (Seq(9), &b"after all that"[..]))
        }
        Taken::Nothing | Taken::Garbage => panic!("a clean guest's frame is lost"),
    }
}

fn take(host: &mut HostRegisters<Memory, Memory>, geometry: &Geometry, consume: bool) {
    match host.take() {
        Taken::Nothing => assert!(!host.has_frames(), "the host would spin on an empty write file"),
        Taken::Garbage => assert!(!host.has_frames(), "garbage is skipped at once"),
        Taken::Frame(frame) => {
            assert!(frame.body.len() <= geometry.limits.write_ring_bytes as usize);
            assert!(frame.body.len() <= geometry.limits.max_body_bytes());
            if consume {
                host.consume();
            }
        }
    }
}
