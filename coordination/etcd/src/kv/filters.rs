//! Lets the servers filter and sort a range (Q14). etcd's request and the read of one page go in,
//! and that read comes out with its filter. The pages are then merged like any others.

use coordination_client::Range;
use coordination_client::batch::Get;
use coordination_client::raw::{Filter, SortBy};

use crate::messages::{KeyValue, RangeRequest, sort_order, sort_target};

/// Whether the servers could leave out entries that `get` would return.
pub(super) fn would_shorten(request: &RangeRequest, get: &Get) -> bool {
    let reads_all = get.limit.is_none() && !matches!(get.range, Range::Key(_));
    reads_all && (request.filters() || limit(request).is_some())
}

/// Adds the request's filter, if that [would shorten](would_shorten) the read. The pages before
/// have given the entries `earlier`.
pub(super) fn add(request: &RangeRequest, get: Get, earlier: &[KeyValue]) -> Get {
    if !would_shorten(request, &get) {
        return get;
    }
    let mut filter = Filter::default();
    filter.created = between(request.min_create_revision, request.max_create_revision);
    filter.changed = between(request.min_mod_revision, request.max_mod_revision);
    // Keys that etcd's programs do not see must not use up the limit.
    filter.fields = Some(1);
    let mut limit = limit(request);
    if request.sort_target == sort_target::KEY {
        limit = limit.map(|all| all.saturating_sub(earlier.len() as u64));
    } else if let Some(limit) = limit {
        let enough = (earlier.len() as u64).checked_sub(limit).map(|at| &earlier[at as usize..]);
        sort(&mut filter, request, enough.unwrap_or_default());
    }
    Get { limit, ..get }.filtered(&filter)
}

/// One entry beyond the limit shows whether there are more. Servers do not sort by values, which
/// may be encrypted.
fn limit(request: &RangeRequest) -> Option<u64> {
    let applies = request.limit > 0 && request.sort_target != sort_target::VALUE;
    applies.then(|| request.limit as u64 + 1)
}

/// In etcd, a maximum of 0 is none.
fn between(min: i64, max: i64) -> std::ops::Range<u64> {
    let end = if max == 0 { u64::MAX } else { u64::try_from(max).map_or(0, |max| max + 1) };
    min.max(0) as u64..end
}

/// If `enough` entries fill the limit already, a later key must come before the last of them. An
/// equal one does not, because equal entries are in the order of their keys.
fn sort(filter: &mut Filter, request: &RangeRequest, enough: &[KeyValue]) {
    let (sort_by, admitted, number): (_, _, fn(&KeyValue) -> i64) = match request.sort_target {
        sort_target::CREATE => (SortBy::Created, &mut filter.created, |kv| kv.create_revision),
        sort_target::MOD => (SortBy::Changed, &mut filter.changed, |kv| kv.mod_revision),
        _ => (SortBy::Version, &mut filter.version, |kv| kv.version),
    };
    filter.sort_by = Some(sort_by);
    filter.descending = request.sort_order == sort_order::DESCEND;
    let numbers = enough.iter().map(|kv| number(kv) as u64);
    if filter.descending {
        admitted.start = numbers.min().map_or(admitted.start, |last| last.saturating_add(1));
    } else {
        admitted.end = numbers.max().unwrap_or(admitted.end);
    }
}
