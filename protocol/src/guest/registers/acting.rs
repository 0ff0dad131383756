//! What a guest needs of its register files to take part. Frames go into the write file. The host's
//! state, drop notices and counters come from the read file.

use std::sync::atomic::Ordering;

use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::layout::{
    DropReason, FRAME_HEADER_BYTES, FRAME_MAGIC, Geometry, floor_from_word, hint_word,
    question_word, read, write,
};
use shared_registers::limits::MAX_ORDERS_PER_BATCH;
use shared_registers::ticket::QUESTION_BYTES;
use shared_registers::words::{News, Words, WordsMut, padded};

use super::{Cursor, GuestRegisters};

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

/// Records that were wanted are reclaimed (section 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the host has reclaimed the next record; restore a snapshot to continue")]
pub struct Reclaimed;

impl<R: Words, W: WordsMut> GuestRegisters<R, W> {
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

    /// R13: whether the local host has started, and admits nothing until its peers have answered.
    pub fn is_unconfirmed(&self) -> bool {
        self.read.load(read::UNCONFIRMED, Ordering::Relaxed) != 0
    }

    /// R12: a bit mask of the hosts that have another history than the local one.
    pub fn differing(&self) -> u32 {
        floor_from_word(self.read.load(read::DIFFERING, Ordering::Acquire)).unwrap_or(0)
    }

    /// R6: the last time that the local host recovered together with enough others that answered
    /// requests may have been lost.
    pub fn lost_at(&self) -> Option<Micros> {
        Some(Micros(self.read.load(read::LOST_AT, Ordering::Relaxed))).filter(|at| at.0 != 0)
    }

    /// How often the local host has found its read file damaged, and when it last did.
    pub fn mended(&self) -> (u64, Micros) {
        let word = |which| self.read.load(which, Ordering::Relaxed);
        (word(read::MENDED), Micros(word(read::MENDED_AT)))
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
    pub(crate) fn votes_count_at_once(&self) -> bool {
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

    /// S16: zeroes the write file's ring, except for the frames that the host has yet to take.
    pub fn erase_consumed_frames(&mut self) {
        let ring = self.geometry.frame_ring();
        let waiting = self.head.wrapping_sub(self.read.load(read::CONSUMED, Ordering::Acquire));
        for ahead in (0..ring.bytes.saturating_sub(waiting)).step_by(8) {
            let at = self.head.wrapping_add(ahead);
            // A store into a page that is zero already would only cause a write to the disk.
            if ring.get_word(&self.write, at) != 0 {
                ring.put(&self.write, at, &[0; 8]);
            }
        }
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

    /// Whether the host takes no frame because the own stream's ring is full.
    pub fn stream_full(&self) -> bool {
        self.read.load(read::STREAM_FULL, Ordering::Relaxed) != 0
    }

    /// E2: writes a question into a slot.
    pub(crate) fn ask(&mut self, slot: usize, question: &[u8; QUESTION_BYTES]) {
        for (word, bytes) in (question_word(slot)..).zip(question.as_chunks().0) {
            self.write.store(word, u64::from_le_bytes(*bytes), Ordering::Relaxed);
        }
        let asked = self.write.load(write::ASKED, Ordering::Relaxed).wrapping_add(1);
        self.write.store(write::ASKED, asked, Ordering::Release);
        self.unrung = true;
    }

    /// E2: copies the ticket and the check out of a slot.
    pub(crate) fn answer(&self, slot: usize) -> [[u8; 32]; 2] {
        let mut answer = [[0; 32]; 2];
        let words = self.geometry.answer_word(slot)..;
        for (word, bytes) in words.zip(answer.as_flattened_mut().as_chunks_mut().0) {
            *bytes = self.read.load(word, Ordering::Relaxed).to_le_bytes();
        }
        answer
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
            || self.has_new_offer()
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
