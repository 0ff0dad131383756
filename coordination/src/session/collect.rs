//! News, previews and collects go in. Each grant and each change comes out once.

use protocol::application::Micros;
use protocol::canary::{Canary, broken};
use protocol::news::News;

use super::tickets::{deletes, executed};
use super::{ACKNOWLEDGE_DELAY, Call, Handle, Loss, Output, Purpose, RETRY_PAUSE, Session, Stop};
use crate::{Collected, Event, Grant, Position, Preview, Request, Revision, Update};

#[derive(Debug, Default)]
pub(super) struct Collector {
    /// The highest news since the last collect was sent. That collect covers all earlier news.
    heard: u64,
    /// The program has all news up to this number.
    covered: u64,
    /// The reply that the next collect acknowledges.
    last_reply: u64,
    /// When to collect even without news.
    due: Option<Micros>,
    /// The end of the pause after a failure.
    not_before: Micros,
    pub(super) in_flight: bool,
}

impl Collector {
    pub(super) fn hear(&mut self, news: u64) {
        self.heard = self.heard.max(news);
    }

    /// For a session without waits and watches: earlier news cannot concern later ones.
    pub(super) fn skip_heard_news(&mut self) {
        self.covered = self.covered.max(self.heard);
    }

    pub(super) fn forget_numbers(&mut self) {
        (self.heard, self.covered, self.last_reply) = (0, 0, 0);
    }
}

impl Session {
    pub(super) fn collect_due(&self) -> Option<Micros> {
        let collector = &self.collector;
        let has_news = collector.heard > collector.covered && self.is_listening();
        let due = if has_news { self.now } else { collector.due? };
        // A collect would acknowledge a grant that is to be given back.
        let returning = self.tickets.values().any(|t| t.held.is_some() && t.cancel.is_some());
        (!collector.in_flight && !returning).then_some(due.max(collector.not_before))
    }

    pub(super) fn send_collect(&mut self) {
        if self.collect_due().is_some_and(|at| at <= self.now) {
            let collector = &mut self.collector;
            (collector.heard, collector.due, collector.in_flight) = (0, None, true);
            let after = collector.last_reply;
            self.send(Purpose::Collect, Request::Collect { run: self.run, after });
        }
    }

    pub(super) fn on_news(&mut self, news: &News) {
        self.collector.hear(news.upto.0);
        let Ok(preview) = Preview::decode(&news.preview) else { return };
        for grant in preview.grants {
            if grant.ticket.run == self.run && !grant.outcome.as_ref().is_ok_and(deletes) {
                let id = Handle(grant.ticket.number);
                self.report(id, executed(grant));
                // This frees the wait's place with one request. Collecting takes two.
                self.cancel(id, false);
            }
        }
        preview.updates.into_iter().for_each(|update| self.on_update(update));
    }

    pub(super) fn on_collected(&mut self, call: Call, collected: Collected) {
        let collector = &mut self.collector;
        (collector.in_flight, collector.last_reply) = (false, collected.covers);
        if broken(Canary::CollectWithoutCover) {
            collector.skip_heard_news();
        }
        if !collected.more {
            collector.covered = collector.covered.max(collected.covers);
        }
        if collected.more || !collected.grants.is_empty() {
            collector.due = Some(self.now);
        } else if !collected.updates.is_empty() && !broken(Canary::CollectWithoutCover) {
            collector.due = Some(self.now.plus(ACKNOWLEDGE_DELAY));
        }
        for id in self.tickets_where(|open| open.call < call) {
            self.compare_with_service(id, call, &collected);
        }
        collected.grants.into_iter().for_each(|grant| self.on_grant(grant));
        collected.updates.into_iter().for_each(|update| self.on_update(update));
        self.advance_idle_watches();
    }

    /// Finds out whether a grant has become final, or a ticket has vanished with its lease.
    fn compare_with_service(&mut self, id: Handle, call: Call, collected: &Collected) {
        let Some(open) = self.tickets.get_mut(&id) else { return };
        let lease = open.lease;
        if collected.open.binary_search(&id.0).is_ok() {
            let repeated = || collected.grants.iter().any(|grant| grant.ticket.number == id.0);
            if let Some(done) = open.held.take_if(|_| !repeated()) {
                self.finish(id, Ok(done));
            }
        } else if open.doubt {
            // Either the collect that failed has acknowledged it, or the lease has ended.
            open.final_after.get_or_insert(call);
            self.renew_now(lease);
        } else if open.started && open.cancel.is_none() {
            self.lose_lease(lease, Loss::Gone);
            self.finish(id, Err(Stop::LeaseLost));
        }
    }

    pub(super) fn on_collect_failed(&mut self, maybe_ordered: bool) {
        let collector = &mut self.collector;
        (collector.in_flight, collector.due) = (false, Some(self.now));
        collector.not_before = self.now.plus(RETRY_PAUSE);
        for open in self.tickets.values_mut().filter(|open| open.held.is_some()) {
            open.doubt |= maybe_ordered;
        }
    }

    fn on_grant(&mut self, grant: Grant) {
        let id = Handle(grant.ticket.number);
        let Some(open) = self.tickets.get_mut(&id) else { return };
        match executed(grant) {
            Ok(done) if deletes(&done.outcome) => open.held = Some(done),
            result => self.finish(id, result),
        }
    }

    fn on_update(&mut self, update: Update) {
        let id = Handle(update.ticket.number);
        match update.changes {
            _ if update.ticket.run != self.run => {}
            Ok(changes) => self.advance_watch(id, changes.events, changes.next),
            Err(error) => {
                self.report(id, Err(Stop::Refused(error)));
                self.cancel(id, false);
            }
        }
    }

    fn advance_watch(&mut self, id: Handle, mut events: Vec<Event>, next: Position) {
        let open = self.tickets.get_mut(&id).filter(|open| !open.reported);
        let Some(watch) = open.and_then(|open| open.watch.as_mut()) else { return };
        if next > watch.next {
            events.retain(|event| event.at >= watch.next);
            watch.next = next;
            self.outputs.push(Output::Changes { id, events, next });
        }
    }

    /// Draws the conclusions from a successful renewal.
    pub(super) fn on_lease_alive(&mut self, lease: Handle, call: Call, news: u64, at: Revision) {
        for id in self.tickets_where(|open| open.lease == lease && open.call < call) {
            let Some(open) = self.tickets.get_mut(&id) else { continue };
            if let Some(watch) = open.watch.as_mut().filter(|_| open.started) {
                watch.candidate = Some((news, at));
            } else if open.final_after.is_some_and(|after| after < call)
                && let Some(done) = open.held.take()
            {
                self.finish(id, Ok(done));
            }
        }
        self.advance_idle_watches();
    }

    /// Moves watches past changes of other ranges, so that they can resume in a busy space.
    fn advance_idle_watches(&mut self) {
        let covered = self.collector.covered;
        let complete = self.tickets.iter_mut().filter_map(|(id, open)| {
            Some((*id, open.watch.as_mut()?.candidate.take_if(|(news, _)| *news <= covered)?.1))
        });
        for (id, revision) in complete.collect::<Vec<_>>() {
            self.advance_watch(id, Vec::new(), Position::after(revision));
        }
    }
}
