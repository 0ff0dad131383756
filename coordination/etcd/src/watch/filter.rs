//! The ranges that the feed asks the servers for. They cover every attached watch.
//!
//! A feed can name only a few short ranges. With more, the closest neighbours are joined, so that
//! the keys between distant watches still stay at the servers.

use coordination_client::Range;
use coordination_client::limits::FEED_RANGES;

use super::hub::Interest;
use super::span::Span;
use crate::limits::FILTER_BYTES;

#[derive(Clone, Default, PartialEq)]
pub(super) struct Filter {
    /// Sorted, and with a gap between any two. At most [`FEED_RANGES`], of [`FILTER_BYTES`].
    spans: Vec<Span>,
    /// With the values that were replaced.
    pub(super) old: bool,
}

impl Filter {
    /// The narrowest filter within the bounds that has all these spans. They must be sorted.
    pub(super) fn covering<'a>(sorted: impl Iterator<Item = &'a Span>) -> Filter {
        let mut old = false;
        let spans = sorted.inspect(|span| old |= span.old).map(Span::without_old);
        let mut spans = join_closest(join_touching(spans));
        if spans.iter().map(Span::bytes).sum::<usize>() > FILTER_BYTES {
            let key_bytes = FILTER_BYTES / spans.len() / 2;
            spans = join_touching(spans.iter().map(|span| span.shortened(key_bytes)));
        }
        Filter { spans, old }
    }

    /// Widens the filter for a watch. Returns whether that was needed.
    pub(super) fn add(&mut self, interest: &Interest) -> bool {
        let span = Span::of(interest);
        let old = self.old || span.old;
        if self.has(&span.without_old()) {
            return std::mem::replace(&mut self.old, old) != old;
        }
        self.spans.push(span);
        self.spans.sort_unstable();
        *self = Filter { old, ..Filter::covering(self.spans.iter()) };
        true
    }

    /// Whether a feed with this filter brings all that one with the `other` does.
    pub(super) fn covers(&self, other: &Filter) -> bool {
        (self.old || !other.old) && other.spans.iter().all(|span| self.has(span))
    }

    pub(super) fn ranges(&self) -> Vec<Range> {
        self.spans.iter().map(Span::range).collect()
    }

    fn has(&self, span: &Span) -> bool {
        self.spans.iter().any(|known| known.covers(span))
    }
}

fn join_touching(sorted: impl Iterator<Item = Span>) -> Vec<Span> {
    let mut joined: Vec<Span> = Vec::new();
    for span in sorted {
        match joined.last_mut() {
            Some(last) if last.gap_before(&span).is_none() => last.extend_to(&span),
            _ => joined.push(span),
        }
    }
    joined
}

/// Closes all gaps but the widest, until [`FEED_RANGES`] are left.
fn join_closest(spans: Vec<Span>) -> Vec<Span> {
    if spans.len() <= FEED_RANGES {
        return spans;
    }
    // The index of each span that follows a gap, with the widest gaps last.
    let mut starts: Vec<usize> = (1..spans.len()).collect();
    starts.sort_by_cached_key(|index| spans[index - 1].gap_before(&spans[*index]));
    let kept = &starts[spans.len() - FEED_RANGES..];
    let mut joined: Vec<Span> = Vec::new();
    for (index, span) in spans.into_iter().enumerate() {
        match joined.last_mut() {
            Some(last) if !kept.contains(&index) => last.extend_to(&span),
            _ => joined.push(span),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::cases;

    fn interest(key: impl Into<Vec<u8>>, range_end: impl Into<Vec<u8>>) -> Interest {
        let (key, range_end) = (key.into().into(), range_end.into().into());
        Interest { key, range_end, kinds: [true; 2], from: 1, prev_kv: false }
    }

    fn has_key(filter: &Filter, key: &str) -> bool {
        filter.has(&Span::of(&interest(key, "")))
    }

    #[test]
    fn many_ranges_are_joined_with_their_neighbours_and_leave_other_prefixes_out() {
        for padding in [0, 1000] {
            let mut filter = Filter::default();
            for number in 0..200 {
                let prefix = ["/a/", "/z/"][number % 2];
                filter.add(&interest(format!("{prefix}{number}{}", "x".repeat(padding)), ""));
            }
            assert!(has_key(&filter, &format!("/z/77{}", "x".repeat(padding))));
            assert!(!has_key(&filter, "/m/1") && !has_key(&filter, "/zz"));
        }
    }

    #[test]
    fn a_filter_stays_within_its_bounds_and_never_loses_a_range() {
        for mut random in cases().take(100) {
            let mut key = || {
                let letters = random.list(4, |random| random.pick(&[0, b'a', b'b', b'c', 0xff]));
                let run = vec![random.pick(&[b'a', 0xff]); random.pick(&[1, 1, 300])];
                [letters, run].concat()
            };
            let (mut filter, mut spans) = (Filter::default(), Vec::new());
            for index in 0..80 {
                let (start, mut end) = (key(), Vec::new());
                if index % 4 == 0 {
                    end = [start.clone(), key()].concat();
                }
                let (interest, before) = (interest(start, end), filter.clone());
                filter.add(&interest);
                spans.push(Span::of(&interest));
                assert!(filter.covers(&before));
            }
            spans.sort_unstable();
            for filter in [filter, Filter::covering(spans.iter())] {
                assert!(spans.iter().all(|span| filter.has(span)));
                assert!(filter.spans.len() <= FEED_RANGES);
                assert!(filter.spans.iter().map(Span::bytes).sum::<usize>() <= FILTER_BYTES);
            }
        }
    }
}
