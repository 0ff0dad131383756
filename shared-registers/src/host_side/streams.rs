//! Keeps each server's *stream*, its append-only log of records, in a ring buffer of the read file.
//! The guest reads that file without locks, and the host reloads it after a crash.
//!
//! A record is first *appended*. It *counts* once no sync is due for it. It is *exposed* to the
//! guest once its causal past is, which its vector clock `seen` names. So no guest reads a vote
//! before the proposal (R4). It is *reclaimed* after a stable checkpoint covers it. A host that
//! lacks records which its peers have reclaimed *jumps* over them (section 6).
//!
//! **Reclaiming is lazy.** Records below a stable checkpoint stay until [`HostRegisters::append`]
//! needs their space, which gives slow readers as much time as possible. Only the module `erasing`
//! reclaims sooner. The host raises the reclaim mark, executes a fence, and only then overwrites. A
//! reader copies, executes a fence and rereads the mark. If the mark is unchanged, the copy is valid.
//!
//! **The host may be killed between any two stores.** The module `reloading` says how the next
//! start finds the records all the same.
//!
//! **The header on disk must never refer to overwritten bytes** (R6). Otherwise a power failure
//! could destroy a whole stream. A record is therefore overwritten only after a reclaim mark beyond
//! it was synced. In sync-first mode the host waits for that sync. Otherwise it runs in the
//! background ([`HostRegisters::begin_sync`]), far enough ahead that appends rarely wait.
//!
//! **In sync-first mode** ([`HostRegisters::syncs_first`], R10) a record of the host's own stream
//! counts only after a sync ([`HostRegisters::commit`]). Until then it is neither exposed nor sent.
//! A copy of another server's record may count at once. `COPIED_SEQ` is stored after the sync for
//! both, so on disk it never includes a missing record. The exposed counts may, so a restart works
//! them out anew.
//!
//! `docs/internals/protocol` has the rules that labels such as R4 name, and a glossary.

mod erasing;
mod reloading;

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use super::{Fingerprint, HostRegisters, StreamFull, TRAILER_BYTES};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::ids::{Seq, ServerId, Term};
use crate::layout::{hint_word, read, stream_word};
use crate::limits::{MAX_RECORDS, RECLAIM_AHEAD};
use crate::record::{self, Body, Checkpoint, Record, Stamp};
use crate::words::{News, Words, WordsMut, padded};

/// The host's index of one stream. The size of the ring bounds all its collections.
///
/// All counts include reclaimed records, and `first <= stable <= exposed <= counted <= appended`.
pub(super) struct Stream {
    /// The offset of each stored record, followed by the end offset of the last one. A record's
    /// trailer (T1) counts as a part of it.
    pub(super) places: VecDeque<u64>,
    /// The fingerprint of each stored record, to compare histories with peers. They are kept in
    /// memory, so that later damage to the file cannot change them (R12).
    pub(super) fingerprints: VecDeque<Fingerprint>,
    /// The number of reclaimed records.
    first: u64,
    /// The number of appended records.
    appended: u64,
    /// How many of the appended records count: all except those that wait for a sync (R6).
    counted: u64,
    /// The number of records that the guest may read.
    pub(super) exposed: u64,
    /// The number of records that the last stable checkpoint covers.
    pub(super) stable: u64,
    /// The number of records that the last checkpoint with synced claims covers. Reclaiming more
    /// could, after a power failure, leave no checkpoint to which a peer can jump (R6).
    released: u64,
    /// The highest term among the reclaimed CHANGEs (R1).
    changed: Option<Term>,
    /// For each stored CHANGE, its record number and the highest term up to it.
    changes: VecDeque<(u64, Term)>,
    /// `seen` of the records that are copied and not exposed.
    waiting: VecDeque<Box<[u64]>>,
    /// The header on disk refers to nothing before this offset (R6).
    pub(super) safe: u64,
    erasure: erasing::Erasure,
}

