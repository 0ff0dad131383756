//! Rebuilds the index of each stream from the read file of an earlier run, as a database replays its
//! log. That run may have ended at any store, and the disk may have lost its last writes. A start
//! must keep every record that a peer or the guest may have seen, or else report damage (R6).
//!
//! **The host may be killed between any two stores.** A record count and its offset are separate
//! stores. After a restart the count is authoritative, and the offset is recomputed. The scan
//! starts at the stored offset of the first record. That record's own number says how many are
//! reclaimed. A jump takes effect with the one store that raises the reclaimed count above
//! the copied count. A restart completes such a jump.
//!
//! **Most syncs with durability `disk` skip the header**, which saves a write. A start therefore
//! also keeps the intact records beyond the count.
//!
//! `docs/internals/protocol` has the rules that labels such as R6 name, and a glossary.

use super::{Stream, from_word};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::host_side::{Fingerprint, HostRegisters, ReopenError};
use crate::ids::ServerId;
use crate::layout::read;
use crate::limits::{MAX_PLACE, MAX_RECORDS};
use crate::record::Record;
use crate::words::{Words, WordsMut, padded};

impl<R: WordsMut, W: Words> HostRegisters<R, W> {
    /// Reloads a stream from the file of an earlier run. If that run synced first, the stored
    /// exposed count may include lost copies. It is then ignored, and the caller must call
    /// [`Self::expose_anew`].
    pub(in crate::host_side) fn scan(&mut self, writer: ServerId) -> Result<(), ReopenError> {
        let reclaimed = self.load(writer, read::FIRST_SEQ);
        // More reclaimed than copied records means that a kill interrupted a jump, if `ARRIVING`
        // confirms that. Otherwise it is damage, which `find` reports.
        let jumping = reclaimed > self.load(writer, read::COPIED_SEQ);
        if jumping && reclaimed <= MAX_RECORDS && self.load(writer, read::ARRIVING) != 0 {
            self.finish_jump(writer, reclaimed);
        }
        self.store(writer, read::ARRIVING, 0);
        let exposed = if self.syncs_first { 0 } else { self.load(writer, read::EXPOSED_SEQ) };
        match self.find(writer, exposed) {
            (stream, None) if self.syncs_first => {
                self.streams[writer.index()] = Stream { exposed: stream.first, ..stream };
                Ok(())
            }
            (stream, None) if (stream.first..=stream.appended).contains(&exposed) => {
                self.install(writer, Stream { exposed, ..stream });
                Ok(())
            }
            (stream, seq) => {
                Err(ReopenError::Damaged { writer, seq: seq.unwrap_or(stream.appended) })
            }
        }
    }

    /// Exposes all reloaded records that have their causal past. Only the result is published,
    /// because the guest may be running. An own record without its past is dropped unless the
    /// header counts it: its sync has not ended, so it has not left this host (R10).
    pub(in crate::host_side) fn expose_anew(&mut self) {
        self.advance_exposed(false);
        for writer in ServerId::all(self.geometry.n) {
            let empty = Stream::empty(0, 0, None);
            let mut stream = std::mem::replace(&mut self.streams[writer.index()], empty);
            if writer == self.geometry.server && !broken(Canary::R10KeepsVote) {
                stream.truncate(stream.exposed.max(self.load(writer, read::COPIED_SEQ)));
            }
            stream.waiting.shrink_to_fit();
            self.lost_copies |= stream.exposed < self.load(writer, read::EXPOSED_SEQ);
            self.install(writer, stream);
            self.trim_ring(writer, self.appended(writer).0);
        }
    }

    /// Keeps the intact prefix of a stream, unexposed (R6). Zeroes the rest of the ring, so that
    /// stale bytes after newly appended records are never mistaken for a record.
    pub(in crate::host_side) fn salvage(&mut self, writer: ServerId) {
        let (stream, _) = self.find(writer, 0);
        let copied = stream.appended;
        // With this sequence of stores, a restart after a kill finds only records that exist.
        self.install(writer, Stream { exposed: stream.first, ..stream });
        self.store(writer, read::ARRIVING, 0);
        self.trim_ring(writer, copied);
    }

    /// Whether a reopened stream continues beyond its count. The header may then be the disk's old
    /// copy, as after a disk was detached and mounted again without a reboot.
    pub fn has_uncounted(&self, writer: ServerId) -> bool {
        let at = self.streams[writer.index()].end();
        let next = self.appended(writer).next();
        self.intact_record(writer, at, u64::MAX, &mut vec![])
            .is_some_and(|(record, _)| record.stamp.seq == next)
    }

