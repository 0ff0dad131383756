//! The guest's access to its two register files. This module reads records and hints, which is all
//! that a guard needs. `acting`, `for_guard`, `marks` and `stable` have the rest.
//!
//! The host reclaims records that a stable checkpoint covers (section 6), even while the guest
//! copies one. The guest therefore checks the mark FIRST_AT after each copy, and may get
//! [`Next::Reclaimed`]. It then scans the remaining records to choose a snapshot
//! ([`GuestRegisters::rewind`]), and continues after that snapshot ([`GuestRegisters::seek`]).

mod acting;
mod for_guard;
mod marks;
mod stable;

use std::sync::atomic::Ordering;

use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::layout::{
    Geometry, LayoutError, LinkState, hint_word, read, stream_word, write,
};
use shared_registers::record::{HEADER_BYTES, Record};
use shared_registers::words::{Doorbell, Words, WordsMut, padded};

use crate::canary::{Canary, broken};
pub use acting::{DropNotice, Reclaimed, WriteFull};

/// R8's hint about one host. For suspicion (P3), never for safety.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostHint {
    /// The link's state.
    pub state: LinkState,
    /// How long nothing was heard from it.
    pub silence: Micros,
}

/// What the read file holds next of a stream.
pub enum Next<'a> {
    /// Nothing new.
    Nothing,
    /// A record, which counts as read after [`GuestRegisters::advance`].
    Record(Record<'a>),
    /// The record that was to be read is reclaimed, or the host jumped over it (section 6). It
    /// stays so until [`GuestRegisters::seek`] or [`GuestRegisters::rewind`].
    Reclaimed,
    /// The bytes are not a valid record. Hosts write only valid records, so the file is damaged.
    Damaged,
}

/// Where a stream is read.
#[derive(Clone, Copy)]
struct Cursor {
    /// The next byte position.
    at: u64,
    /// The next record to be read; 0 for whichever comes.
    wanted: u64,
    /// The record is reclaimed, and `next` has reported that.
    lost: bool,
}

/// The guest's side of its two files.
pub struct GuestRegisters<R: Words, W: WordsMut> {
    geometry: Geometry,
    read: R,
    write: W,
    cursors: Vec<Cursor>,
    /// The number and byte position of the record after the one last copied.
    behind: Option<(u64, u64)>,
    head: u64,
    drops: u64,
    /// R9: how many records of each stream were synced when this guest last looked.
    synced: Vec<u64>,
    /// Y3: the sequencer, and its offer when this guest last looked.
    last_offer: Option<(ServerId, u64)>,
    /// The guest has written a frame without ringing, so the host may not have seen it.
    unrung: bool,
    bell: Doorbell,
    copy: Vec<u8>,
}

impl<R: Words, W: WordsMut> GuestRegisters<R, W> {
    /// Attaches to the files. Frames that an earlier guest left in the write file stay: wait for
    /// [`Self::drained`] before reading, so that its own stream is complete (P6). Each stream is
    /// read from its record 1 on.
    pub fn attach(geometry: Geometry, read: R, write: W) -> Result<Self, LayoutError> {
        geometry.check_read(&read)?;
        geometry.check_write(&write)?;
        geometry.format_write(&write);
        let consumed = read.load(read::CONSUMED, Ordering::Acquire);
        let mut head = write.load(write::HEAD, Ordering::Acquire);
        let waiting = head.wrapping_sub(consumed);
        let impossible = waiting > geometry.limits.write_ring_bytes || !waiting.is_multiple_of(8);
        if impossible || broken(Canary::P8Emptied) {
            // An invalid head means that the earlier guest was compromised. Its frames are
            // unreadable.
            head = consumed;
            write.store(write::HEAD, head, Ordering::Release);
        }
        let drops = read.load(read::DROPS, Ordering::Acquire);
        let first = |writer| read.load(stream_word(writer, read::FIRST_AT), Ordering::Acquire);
        Ok(GuestRegisters {
            cursors: ServerId::all(geometry.n)
                .map(|writer| Cursor { at: first(writer), wanted: 1, lost: false })
                .collect(),
            behind: None,
            head,
            drops,
            synced: Vec::new(),
            last_offer: None,
            unrung: false,
            bell: Doorbell::resume(&write, write::GUEST_NAP),
            copy: Vec::new(),
            geometry,
            read,
            write,
        })
    }