impl Stream {
    /// An empty stream with `first` reclaimed records. The next record goes to offset `at`.
    pub(super) fn empty(first: u64, at: u64, changed: Option<Term>) -> Stream {
        Stream {
            places: VecDeque::from([at]),
            fingerprints: VecDeque::new(),
            first,
            appended: first,
            counted: first,
            exposed: first,
            stable: first,
            released: first,
            changed,
            changes: VecDeque::new(),
            waiting: VecDeque::new(),
            safe: at,
            erasure: erasing::Erasure::default(),
        }
    }

    /// The offset at which record `seq` begins. For the next record, that is the stream's end.
    pub(super) fn place(&self, seq: u64) -> u64 {
        self.places[(seq - 1 - self.first) as usize]
    }

    pub(super) fn end(&self) -> u64 {
        self.places[self.places.len() - 1]
    }

    /// How many records begin before offset `at`, including reclaimed ones.
    pub(super) fn records_before(&self, at: u64) -> u64 {
        // Each append calls this, nearly always for an offset before all stored records. That case
        // skips the search.
        let stored =
            (at > self.places[0]).then(|| self.places.partition_point(|place| *place < at));
        self.appended.min(self.first + stored.unwrap_or(0) as u64)
    }

    /// The highest CHANGE term among the first `upto` records, whether stored or reclaimed.
    fn last_change(&self, upto: u64) -> Option<Term> {
        let here = self.changes.iter().rev().find(|(seq, _)| *seq <= upto);
        here.map_or(self.changed, |(_, term)| Some(*term))
    }

    /// Adds the next record, which ends at offset `end`.
    fn push(&mut self, record: &Record<'_>, fingerprint: Fingerprint, end: u64) {
        self.fingerprints.push_back(fingerprint);
        self.places.push_back(end);
        self.erasure.look_for_request(record);
        if let Some(term) = record.change() {
            let highest = self.last_change(self.appended).max(Some(term)).unwrap_or(term);
            self.changes.push_back((record.stamp.seq.0, highest));
        }
        self.appended += 1;
    }

    /// Removes all records after the first `upto`.
    fn truncate(&mut self, upto: u64) {
        self.places.truncate((upto - self.first) as usize + 1);
        self.fingerprints.truncate((upto - self.first) as usize);
        self.changes.retain(|(seq, _)| *seq <= upto);
        self.waiting.truncate((upto - self.exposed) as usize);
        self.appended = upto;
        self.counted = self.counted.min(upto);
    }

    /// Removes the oldest stored record.
    fn pop(&mut self) {
        self.places.pop_front();
        self.fingerprints.pop_front();
        self.first += 1;
        // `changes` holds the highest term so far, so this never lowers `changed`.
        if let Some((_, term)) = self.changes.front().filter(|(seq, _)| *seq <= self.first) {
            self.changed = Some(*term);
            self.changes.pop_front();
        }
    }
}

/// The low bits of a term's word, which hold the term plus 1.
const TERM_BITS: u32 = 48;
const TERM_MASK: u64 = (1 << TERM_BITS) - 1;

/// Encodes a term as a word, with 0 for `None`. No record checksum covers this word, so its upper
/// 16 bits are a checksum. Terms increase by one, so 48 bits are enough.
fn to_word(term: Option<Term>) -> u64 {
    term.map_or(0, |term| with_checksum(term.next().0))
}

fn with_checksum(value: u64) -> u64 {
    let value = value & TERM_MASK;
    u64::from(crc32fast::hash(&value.to_le_bytes())) << TERM_BITS | value
}

/// Decodes a term. The outer `None` means that the word is damaged.
fn from_word(word: u64) -> Option<Option<Term>> {
    let value = word & TERM_MASK;
    (word == 0 || word == with_checksum(value)).then(|| value.checked_sub(1).map(Term))
}

impl<R: WordsMut, W: Words> HostRegisters<R, W> {
    fn load(&self, writer: ServerId, which: usize) -> u64 {
        self.read.load(stream_word(writer, which), Ordering::Relaxed)
    }

    /// Stores a word of a stream's state, ordered after all earlier stores.
    fn store(&self, writer: ServerId, which: usize, value: u64) {
        self.read.store(stream_word(writer, which), value, Ordering::Release);
    }

