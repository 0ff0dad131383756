//! Checks what clients learn without asking: it is true, complete and prompt.

use coordination::session::Handle;
use coordination::{Event as Change, Position};
use shared_registers::ids::{Micros, OrderNumber};

use super::beliefs::Process;
use super::{Beliefs, NEVER, Truth};

/// Time for a new connection, a sync, and a server's pause between two frames.
pub(super) const ANNOUNCE_WITHIN: Micros = Micros::from_ms(500);
/// How long a client may stay idle although it knows of news.
const COLLECT_WITHIN: Micros = Micros::from_ms(20);
/// What each failed request adds to that: the pause before a retry, and a late timer.
const PER_FAILURE: Micros = Micros::from_ms(500);

/// The changes that a watch must report, each with the order number that made it news.
fn owed<'a>(truth: &'a Truth, process: &Process, id: Handle) -> Vec<(OrderNumber, &'a Change)> {
    let Some(accepted) = truth.tickets.get(&process.ticket(id)) else { return Vec::new() };
    let watch = &process.watches[&id];
    let from = watch.from.unwrap_or(Position::after(accepted.revision));
    let changes = truth.changes.iter().map(|(order, change)| (accepted.order.max(*order), change));
    changes.filter(|(_, change)| change.at >= from && watch.range.contains(&change.key)).collect()
}

/// A watch reports exactly the changes of its range, in order, without gap or repetition.
pub(super) fn check_watches(truth: &Truth, beliefs: &Beliefs) -> Result<(), String> {
    for process in &beliefs.0 {
        for (id, watch) in &process.watches {
            let mut owed = owed(truth, process, *id).into_iter().map(|(_, c)| c).peekable();
            for (at, got, next) in &watch.pages {
                let due = Vec::from_iter(std::iter::from_fn(|| owed.next_if(|c| c.at < *next)));
                if !got.iter().eq(due.iter().copied()) {
                    let ticket = process.ticket(*id);
                    return Err(format!("{ticket:?} got {got:?} at {at:?} instead of {due:?}"));
                }
            }
        }
    }
    Ok(())
}

/// N2: the client's number has reached a believed number, and a believed preview was the real one.
pub(super) fn check_believed(truth: &Truth, beliefs: &Beliefs) -> Result<(), String> {
    for Process { client, recipient, news, .. } in &beliefs.0 {
        for (at, news) in news.iter().filter(|(_, news)| news.upto.0 > 0) {
            let upto = news.upto;
            if truth.news_from(*recipient, upto).next().is_none_or(|real| truth.time_of(real) > *at)
            {
                return Err(format!("client {client} believed the false number {upto} at {at:?}"));
            }
            let real = truth.news.get(&(*recipient, upto));
            if !news.preview.is_empty() && !real.is_some_and(|real| real.contains(&*news.preview)) {
                return Err(format!("client {client} believed a false preview for number {upto}"));
            }
        }
    }
    Ok(())
}

/// N1: after the faults, a client believes its news soon after the correct servers have it.
pub(super) fn check_announced(truth: &Truth, beliefs: &Beliefs) -> Result<(), String> {
    for process in &beliefs.0 {
        let client = process.client;
        for upto in truth.news_from(process.recipient, OrderNumber(1)) {
            let due = truth.order[&upto].everywhere.max(process.start).plus(ANNOUNCE_WITHIN);
            if due < process.believed_at(upto).min(process.end).min(truth.guests_stopped) {
                return Err(format!("client {client} had not learned of {upto} at {due:?}"));
            }
        }
    }
    Ok(())
}

/// Each grant and each change is news. A client that believes this news does not rest until its
/// program has it. Time with an unanswered request does not count, so this holds during faults too.
pub(super) fn check_collected(truth: &Truth, beliefs: &Beliefs) -> Result<(), String> {
    for process in &beliefs.0 {
        for id in process.waits.keys() {
            if let Some(wait) = truth.tickets.get(&process.ticket(*id))
                && let Some((order, ..)) = wait.served.as_ref().filter(|(at, ..)| *at > wait.order)
            {
                check_item(truth, process, *id, (*order, NEVER))?;
            }
        }
        for (id, watch) in &process.watches {
            for (order, change) in owed(truth, process, *id) {
                let page = watch.pages.iter().find(|(.., next)| change.at < *next);
                check_item(truth, process, *id, (order, page.map_or(NEVER, |(at, ..)| *at)))?;
            }
        }
    }
    Ok(())
}

fn check_item(
    truth: &Truth,
    process: &Process,
    id: Handle,
    (order, arrived): (OrderNumber, Micros),
) -> Result<(), String> {
    let (ticket, to) = (process.ticket(id), arrived.min(process.open_until(id)));
    let wait = &truth.tickets[&ticket];
    let end = truth.end_of(wait.lease, wait.order);
    if to <= truth.time_of(order) || end.is_some_and(|end| end.order <= order) {
        return Ok(());
    }
    if !truth.news.contains_key(&(process.recipient, order)) {
        return Err(format!("order number {order} concerns {ticket:?}, but is no news"));
    }
    let from = process.believed_at(order);
    let idle = process.idle.iter().map(|(start, end)| to.min(*end).since(from.max(*start)).0);
    match idle.sum::<u64>() {
        idle if idle <= COLLECT_WITHIN.0 + process.failures * PER_FAILURE.0 => Ok(()),
        idle => Err(format!("{ticket:?} rested for {idle} us without the news of {order}")),
    }
}
