//! Counts what happened in a run, to show that the checkers had something to check.

use std::collections::BTreeMap;

use coordination::Error;
use coordination::session::Stop;

use super::entries::lock_of;
use super::{Beliefs, Truth};
use crate::service::workload::{counter, tuples};

/// How often each thing happened in the service. A count may be 0.
pub type ServiceCounts = BTreeMap<&'static str, u64>;

pub(super) fn of(truth: &Truth, beliefs: &Beliefs) -> ServiceCounts {
    let mut counts = ServiceCounts::new();
    let mut add = |name, count: usize| *counts.entry(name).or_default() += count as u64;
    add("runs checked only until a power failure undid requests", truth.undone.into());
    add("leases expired", truth.ended.values().filter(|end| end.expired).count());
    let (counter, tuples) = (counter(), tuples());
    for (_, change) in &truth.changes {
        let is_old = change.new.as_ref().is_some_and(|new| new.created < change.at.revision);
        add("tuples returned", (is_old && tuples.contains(&change.key)).into());
        add("swaps", (change.key == counter).into());
    }
    for (process, id, ..) in beliefs.grants() {
        let is_lock = lock_of(truth, process.ticket(id)).is_some();
        let outlives = process.died && process.holds_until(id) > process.end;
        add("locks granted", is_lock.into());
        add("tuples taken", (!is_lock).into());
        add("locks held at a client's death", (is_lock && outlives).into());
    }
    for process in &beliefs.0 {
        for id in process.waits.keys() {
            let Some(wait) = truth.tickets.get(&process.ticket(*id)) else { continue };
            let served = wait.served.as_ref().map(|(order, ..)| *order);
            let orphan = process.died && !process.results.contains_key(id);
            let granted = served.is_some_and(|order| truth.time_of(order) < process.end);
            add("waits served from a queue", (served > Some(wait.order)).into());
            add("waits open at a client's death", (orphan && !granted).into());
            add("grants uncollected at a client's death", (orphan && granted).into());
        }
        for (id, watch) in &process.watches {
            let result = process.results.get(id).map(|(_, result)| result);
            let too_old = matches!(result, Some(Err(Stop::Refused(Error::TooOld { .. }))));
            add("changes watched", watch.pages.iter().map(|(_, changes, _)| changes.len()).sum());
            add("watches resumed", (watch.from.is_some() && !watch.pages.is_empty()).into());
            add("watches behind the history", too_old.into());
        }
        let previews = process.news.iter().filter(|(_, news)| !news.preview.is_empty());
        add("previews believed", previews.count());
    }
    counts
}
