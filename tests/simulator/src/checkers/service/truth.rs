//! Replays the order through a fresh service. Compares each reply that a client accepted, and
//! returns what really happened. The checker `replies` verifies the real-time order.
//!
//! The ends of leases and the acknowledgements of grants are computed independently here. The
//! service owes a lying client's waits the same as any others, so they are followed too.

use std::collections::{BTreeMap, BTreeSet};

use coordination::level::SAFE_DEFAULTS_LEVEL;
use coordination::{
    Answer, DEFAULT_SPACE, Event as Change, Key, LeaseId, Position, QueryReply, Range, Reply,
    Request, Revision, Service, SpaceRequest, Ticket,
};
use protocol::application::{Application, Delivered, Query};
use shared_registers::ids::{ClientId, Micros, OrderNumber};

use super::order::{self, Ordered};
use crate::checkers::{Events, Facts, replay, steps, surviving};
use crate::history::Event;
use crate::service::workload::ticket_in;
use crate::service::{decode, first_state};

/// The end of a lease.
#[derive(Clone, Copy)]
pub(super) struct LeaseEnd {
    pub(super) order: OrderNumber,
    /// It ran out before that request. Otherwise that request ended it.
    pub(super) expired: bool,
}

/// Names a wait or a watch. A ticket alone does not: a lying client can copy another client's
/// request, ticket and all, and can do so more than once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TicketId {
    pub(super) client: ClientId,
    ticket: Ticket,
    /// The request with which a lying client used this ticket again, if it has.
    reused_at: Option<OrderNumber>,
}

impl TicketId {
    /// The client's latest wait or watch with this ticket.
    pub(super) fn latest(client: ClientId, ticket: Ticket) -> TicketId {
        TicketId { client, ticket, reused_at: None }
    }

    /// The wait that made this change, if a wait did.
    fn of_writer(change: &Change) -> Option<TicketId> {
        let entry = change.new.as_ref()?;
        Some(TicketId::latest(ClientId(entry.owner), ticket_in(entry)?))
    }
}

/// A wait or a watch that the service accepted.
#[derive(Clone)]
pub(super) struct Accepted {
    pub(super) order: OrderNumber,
    pub(super) revision: Revision,
    pub(super) lease: LeaseId,
    /// When the wait was served, with which revision, and which entry it wrote.
    pub(super) served: Option<(OrderNumber, Revision, Key)>,
    /// L8: a tick served it while its lease had time left. A later tick may have ended the lease.
    pub(super) is_served_by_tick: bool,
    /// The last collect whose reply had the grant.
    collected: Option<u64>,
    /// What the wait has deleted must not return.
    pub(super) is_final: bool,
}

/// What happened in the service before [`Self::end`].
#[derive(Clone, Default)]
pub(super) struct Truth {
    /// The end of the run, or the execution of the first request that was undone.
    pub(super) end: Micros,
    pub(super) undone: bool,
    /// Whether the service is at a level that has U23.
    pub(super) guards_overwrites: bool,
    /// When the simulator stopped all guests to end the run. Only the hosts work after that.
    pub(super) guests_stopped: Micros,
    pub(super) order: BTreeMap<OrderNumber, Ordered>,
    /// Every change of the space, oldest first.
    pub(super) changes: Vec<(OrderNumber, Change)>,
    /// L8: the changes of ticks. They count for the next request, but may not last until then.
    unnoted: Vec<Change>,
    /// The leases that exist, with their ends by the lease clock.
    alive: BTreeMap<LeaseId, u64>,
    pub(super) ended: BTreeMap<LeaseId, LeaseEnd>,
    /// The ends of earlier leases with a number that was granted again, oldest first.
    earlier_ends: BTreeMap<LeaseId, Vec<LeaseEnd>>,
    /// The request with which a client first got or renewed a lease of this number.
    first_held: BTreeMap<(ClientId, LeaseId), OrderNumber>,
    pub(super) tickets: BTreeMap<TicketId, Accepted>,
    /// Every number that the news of a client or lane had, with all previews for it.
    pub(super) news: BTreeMap<(ClientId, OrderNumber), BTreeSet<Vec<u8>>>,
}

