//! The ranges of watches go in, and what the follower has to ask for comes out.

use coordination_client::Range;
use coordination_client::limits::FEED_RANGES;

use super::hub::Interest;
use super::span::Span;
use crate::limits::FILTER_BYTES;

/// Covers every watch since the follower began. It only grows, so watches that come and go soon
/// stop changing it.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Filter {
    /// At most [`FEED_RANGES`], of [`FILTER_BYTES`].
    spans: Vec<Span>,
    /// There were more, so it covers the whole space.
    is_full: bool,
    /// With the values that were replaced.
    pub(super) old: bool,
}

impl Filter {
    /// Returns whether it has grown.
    pub(super) fn add(&mut self, interest: &Interest) -> bool {
        let mut span = Span::of(interest);
        let adds_old = std::mem::take(&mut span.old) && !self.old;
        self.old |= adds_old;
        if self.is_full || self.spans.iter().any(|known| known.covers(&span)) {
            return adds_old;
        }
        self.spans.push(span);
        let bytes: usize = self.spans.iter().map(Span::bytes).sum();
        if self.spans.len() > FEED_RANGES || bytes > FILTER_BYTES {
            self.spans.clear();
            self.is_full = true;
        }
        true
    }

    pub(super) fn ranges(&self) -> Vec<Range> {
        if self.is_full { vec![Range::ALL] } else { self.spans.iter().map(Span::range).collect() }
    }
}