    /// Zeroes the word after the last record, so that recovery stops there. The bytes there may
    /// look like a record: one that a kill left uncounted, or a payload of the previous lap. The
    /// last record's `trailer` goes into the same write.
    pub(super) fn mark_end(&self, writer: ServerId, trailer: &[u8]) {
        let stream = &self.streams[writer.index()];
        let ring = self.geometry.stream_ring(writer);
        // In a ring without a free byte, the mark would overwrite the first record.
        let mark = if self.lasts && stream.end() - stream.safe < ring.bytes { 8 } else { 0 };
        let mut bytes = [0; TRAILER_BYTES as usize + 8];
        bytes[..trailer.len()].copy_from_slice(trailer);
        ring.put(&self.read, stream.end() - trailer.len() as u64, &bytes[..trailer.len() + mark]);
    }

    /// Sets the record count to `copied` and zeroes the rest of the ring.
    fn trim_ring(&self, writer: ServerId, copied: u64) {
        self.store(writer, read::COPIED_SEQ, copied);
        let stream = &self.streams[writer.index()];
        let ring = self.geometry.stream_ring(writer);
        // The disk may still say that the stream begins with records that are reclaimed.
        let from = if self.lasts { stream.safe } else { stream.places[0] };
        ring.clear_but(&self.read, from, stream.end() - from);
    }

    /// The number of reclaimed records of `writer`.
    pub fn first(&self, writer: ServerId) -> Seq {
        Seq(self.streams[writer.index()].first)
    }

    /// The number of records of `writer` that count, including reclaimed ones.
    pub fn copied(&self, writer: ServerId) -> Seq {
        Seq(self.streams[writer.index()].counted)
    }

    /// The number of appended records of `writer`, including those that wait for a sync (R6).
    pub fn appended(&self, writer: ServerId) -> Seq {
        Seq(self.streams[writer.index()].appended)
    }

    /// Lets all appended records of `writer` count, and says so in the header. A host that syncs
    /// first may call this only after the sync (R10).
    pub(super) fn count_appended(&mut self, writer: ServerId) {
        let stream = &mut self.streams[writer.index()];
        if stream.counted < stream.appended || self.unsynced_copies {
            stream.counted = stream.appended;
            let seq = stream.counted;
            let end = stream.end();
            self.store(writer, read::COPIED_AT, end);
            self.store(writer, read::COPIED_SEQ, seq);
            // Each record without a trailer changes the room that the guest is shown (T3).
            if self.missing_trailers(writer) > 0 {
                self.publish_stable(writer);
            }
        }
    }

    /// The number of records of `writer` exposed to the guest, including reclaimed ones.
    pub fn exposed(&self, writer: ServerId) -> Seq {
        Seq(self.streams[writer.index()].exposed)
    }

    /// Per stream, how many records are exposed. A new record gets this as its `seen` (R4).
    pub fn exposed_all(&self) -> Box<[u64]> {
        self.streams.iter().map(|s| s.exposed).collect()
    }

    /// The highest CHANGE term among the first `upto` records of `writer` (R1). `upto` must be at
    /// least the number of reclaimed records.
    pub fn last_change(&self, writer: ServerId, upto: Seq) -> Option<Term> {
        let stream = &self.streams[writer.index()];
        assert!(upto.0 >= stream.first, "the record was reclaimed");
        stream.last_change(upto.0)
    }

    /// Three maxima over all streams: stored records, unexposed records and stored CHANGEs.
    pub fn longest(&self) -> [usize; 3] {
        let most = |length: fn(&Stream) -> usize| self.streams.iter().map(length).max();
        let lengths: [fn(&Stream) -> usize; 3] =
            [|s| s.places.len() - 1, |s| s.waiting.len(), |s| s.changes.len()];
        lengths.map(|length| most(length).unwrap_or(0))
    }

