//! Checks the lease clock, the holders' trust in their leases, and the leases of grants.

use coordination::session::Stop;
use shared_registers::ids::OrderNumber;

use super::{Beliefs, Truth};
use crate::service::plan::MAX_DRIFT_PPM;

/// No lease ends while its holder may trust it, and a lost lease stays lost.
pub(super) fn check_trust(truth: &Truth, beliefs: &Beliefs) -> Result<(), String> {
    for process in &beliefs.0 {
        for (handle, trust) in &process.leases {
            let (client, lease, until) =
                (process.client, trust.number, process.trusts_until(*handle));
            if trust.revived {
                return Err(format!("client {client} trusts lease {lease} again after losing it"));
            }
            if let Some(end) =
                truth.end_for_holder(client, lease).map(|end| truth.time_of(end.order))
                && end < until
            {
                return Err(format!(
                    "lease {lease} ended at {end:?}, but client {client} trusts it until {until:?}"
                ));
            }
        }
    }
    Ok(())
}

/// L1, L2: between sending one request and executing a later one, the lease clock gains no more
/// than the fastest host's clock. Any request could have been a renewal.
pub(super) fn check_clock(truth: &Truth, _: &Beliefs) -> Result<(), String> {
    let lead = |clock: u64, at: u64| {
        i128::from(clock) - i128::from(at) * i128::from(1_000_000 + MAX_DRIFT_PPM) / 1_000_000
    };
    let mut least = None;
    for (order, request) in &truth.order {
        if let Some((before, since)) = least
            && let gain @ 1.. = lead(request.clock, request.executed.0) - before
        {
            return Err(format!(
                "it gains {gain} us too much from order number {since} to {order}"
            ));
        }
        let own = request.sent.map(|sent| (lead(request.clock, sent.0), order));
        least = least.into_iter().chain(own).min();
    }
    Ok(())
}

/// The service serves only waits whose lease exists. A program gets only grants that have happened,
/// and only while it may trust their lease.
pub(super) fn check_grants(truth: &Truth, beliefs: &Beliefs) -> Result<(), String> {
    for (ticket, wait) in &truth.tickets {
        if let (Some((served, ..)), Some(end)) =
            (&wait.served, truth.end_of(wait.lease, wait.order))
            && (end.order < *served
                || end.order == *served && end.expired && !wait.is_served_by_tick)
        {
            return Err(format!("{ticket:?} was served after the end of lease {}", wait.lease));
        }
    }
    for process in &beliefs.0 {
        for (id, (at, result)) in &process.results {
            let ticket = process.ticket(*id);
            let served = truth.tickets.get(&ticket).and_then(|wait| wait.served.as_ref());
            let by_tick = truth.tickets.get(&ticket).is_some_and(|wait| wait.is_served_by_tick);
            let is_true = match result {
                Ok(done) | Err(Stop::Late(done) | Stop::GivenBack(done)) => {
                    served.is_some_and(|(order, r, _)| {
                        // A preview can show a tick's grant before the next request (N1).
                        let last_request = OrderNumber(order.0 - u64::from(by_tick));
                        *r == done.revision && truth.time_of(last_request) <= *at
                    })
                }
                Err(Stop::Refused(_) | Stop::NotOrdered) => served.is_none(),
                Err(_) => true,
            };
            if !is_true {
                return Err(format!(
                    "{ticket:?} ended with {result:?}, but was served: {served:?}"
                ));
            }
            if result.is_ok() && process.trusts_until(process.waits[id]) < *at {
                return Err(format!("{ticket:?} was granted at {at:?}, after its lease was lost"));
            }
        }
    }
    Ok(())
}
