//! The ranges of all watches that have not ended, from which the feed's filter is narrowed.
//!
//! This includes the watches that catch up in a scan. If the filter dropped their ranges, each
//! attempt to attach would widen it again, lose the recent events, and so need another scan.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::filter::Filter;
use super::hub::Interest;
use super::span::Span;
use crate::limits::{NARROWING_BYTES, NARROWING_BYTES_PER_RANGE};
use crate::locked;

#[derive(Default)]
pub(super) struct LiveRanges(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// How many watches have each range. No count is 0.
    ranges: BTreeMap<Span, usize>,
    watches: usize,
    /// The bytes that the feed has brought since a range has lost its last watch. `None` if that
    /// has not happened since the filter was made.
    bytes_since_end: Option<usize>,
}

/// Keeps a watch's range live until it is dropped.
pub(super) struct Place {
    state: Arc<Mutex<State>>,
    span: Span,
}

impl LiveRanges {
    pub(super) fn add(&self, interest: &Interest) -> Place {
        let span = Span::of(interest);
        let mut state = locked(&self.0);
        *state.ranges.entry(span.clone()).or_default() += 1;
        state.watches += 1;
        Place { state: self.0.clone(), span }
    }

    pub(super) fn count_watches(&self) -> usize {
        locked(&self.0).watches
    }

    /// Takes the bytes of a page of the feed, and returns a new filter if one is due. An ended
    /// watch costs nothing while the feed is quiet, and the next watch often wants the same range.
    pub(super) fn filter_after(&self, bytes: usize) -> Option<Filter> {
        let state = &mut *locked(&self.0);
        *state.bytes_since_end.as_mut()? += bytes;
        let due = NARROWING_BYTES + NARROWING_BYTES_PER_RANGE * state.ranges.len();
        state.bytes_since_end.take_if(|bytes| *bytes >= due && !state.ranges.is_empty())?;
        Some(Filter::covering(state.ranges.keys()))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let state = &mut *locked(&self.state);
        state.watches -= 1;
        let count = state.ranges.get_mut(&self.span).expect("each place is counted");
        *count -= 1;
        if *count == 0 {
            state.ranges.remove(&self.span);
            state.bytes_since_end.get_or_insert(0);
        }
    }
}
