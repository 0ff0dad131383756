//! Ranges of watches go in, and one range that covers them comes out.

use bytes::Bytes;
use coordination_client::Range;

use super::hub::Interest;
use crate::keys::Keys;

/// What one read of the history asks for.
#[derive(Clone, PartialEq)]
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