    /// Returns the intact prefix of a stream, and the number of the first damaged record, if any.
    /// Records after `exposed` wait for their causal past.
    fn find(&self, writer: ServerId, exposed: u64) -> (Stream, Option<u64>) {
        let word = |which| self.load(writer, which);
        let reclaimed = word(read::FIRST_SEQ);
        let copied = word(read::COPIED_SEQ);
        let first_at = word(read::FIRST_AT);
        let end = word(read::COPIED_AT);
        let ring = self.geometry.stream_ring(writer);
        let nothing = || (Stream::empty(0, 0, None), Some(copied));
        let fits = end.checked_sub(first_at).is_some_and(|bytes| bytes <= ring.bytes);
        let counts_are_possible = reclaimed <= copied && copied <= MAX_RECORDS;
        if !fits || !counts_are_possible || first_at % 8 != 0 || end > MAX_PLACE {
            return nothing();
        }
        let Some(changed) = from_word(word(read::CHANGED)) else { return nothing() };
        let changed = changed.filter(|_| !broken(Canary::S6Changed));
        // The first record may have missed the disk. Reclaimed records still count then: otherwise
        // recovery would drop every synced record of other streams that has seen one of them.
        let torn = || (Stream::empty(reclaimed, first_at, changed), Some(copied));
        let mut stream = Stream::empty(copied, first_at, changed);
        let mut bytes = Vec::new();
        if end > first_at {
            // An uncounted first record was never admitted, so the stream is then empty.
            let first = self.intact_record(writer, first_at, end, &mut bytes);
            let Some((record, _)) = first else {
                // If the header counts no stored record, only an unsynced copy is missing, which is
                // no damage (R10).
                return if self.syncs_first && reclaimed == copied {
                    (stream, None)
                } else {
                    torn()
                };
            };
            let seq = record.stamp.seq.0;
            // The record's own number says where the stream begins. After a kill while reclaiming,
            // `FIRST_AT` may still point to a record that `FIRST_SEQ` counts as reclaimed.
            if seq != copied + 1 {
                stream = Stream::empty(seq.saturating_sub(1), first_at, changed);
            }
        }
        if stream.first > reclaimed {
            return torn();
        }
        // Most syncs skip the header, so intact records may follow those that it counts. The scan
        // then goes on to the first bad record, which is damage only if it was counted.
        let count_lags = self.syncs_first || self.recovering();
        let end = if count_lags { first_at + ring.bytes } else { end };
        let mut damaged = None;
        while stream.appended < copied || count_lags {
            let seq = stream.appended + 1;
            let at = stream.end();
            let (record, behind) = match self.intact_record(writer, at, end, &mut bytes) {
                Some((record, behind)) if record.stamp.seq.0 == seq => (record, behind),
                _ => {
                    damaged = (seq <= copied).then_some(seq);
                    break;
                }
            };
            let first_word = ring.get_word(&self.read, at).to_le_bytes();
            stream.push(&record, Fingerprint::of(&record, &first_word), behind);
            if seq > exposed {
                stream.waiting.push_back(record.stamp.seen);
            }
        }
        if stream.appended < reclaimed {
            return torn();
        }
        // The count of reclaimed records has no checksum and may be too high, so intact records
        // below it are kept (T4). The exception is a CHANGE that `changed`, which has a checksum,
        // shows to be reclaimed. A CHANGE, with which a writer leaves a term, would otherwise count
        // both as reclaimed and as stored, so the records up to it are removed.
        let is_reclaimed = |stream: &Stream| {
            let change = stream.changes.front().map(|(_, term)| *term);
            let holds_reclaimed_change = change.is_some() && change == changed;
            holds_reclaimed_change || broken(Canary::T4Reclaimed)
        };
        while stream.first < reclaimed && is_reclaimed(&stream) {
            if stream.first >= exposed {
                stream.waiting.pop_front();
            }
            stream.pop();
        }
        stream.stable = stream.first;
        stream.counted = stream.appended;
        (stream, damaged)
    }

    /// Makes a reloaded stream the current one and publishes its state.
    fn install(&mut self, writer: ServerId, stream: Stream) {
        let end = stream.end();
        let exposed = stream.exposed;
        let exposed_at = stream.place(exposed + 1);
        // The caller syncs a newly opened file before it appends anything.
        let safe = stream.places[0];
        self.streams[writer.index()] = Stream { safe, ..stream };
        self.store(writer, read::EXPOSED_SEQ, exposed);
        self.store(writer, read::COPIED_AT, end);
        self.store(writer, read::EXPOSED_AT, exposed_at);
        self.publish_first(writer);
        self.publish_stable(writer);
    }

    /// Returns the record of `writer` at offset `at` and its end offset, if the record is intact
    /// and does not extend beyond `end`.
    fn intact_record<'a>(
        &self,
        writer: ServerId,
        at: u64,
        end: u64,
        bytes: &'a mut Vec<u8>,
    ) -> Option<(Record<'a>, u64)> {
        let ring = self.geometry.stream_ring(writer);
        let len = (ring.get_word(&self.read, at) & 0xffff_ffff) as usize;
        if len > self.geometry.max_record_bytes() || padded(len) > end.checked_sub(at)? {
            return None;
        }
        bytes.clear();
        ring.get(&self.read, at, len, bytes);
        let record = Record::decode(bytes, self.geometry.n).ok()?;
        let behind = self.end_of_trailer(writer, at, bytes)?;
        (record.stamp.writer == writer && behind <= end).then_some((record, behind))
    }

    /// Checks that the causal past of this server's last record is stored or reclaimed. It must be,
    /// because that record depends only on records that were exposed here (R4).
    pub(in crate::host_side) fn check_own_past(&self) -> Result<(), ReopenError> {
        let me = self.geometry.server;
        let n = self.geometry.n;
        let mut bytes = Vec::new();
        if self.record(me, self.copied(me), &mut bytes)
            && let Ok(last) = Record::decode(&bytes, n)
        {
            for (writer, seen) in ServerId::all(n).zip(&last.stamp.seen) {
                if *seen > self.copied(writer).0 {
                    return Err(ReopenError::Missing { writer, seq: *seen });
                }
            }
        }
        Ok(())
    }
}
