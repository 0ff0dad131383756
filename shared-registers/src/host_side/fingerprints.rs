//! Detects that two hosts have different records at one position of a *stream*, a server's
//! append-only log. That happens if a disk was rolled back, and its host used the position again.
//! Unnoticed, the two histories would be mixed (R12).
//!
//! A stored record is known by its fingerprint. Records that were *reclaimed* (freed after a
//! checkpoint) are summarised in a zone map, which has the lowest and the highest fingerprint of
//! each span of records. Fingerprints sort by time, and spans end at the stream's longest pauses.
//! That suits this fault: a stream that was rolled back has a pause just where the other history
//! has its records.
//!
//! The comparison may miss a difference, but must never invent one, because hosts that differ stop
//! exchanging records. So whatever is unknown or damaged contradicts nothing.
//!
//! `docs/internals/protocol` has the rules that labels such as R12 name, and a glossary.

use std::sync::atomic::Ordering;

use super::HostRegisters;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::ids::{Seq, ServerId};
use crate::layout::{floor_from_word, floor_to_word, read};
use crate::limits::{PAUSE_KEPT_MS, SHORTEST_PAUSE_MS};
use crate::record::Record;
use crate::words::{Words, WordsMut};

/// The low bits of a fingerprint, which come from the record's CRC.
const CRC_BITS: u32 = 20;
/// The words of a stored summary before its spans: a CRC, and the records before the first span.
const HEAD_WORDS: usize = 2;
/// The words of a stored span: its last record, and its lowest and highest fingerprint.
const SPAN_WORDS: usize = 3;

/// A record's time in milliseconds, followed by a part of its CRC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    /// Stands for a record that is not stored. It contradicts nothing.
    pub const UNKNOWN: Fingerprint = Fingerprint(0);

    /// The fingerprint of `record`. `bytes` are its encoding, or at least the first word of that.
    pub fn of(record: &Record<'_>, bytes: &[u8]) -> Fingerprint {
        let length_and_crc = bytes.first_chunk().map_or(0, |word| u64::from_le_bytes(*word));
        let ms = record.stamp.time.0 / 1000;
        let top_of_crc = length_and_crc >> (u64::BITS - CRC_BITS);
        Fingerprint(ms << CRC_BITS | top_of_crc)
    }

    fn ms_since(self, earlier: Fingerprint) -> u64 {
        self.0.saturating_sub(earlier.0) >> CRC_BITS
    }
}

/// The records after the previous span, up to number `last`.
#[derive(Clone, Copy)]
struct Span {
    last: u64,
    lowest: Fingerprint,
    highest: Fingerprint,
}

impl Span {
    fn extend(&mut self, next: Span) {
        self.last = next.last;
        self.lowest = self.lowest.min(next.lowest);
        self.highest = self.highest.max(next.highest);
    }

    fn pause_before(&self, next: &Span) -> u64 {
        next.lowest.ms_since(self.highest)
    }
}

/// The zone map of one stream's reclaimed records.
#[derive(Default)]
struct Summary {
    /// Nothing is known of the records up to this number.
    before: u64,
    spans: Vec<Span>,
}

impl Summary {
    /// Returns `None` unless the words are intact.
    fn decode(words: &[u64]) -> Option<Summary> {
        let [crc, before, spans @ ..] = words else { return None };
        let span = |&[last, lowest, highest]: &[u64; SPAN_WORDS]| Span {
            last,
            lowest: Fingerprint(lowest),
            highest: Fingerprint(highest),
        };
        let spans = spans.as_chunks().0.iter().map(span).filter(|span| span.last != 0).collect();
        (*crc == crc_of(&words[1..])).then_some(Summary { before: *before, spans })
    }

    fn encode(&self, len: usize) -> Vec<u64> {
        let mut words = vec![0, self.before];
        words.extend(self.spans.iter().flat_map(|span| [span.last, span.lowest.0, span.highest.0]));
        words.resize(len, 0);
        words[0] = crc_of(&words[1..]);
        words
    }

    /// Adds record `seq` to the last span, or begins a new span if a pause lies before the record.
    fn add(&mut self, seq: u64, fingerprint: Fingerprint) {
        let known = self.spans.last().map_or(self.before, |span| span.last);
        // A restart can find reclaimed records again.
        if seq <= known {
            return;
        }
        // The host has jumped over records that it never had. A span across that gap would exclude
        // their true fingerprints, so the summary begins anew.
        if seq > known + 1 {
            *self = Summary { before: seq - 1, spans: Vec::new() };
        }
        let next = Span { last: seq, lowest: fingerprint, highest: fingerprint };
        match self.spans.last_mut() {
            Some(span) if span.pause_before(&next) < SHORTEST_PAUSE_MS => span.extend(next),
            _ => self.spans.push(next),
        }
    }

