//! Checks what the workload builds from entries: locks, a queue, a counter and a secret.

use std::collections::BTreeMap;

use coordination::session::Stop;
use coordination::{Entry, Key, Outcome};

use super::truth::TicketId;
use super::{Beliefs, Truth};
use crate::service::workload::{count_in, counter, locks, tuples};

/// The lock that this wait got, if it got one.
pub(super) fn lock_of(truth: &Truth, ticket: TicketId) -> Option<&Key> {
    let (.., key) = truth.tickets.get(&ticket)?.served.as_ref()?;
    locks().contains(key).then_some(key)
}

/// A lock goes to its waiters in order of arrival. It never has two believed holders, and each
/// holder's token is higher than all before it.
pub(super) fn check_locks(truth: &Truth, beliefs: &Beliefs) -> Result<(), String> {
    let (locks, waiters, mut arrivals) = (locks(), truth.served_by_revision(), BTreeMap::new());
    for (_, change) in truth.changes.iter().filter(|(_, change)| locks.contains(&change.key)) {
        if change.new.is_none() {
            continue;
        }
        let Some(ticket) = waiters.get(&change.at.revision) else {
            return Err(format!("{} was written at {:?}, but by no wait", change.key, change.at));
        };
        let arrival = truth.tickets[ticket].order;
        if change.old.is_some() || arrivals.insert(&change.key, arrival) > Some(arrival) {
            return Err(format!("{ticket:?} got {} out of turn", change.key));
        }
    }
    let mut grants: Vec<_> = beliefs.grants().collect();
    grants.sort_by_key(|(_, _, at, _)| *at);
    let mut holders = BTreeMap::new();
    for (process, id, at, done) in grants {
        let (ticket, token) = (process.ticket(id), done.revision);
        let Some(lock) = lock_of(truth, ticket) else { continue };
        match holders.insert(lock, (ticket, token, process.holds_until(id))) {
            Some((other, _, until)) if at < until => {
                return Err(format!("{other:?} and {ticket:?} both hold {lock} at {at:?}"));
            }
            Some((_, before, _)) if token <= before => {
                return Err(format!("token {token} of {lock} follows token {before}"));
            }
            _ => {}
        }
    }
    Ok(())
}

/// The tuples that are gone at the end, by the wait that deleted them. Checks that the others have
/// returned as they were.
fn deleted_tuples(truth: &Truth) -> Result<BTreeMap<TicketId, &Entry>, String> {
    let takers = truth.served_by_revision();
    let (tuples, mut gone) = (tuples(), BTreeMap::new());
    for (_, change) in truth.changes.iter().filter(|(_, change)| tuples.contains(&change.key)) {
        let key = &change.key;
        match (&change.old, &change.new, takers.get(&change.at.revision)) {
            (Some(old), None, Some(taker)) => drop(gone.insert(key, (*taker, old))),
            (None, Some(new), _) => {
                let Some((taker, old)) = gone.remove(key) else { continue };
                let same = Entry { changed: old.changed, ..new.clone() } == *old;
                if !same || truth.tickets[&taker].is_final {
                    return Err(format!("{key} returned altered, or after {taker:?} had taken it"));
                }
            }
            _ => return Err(format!("{key} was lost at {:?}", change.at)),
        }
    }
    Ok(gone.into_values().collect())
}

/// A tuple that a program got never returns, so nobody else gets it. A tuple that no program got
/// returns, unless its taker had made the grant final and then died or was told so.
pub(super) fn check_queue(truth: &Truth, beliefs: &Beliefs) -> Result<(), String> {
    let gone = deleted_tuples(truth)?;
    for (ticket, tuple) in &gone {
        let wait = &truth.tickets[ticket];
        if !wait.is_final && truth.end_of(wait.lease, wait.order).is_some() {
            return Err(format!("{} was lost with the lease of {ticket:?}", tuple.key));
        }
    }
    for process in &beliefs.0 {
        for (id, (_, result)) in &process.results {
            let ticket = process.ticket(*id);
            let got = match result {
                Ok(done) | Err(Stop::Late(done)) => match done.outcome.outcomes.first() {
                    Some(Outcome::Delete { old, .. }) => old.first(),
                    _ => None,
                },
                Err(Stop::Unknown) => continue,
                Err(_) => None,
            };
            let taken = gone.get(&ticket).copied().filter(|_| truth.tickets[&ticket].is_final);
            if got != taken {
                return Err(format!("{ticket:?} took {taken:?} for good, but was told {result:?}"));
            }
        }
    }
    Ok(())
}

/// Each successful compare-and-swap raises the counter by one.
pub(super) fn check_counter(truth: &Truth, _: &Beliefs) -> Result<(), String> {
    let counter = counter();
    let swaps = truth.changes.iter().filter(|(_, change)| change.key == counter);
    for ((order, change), count) in swaps.zip(1..) {
        if change.new.as_ref().and_then(count_in) != Some(count) {
            return Err(format!("swap {count}, at order number {order}, wrote {:?}", change.new));
        }
    }
    Ok(())
}

/// U23: only a deletion ends an entry's being a secret.
pub(super) fn check_secrets(truth: &Truth, _: &Beliefs) -> Result<(), String> {
    for (order, change) in truth.changes.iter().filter(|_| truth.guards_overwrites) {
        if let (Some(old), Some(new)) = (&change.old, &change.new)
            && old.secret
            && !new.secret
        {
            return Err(format!("{} became plain at order number {order}", change.key));
        }
    }
    Ok(())
}