    /// Copies the next exposed record of `writer`, if there is one.
    pub fn next(&mut self, writer: ServerId) -> Next<'_> {
        let ring = self.geometry.stream_ring(writer);
        let Cursor { mut at, wanted, lost } = self.cursors[writer.index()];
        if lost {
            return Next::Reclaimed;
        }
        let len = loop {
            let exposed = self.word(writer, read::EXPOSED_AT, Ordering::Acquire);
            // Positions only increase. If `at` is past the exposed end, an unfinished jump
            // continues there.
            let waiting = exposed.saturating_sub(at);
            if waiting == 0 {
                self.cursors[writer.index()].at = at;
                if self.overtaken(writer) {
                    return self.mark_lost(writer);
                }
                let placed = at <= self.word(writer, read::COPIED_AT, Ordering::Relaxed);
                return if placed { Next::Nothing } else { Next::Damaged };
            }
            let len = (ring.get_word(&self.read, at) & 0xffff_ffff) as usize;
            let seq = ring.get_word(&self.read, at.wrapping_add(8));
            let whole = len >= HEADER_BYTES && padded(len) <= waiting && waiting <= ring.bytes;
            let fits = whole && len <= self.geometry.max_record_bytes();
            if fits && seq >= wanted {
                self.copy.clear();
                ring.get(&self.read, at, len, &mut self.copy);
            }
            if !self.is_intact(writer, at) {
                // Reclaimed during the copy. This is harmless if the record was to be skipped.
                if wanted == 0 || self.overtaken(writer) {
                    return self.mark_lost(writer);
                }
                at = self.word(writer, read::FIRST_AT, Ordering::Acquire);
                continue;
            }
            if !fits {
                return Next::Damaged;
            }
            if seq >= wanted {
                break len;
            }
            at += padded(len);
        };
        let record = match Record::decode(&self.copy, self.geometry.n) {
            Ok(record) if record.stamp.writer == writer => record,
            _ => return Next::Damaged,
        };
        let seq = record.stamp.seq.0;
        let cursor = &mut self.cursors[writer.index()];
        if wanted != 0 && seq != wanted {
            // The host jumped.
            cursor.lost = true;
            return Next::Reclaimed;
        }
        cursor.at = at;
        self.behind = Some((seq.wrapping_add(1), at.wrapping_add(padded(len))));
        Next::Record(record)
    }

    fn word(&self, writer: ServerId, which: usize, order: Ordering) -> u64 {
        self.read.load(stream_word(writer, which), order)
    }

    /// Whether the bytes copied from `at` are valid. The host raises FIRST_AT and issues a fence
    /// before it overwrites anything below that mark.
    fn is_intact(&self, writer: ServerId, at: u64) -> bool {
        self.read.fence();
        self.word(writer, read::FIRST_AT, Ordering::Relaxed) <= at
    }

    /// Whether the next record to read is reclaimed, even if no record follows it.
    fn overtaken(&self, writer: ServerId) -> bool {
        let wanted = self.cursors[writer.index()].wanted;
        wanted != 0 && self.word(writer, read::FIRST_SEQ, Ordering::Acquire) >= wanted
    }

    fn mark_lost(&mut self, writer: ServerId) -> Next<'_> {
        self.cursors[writer.index()].lost = true;
        Next::Reclaimed
    }

    /// Moves past the record of `writer` that [`Self::next`] returned.
    pub fn advance(&mut self, writer: ServerId) {
        let cursor = &mut self.cursors[writer.index()];
        if let Some(behind) = self.behind.take() {
            (cursor.wanted, cursor.at) = behind;
        }
    }

    /// Moves the cursor of `writer` to its oldest remaining record, which the host may be
    /// reclaiming.
    pub fn rewind(&mut self, writer: ServerId) {
        let at = self.word(writer, read::FIRST_AT, Ordering::Acquire);
        self.cursors[writer.index()] = Cursor { at, wanted: 0, lost: false };
    }

    /// R8: how many of this server's records a peer's host holds, if the own host says so.
    pub(crate) fn held_by(&self, peer: ServerId) -> Option<Seq> {
        let word = self.read.load(self.geometry.held_word(peer), Ordering::Relaxed);
        let is_current = word as u16 == self.read.load(read::SAYS_SYNCED, Ordering::Relaxed) as u16;
        (word >> 16).checked_sub(1).filter(|_| is_current).map(Seq)
    }

    /// R8's hints, one per server; the own entry means nothing.
    pub fn hints(&self) -> impl Iterator<Item = HostHint> + '_ {
        ServerId::all(self.geometry.n).map(|server| {
            let state = match self.read.load(hint_word(server, read::STATE), Ordering::Acquire) {
                1 => LinkState::Up,
                2 => LinkState::Lost,
                _ => LinkState::Never,
            };
            HostHint {
                state,
                silence: Micros(
                    self.read.load(hint_word(server, read::SILENCE), Ordering::Relaxed),
                ),
            }
        })
    }
}