    /// Appends the next record of a stream without exposing it. If space is needed, reclaims
    /// records that a stable checkpoint covers.
    pub fn append(&mut self, record: &Record<'_>, bytes: &[u8]) -> Result<(), StreamFull> {
        let writer = record.stamp.writer;
        let ring = self.geometry.stream_ring(writer);
        let stream = &self.streams[writer.index()];
        assert_eq!(record.stamp.seq.0, stream.appended + 1, "record out of sequence");
        let at = stream.end();
        let trailer = self.new_trailer(stream.end(), bytes);
        let trailer = trailer.as_ref().map_or(&[][..], |trailer| trailer);
        let len = padded(bytes.len() + trailer.len());
        if !self.make_room(writer, len) {
            return Err(StreamFull(writer));
        }
        ring.put(&self.read, at, bytes);
        let stream = &mut self.streams[writer.index()];
        stream.push(record, Fingerprint::of(record, bytes), at + len);
        stream.waiting.push_back(record.stamp.seen.clone());
        self.note_if_old(&record.stamp);
        self.mark_end(writer, trailer);
        let shows = self.shows_copies || broken(Canary::R10ShowsToAll);
        let is_copy = writer != self.geometry.server;
        if !self.syncs_first || broken(Canary::R10CountsUnsynced) {
            self.count_appended(writer);
        } else if shows && is_copy && !self.recovering() && !self.uncounted {
            // Show the copy unsynced, so that one sync covers both the copy and the guest's vote
            // for it. `COPIED_SEQ` waits for that sync, or a power failure would look like damage
            // (R10).
            self.streams[writer.index()].counted += 1;
            self.store(writer, read::COPIED_AT, at + len);
            self.unsynced_copies = true;
            if broken(Canary::R10CountsCopy) {
                self.count_appended(writer);
            }
        } else {
            self.uncounted = true;
        }
        Ok(())
    }

    /// Reclaims the oldest records of `writer` until `len` bytes are free, but only up to the
    /// stable checkpoint (section 6). Returns whether there is enough space.
    fn make_room(&mut self, writer: ServerId, len: u64) -> bool {
        let ring = self.geometry.stream_ring(writer);
        let stream = &self.streams[writer.index()];
        let end = stream.end() + len;
        let has_room = |place: u64| end - place <= ring.bytes;
        if has_room(if self.lasts { stream.safe } else { stream.places[0] }) {
            return true;
        }
        if !has_room(stream.place(stream.stable + 1)) {
            // Only the next stable checkpoint can free enough space (R7).
            return false;
        }
        // A sync is expensive, so reclaim extra space with each one.
        self.reclaim(writer, len + if self.syncs_first { ring.bytes / RECLAIM_AHEAD } else { 0 });
        if self.syncs_first {
            // No background sync runs in this mode, and the header on disk must stop referring to
            // the reclaimed records before they are overwritten (R6).
            self.must_sync();
            self.streams.iter_mut().for_each(|stream| stream.safe = stream.places[0]);
        }
        self.starved = self.lasts && !has_room(self.streams[writer.index()].safe);
        !self.starved
    }

    /// Reclaims records of `writer` until `len` bytes are free, at most up to the stable
    /// checkpoint.
    pub(super) fn reclaim(&mut self, writer: ServerId, len: u64) {
        let ring = self.geometry.stream_ring(writer);
        let stream = &self.streams[writer.index()];
        let in_the_way = stream.records_before((stream.end() + len).saturating_sub(ring.bytes));
        self.reclaim_upto(writer, in_the_way.min(self.reclaimable(writer)));
    }

    /// How many records of `writer` may be reclaimed, including those that are.
    fn reclaimable(&self, writer: ServerId) -> u64 {
        let stream = &self.streams[writer.index()];
        // With background syncs, the claims of the stable checkpoint may not be on the disk yet.
        if self.syncs_later() { stream.released } else { stream.stable }
    }

    /// Reclaims the first `upto` records of `writer`, which must be [reclaimable](Self::reclaimable).
    fn reclaim_upto(&mut self, writer: ServerId, upto: u64) {
        let count = upto.saturating_sub(self.streams[writer.index()].first) as usize;
        self.summarise(writer, count);
        (0..count).for_each(|_| self.streams[writer.index()].pop());
        self.publish_first(writer);
        self.header_changed = true;
        // Readers must be able to see the raised mark before an append overwrites these records.
        self.read.fence();
    }

