//! The guest's access to its two register files. Records, drop notices, hints and counters come
//! from the read file. Frames go into the write file.
//!
//! The host reclaims records that a stable checkpoint covers (section 6), even while the guest
//! copies one. The guest therefore checks the mark FIRST_AT after each copy, and may get
//! [`Next::Reclaimed`]. It then scans the remaining records to choose a snapshot
//! ([`GuestRegisters::rewind`]), and continues after that snapshot ([`GuestRegisters::seek`]).

use std::sync::atomic::Ordering;

use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::layout::{
    DropReason, FRAME_HEADER_BYTES, FRAME_MAGIC, Geometry, LayoutError, LinkState, hint_word, read,
    stream_word, write,
};
use shared_registers::limits::MAX_ORDERS_PER_BATCH;
use shared_registers::record::{HEADER_BYTES, Record};
use shared_registers::words::{Doorbell, News, Words, WordsMut, padded};

use crate::canary::{Canary, broken};

/// R8's hint about one host. For suspicion (P3), never for safety.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostHint {
    /// The link's state.
    pub state: LinkState,
    /// How long nothing was heard from it.
    pub silence: Micros,
}

/// The host's report of a dropped frame (R1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropNotice {
    /// Drops so far; frames that carry this number acknowledge it.
    pub drops: u64,
    /// The stream position that the frame was meant for. It and all after it are lost.
    pub seq: Seq,
    /// Why; `None` for a reason that this guest does not know.
    pub reason: Option<DropReason>,
    /// Indices of the requests that failed.
    pub orders: Vec<usize>,
}

/// The write file has no room; wait until the host has consumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the write file is full")]
pub struct WriteFull;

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