    /// Makes room by joining the two spans around an expired pause, or else around the shortest
    /// one. Without the expiry, old long pauses would crowd out the pause of a recent rollback.
    fn forget_a_pause(&mut self, newest: Fingerprint) {
        let worth = |after: &usize| {
            let next = &self.spans[*after];
            let is_recent = newest.ms_since(next.lowest) < PAUSE_KEPT_MS;
            (is_recent, self.spans[after - 1].pause_before(next))
        };
        if let Some(after) = (1..self.spans.len()).min_by_key(worth) {
            let next = self.spans.remove(after);
            self.spans[after - 1].extend(next);
        }
    }

    /// Whether record `seq` certainly had another fingerprint.
    fn excludes(&self, seq: u64, fingerprint: Fingerprint) -> bool {
        let span = self.spans.iter().find(|span| seq <= span.last).filter(|_| seq > self.before);
        span.is_some_and(|span| !(span.lowest..=span.highest).contains(&fingerprint))
    }
}

fn crc_of(words: &[u64]) -> u64 {
    let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
    crc32fast::hash(&bytes).into()
}

impl<R: WordsMut, W: Words> HostRegisters<R, W> {
    /// The fingerprint of record `seq` of `writer`, if that record is stored.
    pub fn fingerprint(&self, writer: ServerId, seq: Seq) -> Fingerprint {
        let index = seq.0.checked_sub(self.first(writer).next().0);
        let stored = &self.streams[writer.index()].fingerprints;
        index.and_then(|index| stored.get(index as usize)).copied().unwrap_or(Fingerprint::UNKNOWN)
    }

    /// Whether this host certainly has, or has reclaimed, another record at this position.
    pub fn contradicts(&self, writer: ServerId, seq: Seq, theirs: Fingerprint) -> bool {
        if theirs == Fingerprint::UNKNOWN || seq > self.appended(writer) {
            return false;
        }
        if seq > self.first(writer) {
            return self.fingerprint(writer, seq) != theirs;
        }
        self.summary(writer).excludes(seq.0, theirs) && !broken(Canary::R12Reclaimed)
    }

    fn summary(&self, writer: ServerId) -> Summary {
        let words = self.geometry.summary_words(writer).map(|word| self.header(word));
        Summary::decode(&words.collect::<Vec<_>>()).unwrap_or_default()
    }

    /// Adds the oldest `count` stored records to the summary, before they are reclaimed.
    pub(super) fn summarise(&self, writer: ServerId, count: usize) {
        let place = self.geometry.summary_words(writer);
        let max_spans = place.len().saturating_sub(HEAD_WORDS) / SPAN_WORDS;
        // In a large cluster, the header has no room for a summary.
        if count == 0 || max_spans == 0 {
            return;
        }
        let mut summary = self.summary(writer);
        let oldest = self.streams[writer.index()].fingerprints.iter().take(count);
        for (seq, fingerprint) in (self.first(writer).next().0..).zip(oldest) {
            summary.add(seq, *fingerprint);
            if summary.spans.len() > max_spans {
                summary.forget_a_pause(*fingerprint);
            }
        }
        for (value, word) in summary.encode(place.len()).into_iter().zip(place) {
            if self.header(word) != value {
                self.read.store(word, value, Ordering::Relaxed);
            }
        }
    }

    /// The peers that have another history, one bit each.
    pub fn differing(&self) -> u32 {
        floor_from_word(self.header(read::DIFFERING)).unwrap_or(0)
    }

    /// Notes on the disk which peers have another history.
    pub fn set_differing(&self, peers: u32) {
        self.read.store(read::DIFFERING, floor_to_word(peers), Ordering::Release);
        self.persist();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Fingerprint {
        Fingerprint(ms << CRC_BITS)
    }

    /// A summary with three spans of records that have these times.
    fn summary(times: &[u64]) -> Summary {
        let mut summary = Summary::default();
        for (seq, ms) in (1..).zip(times) {
            summary.add(seq, at(*ms));
            if summary.spans.len() > 3 {
                summary.forget_a_pause(at(*ms));
            }
        }
        Summary::decode(&summary.encode(12)).unwrap()
    }

    #[test]
    fn no_step_of_the_clock_excludes_a_streams_own_record() {
        let times = Vec::from_iter((1..200_u64).map(|i| i.pow(7) % (3 * PAUSE_KEPT_MS)));
        let summary = summary(&times);
        assert!((1..).zip(times).all(|(seq, ms)| !summary.excludes(seq, at(ms))));
    }

    #[test]
    fn a_long_pause_outlasts_short_ones_until_it_expires() {
        let mut times = vec![1_000, 600_000];
        times.extend((601..700).map(|second| second * 1000));
        assert!(summary(&times).excludes(2, at(2_000)));
        times.extend([700_000, 701_000].map(|ms| PAUSE_KEPT_MS + ms));
        assert!(!summary(&times).excludes(2, at(2_000)));
    }

    #[test]
    fn nothing_is_known_before_a_jump_or_from_damaged_words() {
        let mut summary = summary(&[1_000, 1_001]);
        summary.add(9, at(1_002));
        assert!(summary.excludes(9, at(5)) && !summary.excludes(8, at(5)));
        for word in 0..12 {
            let mut words = summary.encode(12);
            words[word] ^= 1;
            assert!(Summary::decode(&words).is_none());
        }
    }
}