    /// Discards unexposed records, because every host may have lost their causal past (R6). Returns
    /// the streams that were truncated.
    pub fn forget_unexposed(&mut self) -> Vec<ServerId> {
        let all = ServerId::all(self.geometry.n);
        let cut = |writer: &ServerId| {
            let stream = &mut self.streams[writer.index()];
            let has_unexposed = stream.exposed < stream.appended;
            if has_unexposed {
                stream.truncate(stream.exposed);
                let copied = stream.appended;
                let end = stream.end();
                self.trim_ring(*writer, copied);
                self.store(*writer, read::COPIED_AT, end);
            }
            has_unexposed
        };
        all.filter(cut).collect()
    }

    fn publish_first(&self, writer: ServerId) {
        let stream = &self.streams[writer.index()];
        self.store(writer, read::FIRST_SEQ, stream.first);
        self.store(writer, read::CHANGED, to_word(stream.changed));
        self.store(writer, read::FIRST_AT, stream.places[0]);
    }

    /// Marks `cut` as stable. It gives the number of reclaimable records per stream (section 6).
    pub fn set_stable(&mut self, cut: &[u64]) {
        for (writer, cut) in ServerId::all(self.geometry.n).zip(cut) {
            // A stable cut is always exposed. Keep unexposed records regardless of a peer's cut.
            let stream = &mut self.streams[writer.index()];
            let cut = if broken(Canary::S6Reclaim) { u64::MAX } else { *cut };
            stream.stable = stream.stable.max(stream.exposed.min(cut));
            self.publish_stable(writer);
        }
    }

    /// Allows reclaiming up to `cut`. Call this once the claims that make `cut` stable are on the
    /// disk (R6).
    pub fn release(&mut self, cut: &[u64]) {
        for (stream, cut) in self.streams.iter_mut().zip(cut) {
            stream.released = stream.stable.min(*cut);
        }
    }

    /// Tells the guest where the stable cut lies. The offset is lowered by the trailers that later
    /// records lack, so that guests compute the same room with and without tags (T3).
    fn publish_stable(&self, writer: ServerId) {
        let stream = &self.streams[writer.index()];
        let missing = self.missing_trailers(writer);
        let seq = stream.stable;
        let at = stream.place(stream.stable + 1).wrapping_sub(missing);
        self.read.store(hint_word(writer, read::STABLE_SEQ), seq, Ordering::Relaxed);
        self.read.store(hint_word(writer, read::STABLE_AT), at, Ordering::Relaxed);
    }

    /// Advances each stream that is behind `cut` to it (section 6). The cut is causally closed, and
    /// the records before it are gone everywhere. `changed` gives each stream's
    /// [`Self::last_change`] at the cut. This server's own stream jumps only during recovery (R6),
    /// because no other host appends to it. Returns whether any stream jumped. The caller must then
    /// call [`Self::expose`].
    pub fn jump(&mut self, cut: &[u64], changed: &[Option<Term>]) -> bool {
        let mut any = false;
        self.commit();
        for (writer, (cut, changed)) in ServerId::all(self.geometry.n).zip(cut.iter().zip(changed))
        {
            let stream = &self.streams[writer.index()];
            let own = writer == self.geometry.server && !self.recovering();
            if stream.appended >= *cut || own {
                continue;
            }
            assert!(*cut <= MAX_RECORDS, "the caller validates a peer's cut");
            let end = stream.end();
            let changed = stream.last_change(stream.appended).max(*changed);
            // Leave the new `CHANGED` where a restart can find it. Adding 1 keeps the word from
            // being 0, which means that no jump is under way.
            self.store(writer, read::ARRIVING, to_word(changed).saturating_add(1));
            // This store commits the jump, even if the process is killed right after it.
            self.store(writer, read::FIRST_SEQ, *cut);
            self.finish_jump(writer, *cut);
            let safe = self.streams[writer.index()].safe;
            self.streams[writer.index()] = Stream { safe, ..Stream::empty(*cut, end, changed) };
            self.publish_stable(writer);
            any = true;
            self.header_changed = true;
        }
        if any {
            // One of the skipped records may have asked for an erasure (S16).
            self.make_all_old();
        }
        if any && self.syncs_first {
            // The header on disk must show the jump before the old records are overwritten (R6).
            self.must_sync();
            self.streams.iter_mut().for_each(|stream| stream.safe = stream.places[0]);
        }
        any
    }