/// Records that were wanted are reclaimed (section 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the host has reclaimed the next record; restore a snapshot to continue")]
pub struct Reclaimed;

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
            unrung: false,
            bell: Doorbell::resume(&write, write::GUEST_NAP),
            copy: Vec::new(),
            geometry,
            read,
            write,
        })
    }

    /// The owner and layout of the files.
    pub fn geometry(&self) -> &Geometry {
        &self.geometry
    }

    /// R6: a bit mask of the hosts that the local host waits for, or `None` if it is not
    /// recovering. During recovery the guest may read exposed records, but not write.
    pub fn recovering(&self) -> Option<u64> {
        let recovering = self.read.load(read::RECOVERING, Ordering::Acquire) != 0;
        recovering.then(|| self.read.load(read::WAITS, Ordering::Relaxed))
    }

    /// R6: the last time that the local host recovered together with enough others that answered
    /// requests may have been lost.
    pub fn lost_at(&self) -> Option<Micros> {
        Some(Micros(self.read.load(read::LOST_AT, Ordering::Relaxed))).filter(|at| at.0 != 0)
    }

    /// The local host's incarnation (R6). If it changes, the guest must reread the streams.
    pub fn incarnation(&self) -> u64 {
        self.read.load(read::INCARNATION, Ordering::Acquire)
    }

    /// R9: refreshes the synced record count of each stream. [`SET`](shared_registers::layout::SET)
    /// means all records exposed so far. After this call the host may expose unsynced records.
    pub fn refresh_synced(&mut self) {
        self.synced.clear();
        let says = self.read.load(read::SAYS_SYNCED, Ordering::Acquire);
        if says == 0 {
            return;
        }
        if self.write.load(write::HEEDS, Ordering::Relaxed) != says {
            self.write.store(write::HEEDS, says, Ordering::Release);
            self.unrung = true;
        }
        let word = |writer| self.read.load(self.geometry.synced_word(writer), Ordering::Acquire);
        self.synced.extend(ServerId::all(self.geometry.n).map(word));
    }

    /// R9: the counts from the last [`Self::refresh_synced`]; empty if the host reports none.
    pub fn synced(&self) -> &[u64] {
        &self.synced
    }

    /// R9: whether answers must wait for a sync, as of the last [`Self::refresh_synced`].
    pub fn answers_wait(&self) -> bool {
        self.write.load(write::HEEDS, Ordering::Relaxed) & 1 == 1 && !self.synced.is_empty()
    }

    /// P8: whether the guest's votes count as soon as they are written. The host must expose
    /// unsynced records, answers must not wait for the disk, and the guest must know of every drop.
    pub fn votes_count_at_once(&self) -> bool {
        let heeds = self.write.load(write::HEEDS, Ordering::Relaxed);
        let waits = heeds == 0 || heeds & 1 == 1 || self.synced.is_empty();
        !waits && self.read.load(read::DROPS, Ordering::Acquire) == self.drops
    }

    /// R9: requests a sync once this guest's stream contains record `upto`.
    pub fn want_sync(&mut self, upto: Seq) {
        let times = self.write.load(write::WANTS_SYNC, Ordering::Relaxed).wrapping_add(1) & 0xffff;
        self.write.store(write::WANTS_SYNC, upto.0 << 16 | times, Ordering::Release);
        self.unrung = true;
    }

    /// Whether the host has consumed every frame (P6). This also acknowledges drops silently,
    /// because they concern an earlier guest's frames.
    pub fn drained(&mut self) -> bool {
        let done = self.read.load(read::CONSUMED, Ordering::Acquire) == self.head;
        self.drops = self.read.load(read::DROPS, Ordering::Acquire);
        done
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

    /// How many records of `writer` the host has ever held, whether they may be read yet or not.
    pub fn copied(&self, writer: ServerId) -> Seq {
        Seq(self.word(writer, read::COPIED_SEQ, Ordering::Acquire))
    }

    /// How many records of `writer` are reclaimed.
    pub fn first(&self, writer: ServerId) -> Seq {
        Seq(self.word(writer, read::FIRST_SEQ, Ordering::Acquire))
    }

    /// How many records of `writer` the last stable checkpoint covers, as far as the host knows.
    pub fn stable(&self, writer: ServerId) -> Seq {
        Seq(self.read.load(hint_word(writer, read::STABLE_SEQ), Ordering::Relaxed))
    }

    /// The bytes that `writer` can append before another checkpoint must be stable (R7). Used for
    /// the status, and for the guest to limit its own writes.
    pub fn room(&self, writer: ServerId) -> u64 {
        let stable = self.read.load(hint_word(writer, read::STABLE_AT), Ordering::Relaxed);
        let used = self.word(writer, read::COPIED_AT, Ordering::Relaxed).wrapping_sub(stable);
        self.geometry.limits.ring_bytes.saturating_sub(used)
    }

    /// Moves the cursor of `writer` past record `after`, which need not be exposed yet. Fails if
    /// the next record is reclaimed; [`Self::next`] then reports that too.
    pub fn seek(&mut self, writer: ServerId, after: Seq) -> Result<(), Reclaimed> {
        self.rewind(writer);
        self.cursors[writer.index()].wanted = after.0.saturating_add(1);
        if self.overtaken(writer) { Err(Reclaimed) } else { Ok(()) }
    }

    /// Moves the cursor of `writer` to its oldest remaining record, which the host may be
    /// reclaiming.
    pub fn rewind(&mut self, writer: ServerId) {
        let at = self.word(writer, read::FIRST_AT, Ordering::Acquire);
        self.cursors[writer.index()] = Cursor { at, wanted: 0, lost: false };
    }

    /// Publishes a frame that is meant for position `seq` of the own stream, acknowledging every
    /// drop that [`Self::drop_notice`] has told of. The caller then rings if
    /// [`Self::must_ring`] says so.
    pub fn write(&mut self, seq: Seq, body: &[u8]) -> Result<(), WriteFull> {
        let consumed = self.read.load(read::CONSUMED, Ordering::Acquire);
        let ring = self.geometry.frame_ring();
        let len = FRAME_HEADER_BYTES - 8 + body.len();
        let size = 8 + padded(len);
        if self.head.wrapping_sub(consumed) > ring.bytes {
            // Somebody else stored to this file, and the host has skipped past what is written.
            self.head = consumed;
        }
        if self.head.wrapping_sub(consumed) + size > ring.bytes {
            return Err(WriteFull);
        }
        let mut header = [0; FRAME_HEADER_BYTES];
        header[..8].copy_from_slice(&(FRAME_MAGIC | len as u64).to_le_bytes());
        header[8..16].copy_from_slice(&seq.0.to_le_bytes());
        header[16..].copy_from_slice(&self.drops.to_le_bytes());
        ring.put(&self.write, self.head, &header);
        ring.put(&self.write, self.head.wrapping_add(FRAME_HEADER_BYTES as u64), body);
        self.head = self.head.wrapping_add(size);
        self.unrung = true;
        self.write.store(write::HEAD, self.head, Ordering::Release);
        Ok(())
    }

    /// Returns the notice of a new drop, if any. Later frames acknowledge it.
    pub fn drop_notice(&mut self) -> Option<DropNotice> {
        let drops = self.read.load(read::DROPS, Ordering::Acquire);
        if drops == self.drops {
            return None;
        }
        self.drops = drops;
        let word = |i| self.read.load(i, Ordering::Relaxed);
        let code = word(read::DROP_REASON);
        let failed = |i: &usize| word(read::DROP_ORDERS + i / 64) >> (i % 64) & 1 == 1;
        Some(DropNotice {
            drops,
            seq: Seq(word(read::DROP_SEQ)),
            reason: DropReason::ALL.into_iter().find(|r| *r as u64 == code),
            orders: (0..MAX_ORDERS_PER_BATCH).filter(failed).collect(),
        })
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

    /// Whether the host takes no frame because the own stream's ring is full.
    pub fn stream_full(&self) -> bool {
        self.read.load(read::STREAM_FULL, Ordering::Relaxed) != 0
    }

    /// Whether the host admits requests that share a signature. Older releases do not.
    pub fn takes_paths(&self) -> bool {
        self.read.load(read::TAKES_PATHS, Ordering::Relaxed) != 0
    }

    /// Whether the host admits ticks (L3). Older releases do not.
    pub fn takes_ticks(&self) -> bool {
        self.read.load(read::TAKES_TICKS, Ordering::Relaxed) != 0
    }

    /// The host's counters, in the order of [`shared_registers::host_side::Counter`].
    pub fn counters(&self) -> Vec<u64> {
        (0..read::COUNTERS_LEN)
            .map(|i| self.read.load(read::COUNTERS + i, Ordering::Relaxed))
            .collect()
    }

    /// Announces that the guest will sleep until a `wanted` event. Check for such events once more
    /// after this call.
    pub fn doze(&mut self, wanted: News) {
        self.bell.doze(&self.write, write::GUEST_NAP, wanted);
    }

    /// Says that the guest is awake.
    pub fn wake(&mut self) {
        self.bell.wake(&self.write, write::GUEST_NAP);
    }

    /// Whether a `wanted` event may have happened since the last read. Streams already reported as
    /// reclaimed are ignored.
    pub fn has_news(&self, wanted: News) -> bool {
        let news = |(writer, cursor): (ServerId, &Cursor)| {
            let exposed = self.word(writer, read::EXPOSED_AT, Ordering::Acquire);
            wanted.has(News::of(writer))
                && !cursor.lost
                && (exposed > cursor.at || self.overtaken(writer))
        };
        let synced = |(writer, known): (ServerId, &u64)| {
            self.read.load(self.geometry.synced_word(writer), Ordering::Acquire) != *known
        };
        self.read.load(read::DROPS, Ordering::Acquire) != self.drops
            || ServerId::all(self.geometry.n).zip(&self.synced).any(synced)
            || ServerId::all(self.geometry.n).zip(&self.cursors).any(news)
    }

    /// Whether the host sleeps and must be rung to see what was written since the last call.
    pub fn must_ring(&mut self) -> bool {
        // A host that is awake looks once more before it sleeps.
        std::mem::take(&mut self.unrung)
            && self.bell.must_ring(&self.read, read::HOST_NAP, News::ELSE)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shared_registers::crypto::ClusterId;
    use shared_registers::host_side::{Counter, HostRegisters, Taken};
    use shared_registers::limits::RegisterLimits;
    use shared_registers::words::VecWords;

    use super::*;

    #[test]
    fn a_head_that_was_impossible_once_is_taken_when_it_is_reached() {
        let (ring_bytes, write_ring_bytes) = (1 << 22, 1 << 22);
        let limits = RegisterLimits { max_payload_bytes: 64, ring_bytes, write_ring_bytes };
        let geometry = Geometry { n: 3, server: ServerId(0), cluster: ClusterId([1; 32]), limits };
        let words = |bytes: u64| Arc::new(VecWords::new((bytes / 8) as usize));
        let read = words(geometry.read_file_bytes());
        let file = words(geometry.write_file_bytes());
        let mut host = HostRegisters::create(geometry, read.clone(), file.clone()).unwrap();
        // A compromised guest leaves a head that a clean one after it will reach exactly.
        let frames = (1 << 22) / 72 + 5;
        file.store(write::HEAD, 72 * frames, Ordering::Release);
        assert!(matches!(host.take(), Taken::Nothing));
        assert_eq!(host.counter(Counter::BadHead), 1);
        let mut guest = GuestRegisters::attach(geometry, read, file).unwrap();
        assert!(guest.drained());
        for seq in 1..=frames {
            guest.write(Seq(seq), &[7; 42]).unwrap();
            assert!(host.has_frames(), "frame {seq} of {frames}");
            assert!(matches!(host.take(), Taken::Frame(_)));
            host.consume();
        }
    }
}
