//! Selects the status counters that are shown and exported.
//!
//! A guest chooses the names in its report. Only the declared names are looked up, so a guest can
//! add neither a time series nor a word to the page.

use protocol::counters::{DECLARED, Declaration, Kind};

/// The counters of the kind [`Kind::Refusal`], in the order in which they are shown.
pub(super) fn refusals() -> Vec<&'static Declaration> {
    sorted(|kind| matches!(kind, Kind::Refusal(_)))
}

/// The counters of the kind [`Kind::Drop`], in the order in which they are shown.
pub(super) fn drops() -> Vec<&'static Declaration> {
    sorted(|kind| matches!(kind, Kind::Drop(_)))
}

fn sorted(is_wanted: fn(Kind) -> bool) -> Vec<&'static Declaration> {
    let mut wanted = Vec::from_iter(DECLARED.iter().filter(|counter| is_wanted(counter.kind)));
    wanted.sort_by_key(|counter| counter.kind);
    wanted
}

/// Who counts a counter, `host` or `guest`, and the rest of its name.
pub(super) fn split(counter: &str) -> (&'static str, &str) {
    counter.strip_prefix("host_").map_or(("guest", counter), |rest| ("host", rest))
}
