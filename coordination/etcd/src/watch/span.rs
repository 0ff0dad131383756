//! Ranges of watches go in, and one range that covers them comes out.

use std::cmp::Reverse;

use bytes::Bytes;
use coordination_client::Range;

use super::hub::Interest;
use crate::keys::Keys;

/// How far two keys are apart. Keys that differ earlier, or by more, have a wider gap.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Gap {
    common_bytes: Reverse<usize>,
    difference: u8,
}

/// What one read of the history asks for. Spans are sorted by their first keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Span {
    start: Bytes,
    /// The first key after it, if any.
    end: Option<Bytes>,
    /// With the values that were replaced.
    pub(super) old: bool,
}

impl Span {
    pub(super) fn of(interest: &Interest) -> Span {
        let end = match interest.keys() {
            Keys::One(key) => Some([key, &[0]].concat().into()),
            Keys::Span(_, end) => end.map(|_| interest.range_end.clone()),
        };
        Span { start: interest.key.clone(), end, old: interest.prev_kv }
    }

    /// The smallest with all that these watches want. `None` if there is no watch.
    pub(super) fn covering<'a>(all: impl Iterator<Item = &'a Interest>) -> Option<Span> {
        all.map(Span::of).reduce(|a, b| Span {
            start: a.start.min(b.start),
            end: a.end.zip(b.end).map(|(a, b)| a.max(b)),
            old: a.old || b.old,
        })
    }

    pub(super) fn covers(&self, other: &Span) -> bool {
        let reaches = |end: &Bytes| other.end.as_ref().is_some_and(|other| other <= end);
        (self.old || !other.old)
            && self.start <= other.start
            && self.end.as_ref().is_none_or(reaches)
    }

    pub(super) fn without_old(&self) -> Span {
        Span { old: false, ..self.clone() }
    }

    /// `None` if no key lies between this span and the `next`, which must not start earlier.
    pub(super) fn gap_before(&self, next: &Span) -> Option<Gap> {
        let end = self.end.as_ref().filter(|end| **end < next.start)?;
        let common = end.iter().zip(&next.start).take_while(|(a, b)| a == b).count();
        let difference = next.start[common] - end.get(common).unwrap_or(&0);
        Some(Gap { common_bytes: Reverse(common), difference })
    }

    pub(super) fn extend_to(&mut self, other: &Span) {
        self.end = self.end.take().zip(other.end.clone()).map(|(a, b)| a.max(b));
    }

    /// A span around this one, whose ends have at most so many bytes each.
    pub(super) fn shortened(&self, key_bytes: usize) -> Span {
        let rounded_up = |end: &Bytes| {
            if end.len() <= key_bytes {
                return Some(end.clone());
            }
            let last = end[..key_bytes].iter().rposition(|byte| *byte < u8::MAX)?;
            Some([&end[..last], &[end[last] + 1]].concat().into())
        };
        let start = self.start.slice(..self.start.len().min(key_bytes));
        Span { start, end: self.end.as_ref().and_then(rounded_up), old: self.old }
    }

    pub(super) fn bytes(&self) -> usize {
        self.start.len() + self.end.as_ref().map_or(0, Bytes::len)
    }

    pub(super) fn range(&self) -> Range {
        let end = self.end.as_deref();
        if end.and_then(|end| end.strip_suffix(&[0])) == Some(&self.start[..]) {
            return Keys::One(&self.start).exact();
        }
        Keys::Span(&self.start, end).exact()
    }
}