    /// Updates the other header words after a jump has set FIRST_SEQ. Idempotent.
    fn finish_jump(&self, writer: ServerId, first: u64) {
        self.read.fence();
        let end = self.load(writer, read::COPIED_AT);
        let changed = self.load(writer, read::ARRIVING).saturating_sub(1);
        self.store(writer, read::CHANGED, changed);
        self.store(writer, read::FIRST_AT, end);
        self.store(writer, read::EXPOSED_SEQ, first);
        self.store(writer, read::EXPOSED_AT, end);
        // This store completes the jump.
        self.store(writer, read::COPIED_SEQ, first);
        self.store(writer, read::ARRIVING, 0);
        // Readers must be able to see the jump before an append overwrites what they are copying.
        self.read.fence();
    }

    /// Exposes every record whose causal past is exposed (R4). Returns the streams that grew.
    pub fn expose(&mut self) -> News {
        self.advance_exposed(true)
    }

    /// Exposes records until none is left whose causal past is exposed. A record of one stream can
    /// unblock another stream, so this takes several passes. Only `publish` tells the guest.
    fn advance_exposed(&mut self, publish: bool) -> News {
        let mut news = News::default();
        loop {
            let mut progress = false;
            for writer in ServerId::all(self.geometry.n) {
                while self.exposable(writer) {
                    let stream = &mut self.streams[writer.index()];
                    stream.waiting.pop_front();
                    stream.exposed += 1;
                    let seq = stream.exposed;
                    let end = stream.place(seq + 1);
                    let word = |which| stream_word(writer, which);
                    if publish {
                        self.read.store(word(read::EXPOSED_SEQ), seq, Ordering::Relaxed);
                        self.read.store(word(read::EXPOSED_AT), end, Ordering::Release);
                    }
                    progress = true;
                    news |= News::of(writer);
                }
            }
            if !progress {
                return news;
            }
        }
    }

    /// Whether the next unexposed record of `writer` counts, and its causal past is exposed (R4).
    fn exposable(&self, writer: ServerId) -> bool {
        let stream = &self.streams[writer.index()];
        let waiting = stream.waiting.front().filter(|_| stream.exposed < stream.counted);
        waiting.is_some_and(|seen| {
            let shown = |(seen, stream): (&u64, &Stream)| *seen <= stream.exposed;
            broken(Canary::R4Exposure) || seen.iter().zip(&self.streams).all(shown)
        })
    }

    /// Copies record `seq` of `writer` to the end of `out`, if it is here.
    pub fn record(&self, writer: ServerId, seq: Seq, out: &mut Vec<u8>) -> bool {
        let stream = &self.streams[writer.index()];
        if seq.0 <= stream.first || seq.0 > stream.appended {
            return false;
        }
        let ring = self.geometry.stream_ring(writer);
        let at = stream.place(seq.0);
        let len = (ring.get_word(&self.read, at) & 0xffff_ffff) as usize;
        ring.get(&self.read, at, len, out);
        true
    }

    /// The checkpoint claim in record `seq` of `writer`, if the record is stored and has one. Reads
    /// only one word of a record without a claim. `bytes` is a scratch buffer.
    pub fn claim(
        &self,
        writer: ServerId,
        seq: Seq,
        bytes: &mut Vec<u8>,
    ) -> Option<(Stamp, Checkpoint)> {
        let stream = &self.streams[writer.index()];
        if seq.0 <= stream.first || seq.0 > stream.appended {
            return None;
        }
        let n = self.geometry.n;
        let ring = self.geometry.stream_ring(writer);
        let body = stream.place(seq.0) + (record::HEADER_BYTES + 8 * n) as u64;
        let [kind, flags, ..] = ring.get_word(&self.read, body).to_le_bytes();
        if !record::claims([kind, flags]) {
            return None;
        }
        bytes.clear();
        self.record(writer, seq, bytes);
        let record = Record::decode(bytes, n).ok()?;
        match Body::decode(record.body, n) {
            Ok(Body::Accept(accept)) => accept.checkpoint.map(|claim| (record.stamp, claim)),
            _ => None,
        }
    }
}