impl Truth {
    pub(super) fn replay(events: &Events, facts: &Facts) -> Result<Truth, String> {
        let survived = surviving::of(events);
        let steps = steps::of(events, facts);
        let (mut all, undone) = order::of(events, &survived, &steps, facts)?;
        let end = undone.or(events.last().map(|(at, _)| *at)).unwrap_or_default();
        let stop = events.iter().rfind(|(_, event)| matches!(event, Event::GuestStopped { .. }));
        let guests_stopped = stop.map_or(end, |(at, _)| *at);
        let mut truth = Truth { end, undone: undone.is_some(), guests_stopped, ..Truth::default() };
        let (mut service, mut replies) = (first_state(&facts.cluster), BTreeMap::new());
        truth.guards_overwrites = service.level_info().level >= SAFE_DEFAULTS_LEVEL;
        let mut recipients = BTreeSet::from_iter((0..facts.lying.len() as u32).map(ClientId));
        let mut is_past_end = false;
        let mut lease_clock = 0;
        for step in &steps {
            if let steps::Step::Advance(micros) = step {
                lease_clock += micros;
            }
            let Some((execution, reply)) = step.apply(&mut service) else {
                // A tick can drop history, and so change a preview without changing its number.
                if !is_past_end {
                    truth.note_news(&service, &recipients);
                    truth.read_changes(facts, |payload| {
                        let result = service.query(&Query::new(ClientId(0), payload, Micros(0)))?;
                        Some(QueryReply::decode(&result)?.reply)
                    })?;
                    truth.note_grants_of_ticks(lease_clock);
                }
                continue;
            };
            let Some((order, request)) = all.remove_entry(&execution.order) else { continue };
            recipients.extend(execution.lane);
            let Ordered { id, time, clock, ref payload, .. } = request;
            let message = Delivered { order, id, time, payload };
            is_past_end = request.executed > end;
            if !is_past_end {
                truth.note_request(&message, clock, &reply, facts);
                truth.note_changes(&mut service, message, facts)?;
                truth.note_news(&service, &recipients);
                truth.compare_leases(&service, order)?;
                truth.order.insert(order, request);
            }
            replies.insert(order, reply);
        }
        replay::compare(&survived, &replies).map(|()| truth)
    }

    /// When the first correct server executed this request.
    pub(super) fn time_of(&self, order: OrderNumber) -> Micros {
        self.order[&order].executed
    }

    /// The end of the lease that had this number after the request `held_at`. A later lease with
    /// the same number must not hide that end.
    pub(super) fn end_of(&self, lease: LeaseId, held_at: OrderNumber) -> Option<&LeaseEnd> {
        let mut earlier = self.earlier_ends.get(&lease).into_iter().flatten();
        earlier.find(|end| end.order > held_at).or(self.ended.get(&lease))
    }

    /// The end of the first lease with this number that the client has held.
    pub(super) fn end_for_holder(&self, client: ClientId, lease: LeaseId) -> Option<&LeaseEnd> {
        self.end_of(lease, self.first_held.get(&(client, lease)).copied().unwrap_or(OrderNumber(0)))
    }

    /// The waits that were served, by the revision that each made.
    pub(super) fn served_by_revision(&self) -> BTreeMap<Revision, TicketId> {
        let all = self.tickets.iter();
        all.filter_map(|(ticket, wait)| Some((wait.served.as_ref()?.1, *ticket))).collect()
    }

    /// The numbers that a client's news had, from this one on.
    pub(super) fn news_from(
        &self,
        client: ClientId,
        from: OrderNumber,
    ) -> impl Iterator<Item = OrderNumber> {
        self.news.range((client, from)..=(client, OrderNumber(u64::MAX))).map(|(key, _)| key.1)
    }

    fn note_request(&mut self, message: &Delivered<'_>, clock: u64, reply: &[u8], facts: &Facts) {
        let (order, client) = (message.order, message.id.client);
        let over = self.alive.iter().filter(|(_, end)| **end <= clock);
        self.ended.extend(over.map(|(lease, _)| (*lease, LeaseEnd { order, expired: true })));
        self.alive.retain(|_, end| *end > clock);
        let Some(request) = decode(message.payload) else { return };
        let Ok(Reply { answer: Ok(answer), revision, .. }) = Reply::decode(reply) else { return };
        match (request, answer) {
            (request, Answer::Lease(lease)) => {
                // A chosen number is free again once its lease has ended, and a lying client's copy
                // asks for it a second time. No other request may bring an ended number back.
                if let Request::Space(_, SpaceRequest::Lease { number: Some(chosen), .. }) = request
                    && let Some(end) = self.ended.remove(&chosen)
                {
                    self.earlier_ends.entry(chosen).or_default().push(end);
                }
                self.first_held.entry((client, lease.number)).or_insert(order);
                self.alive.insert(lease.number, clock + lease.ttl_ms * 1000);
            }
            (Request::Space(_, SpaceRequest::End(lease)), _) => {
                self.alive.remove(&lease);
                self.ended.insert(lease, LeaseEnd { order, expired: false });
            }
            (Request::Space(_, SpaceRequest::Wait { ticket, lease, .. }), answer)
            | (Request::Space(_, SpaceRequest::Watch { ticket, lease, .. }), answer) => {
                let (served, collected, is_final) = (None, None, answer != Answer::Pending);
                let accepted = Accepted {
                    order,
                    revision,
                    lease,
                    served,
                    is_served_by_tick: false,
                    collected,
                    is_final,
                };
                let ticket = TicketId::latest(client, ticket);
                if let Some(earlier) = self.tickets.insert(ticket, accepted)
                    && !facts.is_correct(client)
                {
                    self.tickets.insert(TicketId { reused_at: Some(order), ..ticket }, earlier);
                }
            }
            (Request::Cancel { ticket, give_back }, Answer::Cancelled(Some(_))) => {
                let cancel =
                    |wait: &mut Accepted| (wait.is_final, wait.collected) = (!give_back, None);
                self.tickets.entry(TicketId::latest(client, ticket)).and_modify(cancel);
            }
            (Request::Collect { run, after }, Answer::Collected(collected)) => {
                let is_of_run = |id: &TicketId| {
                    id.ticket.run == run && *id == TicketId::latest(client, id.ticket)
                };
                for (id, wait) in self.tickets.iter_mut().filter(|(id, _)| is_of_run(id)) {
                    let alive = self.alive.contains_key(&wait.lease);
                    wait.is_final |= alive && wait.collected == Some(after);
                    if collected.grants.iter().any(|grant| grant.ticket == id.ticket) {
                        wait.collected = Some(order.0);
                    }
                }
            }
            _ => {}
        }
    }

    /// Adds the new part of the space's history to `unnoted`. `ask` gets the reply to a request.
    fn read_changes(
        &mut self,
        facts: &Facts,
        mut ask: impl FnMut(&[u8]) -> Option<Reply>,
    ) -> Result<(), String> {
        let last = self.unnoted.last().or(self.changes.last().map(|(_, change)| change));
        let mut from = Position::after(last.map_or(1, |change| change.at.revision));
        loop {
            let request = SpaceRequest::Changes { range: Range::ALL, from, old: true };
            let payload = &mut Request::Space(DEFAULT_SPACE.to_owned(), request).encode();
            if coordination::has_large_mark(&facts.cluster.0) {
                Request::mark(payload);
            }
            // A declined query leaves its changes to the next request.
            let Some(reply) = ask(payload) else { return Ok(()) };
            let Ok(Answer::Changes(page)) = reply.answer else {
                return Err(format!("the changes from {from:?} on are unreadable: {reply:?}"));
            };
            self.unnoted.extend(page.events);
            if !page.more {
                return Ok(());
            }
            from = page.next;
        }
    }

    /// Reads the changes up to the `last` request. The request for that changes nothing.
    fn note_changes(
        &mut self,
        service: &mut Service,
        last: Delivered<'_>,
        facts: &Facts,
    ) -> Result<(), String> {
        self.read_changes(facts, |payload| {
            let reply = Reply::decode(&service.execute(&Delivered { payload, ..last }));
            Some(reply.expect("the service has encoded it"))
        })?;
        for change in std::mem::take(&mut self.unnoted) {
            if let Some(ticket) = TicketId::of_writer(&change) {
                let wait = self.tickets.get_mut(&ticket).filter(|wait| wait.served.is_none());
                let wait = wait.ok_or(format!("{ticket:?} was served, but did not wait"))?;
                wait.served = Some((last.order, change.at.revision, change.key.clone()));
            }
            self.changes.push((last.order, change));
        }
        Ok(())
    }

    fn note_grants_of_ticks(&mut self, clock: u64) {
        for ticket in self.unnoted.iter().filter_map(TicketId::of_writer) {
            if let Some(wait) = self.tickets.get_mut(&ticket) {
                wait.is_served_by_tick |= self.alive.get(&wait.lease) > Some(&clock);
            }
        }
    }

    fn note_news(&mut self, service: &Service, recipients: &BTreeSet<ClientId>) {
        for client in recipients.iter().copied().filter(|client| service.news(*client).0 > 0) {
            let previews = self.news.entry((client, service.news(client))).or_default();
            previews.insert(service.news_preview(client));
        }
    }

    fn compare_leases(&self, service: &Service, order: OrderNumber) -> Result<(), String> {
        let has = |lease: &&LeaseId| service.has_lease(DEFAULT_SPACE, **lease);
        match self.alive.keys().find(|lease| !has(lease)).or(self.ended.keys().find(has)) {
            Some(lease) => Err(format!("lease {lease} ends early or late at order number {order}")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::made_up::{facts, id};

    /// Grants and ends lease 7, and grants it again. The replay is told that the last request was
    /// `told`. If it agrees with the service, it is returned.
    fn verdict_on_second_grant(told: SpaceRequest) -> Result<Truth, String> {
        let encode = |request| Request::Space(DEFAULT_SPACE.to_owned(), request).encode();
        let grant = encode(SpaceRequest::Lease { number: Some(7), ttl_ms: 1_000 });
        let (end, told) = (encode(SpaceRequest::End(7)), encode(told));
        let (facts, mut truth) = (facts(), Truth::default());
        let mut service = first_state(&facts.cluster);
        for ((payload, told), count) in
            [(&grant, &grant), (&end, &end), (&grant, &told)].into_iter().zip(1..)
        {
            let order = OrderNumber(count);
            let message = Delivered { order, id: id(0, count), time: Micros(count), payload };
            let reply = service.execute(&message);
            truth.note_request(&Delivered { payload: told, ..message }, 0, &reply, &facts);
        }
        truth.compare_leases(&service, OrderNumber(3)).map(|()| truth)
    }

    #[test]
    fn only_a_grant_that_chooses_the_number_of_an_ended_lease_brings_it_back() {
        let grant = |number| SpaceRequest::Lease { number, ttl_ms: 1_000 };
        let truth = verdict_on_second_grant(grant(Some(7))).unwrap();
        // The holder and the waits of the first lease are still judged by its end.
        assert_eq!(truth.end_for_holder(ClientId(0), 7).map(|end| end.order), Some(OrderNumber(2)));
        assert!(truth.end_of(7, OrderNumber(3)).is_none());
        assert!(verdict_on_second_grant(grant(None)).is_err());
        assert!(verdict_on_second_grant(SpaceRequest::Keep(7)).is_err());
    }
}
