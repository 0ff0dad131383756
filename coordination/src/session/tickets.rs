//! The session's waits and watches: starting them, reporting their end, and cancelling them.

use protocol::application::Micros;
use protocol::canary::{Canary, broken};

use super::{
    Call, Executed, Handle, Loss, MAX_TICKETS, Output, Purpose, RETRY_PAUSE, Session, Stop,
};
use crate::limits::{WAITS_PER_CLIENT, WATCHES_PER_CLIENT};
use crate::{
    Answer, BatchOutcome, Capacity, Error, Grant, LeaseId, Outcome, Position, Reply, Request,
    Revision, SpaceRequest, Ticket,
};

/// A wait or a watch that the service may have.
#[derive(Debug)]
pub(super) struct Open {
    pub(super) lease: Handle,
    /// The request that started it.
    pub(super) call: Call,
    /// That request is no longer in flight.
    pub(super) started: bool,
    /// `None` for a wait.
    pub(super) watch: Option<Progress>,
    /// A collected grant that deleted entries. The next collect acknowledges it.
    pub(super) held: Option<Executed>,
    /// The grant is final if a renewal after this request finds the lease alive.
    pub(super) final_after: Option<Call>,
    /// A request that failed may have made a grant final.
    pub(super) doubt: bool,
    pub(super) cancel: Option<Cancel>,
    /// The program knows that it has ended.
    pub(super) reported: bool,
}

/// How far a watch has come.
#[derive(Debug)]
pub(super) struct Progress {
    /// The program has every change before this place.
    pub(super) next: Position,
    /// Once this news is covered, the watch is complete up to this revision.
    pub(super) candidate: Option<(u64, Revision)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Cancel {
    give_back: bool,
    /// `None` while the request is in flight.
    due: Option<Micros>,
}

impl Open {
    /// A cancel must not race with the collect that acknowledges the same grant.
    pub(super) fn cancel_due(&self, collecting: bool) -> Option<Micros> {
        self.cancel?.due.filter(|_| self.started && !(collecting && self.held.is_some()))
    }
}

/// Whether the batch has deleted entries.
pub(super) fn deletes(batch: &BatchOutcome) -> bool {
    batch.outcomes.iter().any(|outcome| match outcome {
        Outcome::Delete { deleted, .. } => *deleted > 0,
        Outcome::Batch(inner) => deletes(inner),
        Outcome::Get(_) | Outcome::Put { .. } => false,
    })
}

impl Session {
    /// Starts a watch at `next`, or else a wait.
    pub(super) fn start(
        &mut self,
        (id, lease): (Handle, Handle),
        next: Option<Position>,
        request: impl FnOnce(Ticket, LeaseId) -> SpaceRequest,
    ) {
        let valid = self.leases.get(&lease).and_then(|own| Some((own.valid_number()?, &own.space)));
        let Some((number, space)) = valid else {
            return self.outputs.push(Output::Stopped { id, why: Stop::LeaseLost });
        };
        if self.tickets.len() >= MAX_TICKETS {
            let full = match next {
                Some(_) => Error::Full(Capacity::Watches, WATCHES_PER_CLIENT as u64),
                None => Error::Full(Capacity::Waits, WAITS_PER_CLIENT as u64),
            };
            return self.outputs.push(Output::Stopped { id, why: Stop::Refused(full) });
        }
        if self.tickets.values().all(|open| open.reported) {
            self.collector.skip_heard_news();
        }
        let request = Request::Space(space.clone(), request(self.ticket(id), number));
        let open = Open {
            lease,
            call: self.send(Purpose::Start(id), request),
            started: false,
            watch: next.map(|next| Progress { next, candidate: None }),
            held: None,
            final_after: None,
            doubt: false,
            cancel: None,
            reported: false,
        };
        assert!(self.tickets.insert(id, open).is_none(), "{id:?} is used twice");
    }

    fn ticket(&self, id: Handle) -> Ticket {
        Ticket { run: self.run, number: id.0 }
    }

    pub(super) fn on_started(&mut self, id: Handle, reply: Reply) {
        let Some(open) = self.tickets.get_mut(&id) else { return };
        open.started = true;
        let (lease, reported, revision) = (open.lease, open.reported, reply.revision);
        match reply.answer {
            Ok(Answer::Batch(outcome)) => self.finish(id, Ok(Executed { revision, outcome })),
            Ok(_) if !self.is_valid(lease) => self.abandon_tickets(lease),
            Ok(_) if reported => {}
            Ok(_) => self.outputs.push(Output::Started { id, revision }),
            Err(Error::Expired(number))
                if self.leases.get(&lease).and_then(|own| own.valid_number()) == Some(number) =>
            {
                self.lose_lease(lease, Loss::Gone);
                self.finish(id, Err(Stop::LeaseLost));
            }
            Err(Error::Expired(_)) if !self.is_valid(lease) => {
                self.finish(id, Err(Stop::LeaseLost));
            }
            Err(error) => self.finish(id, Err(Stop::Refused(error))),
        }
    }

    /// A batch that ran at once leaves no trace, so sending it again could run it twice.
    pub(super) fn on_start_failed(&mut self, id: Handle, maybe_ordered: bool) {
        let Some(open) = self.tickets.get_mut(&id) else { return };
        open.started = true;
        if !maybe_ordered {
            self.finish(id, Err(Stop::NotOrdered));
        } else if open.held.is_none() {
            self.report(id, Err(Stop::Unknown));
            self.cancel(id, true);
        }
    }

    /// Tells the program how a wait or watch has ended, unless it knows.
    pub(super) fn report(&mut self, id: Handle, result: Result<Executed, Stop>) {
        let Some(open) = self.tickets.get_mut(&id).filter(|open| !open.reported) else { return };
        open.reported = true;
        let lease = open.lease;
        let valid = self.is_valid(lease) || broken(Canary::OldLeaseReply);
        self.outputs.push(match result {
            Ok(done) if valid => Output::Granted { id, done },
            Ok(done) => Output::Stopped { id, why: Stop::Late(done) },
            Err(why) => Output::Stopped { id, why },
        });
    }

    /// Reports and forgets a wait or watch that needs no cancel.
    pub(super) fn finish(&mut self, id: Handle, result: Result<Executed, Stop>) {
        self.report(id, result);
        self.tickets.remove(&id);
    }

    pub(super) fn tickets_where(&self, wanted: impl Fn(&Open) -> bool) -> Vec<Handle> {
        self.tickets.iter().filter(|(_, open)| wanted(open)).map(|(id, _)| *id).collect()
    }

    /// Cancels what belongs to a lost lease. The service may still have that lease, and a later
    /// collect would then acknowledge grants that nobody takes.
    pub(super) fn abandon_tickets(&mut self, lease: Handle) {
        for id in self.tickets_where(|open| open.lease == lease) {
            let open = &self.tickets[&id];
            let may_become_final = !open.started
                || open.held.is_some()
                || open.cancel.is_some_and(|cancel| !cancel.give_back);
            // Otherwise a reply will tell what has become of the batch.
            if open.watch.is_some() || !(may_become_final || broken(Canary::OldLeaseReply)) {
                self.report(id, Err(Stop::LeaseLost));
            }
            self.cancel(id, true);
        }
    }

    pub(super) fn cancel(&mut self, id: Handle, give_back: bool) {
        let Some(open) = self.tickets.get_mut(&id) else { return };
        open.cancel.get_or_insert(Cancel { give_back, due: Some(self.now) });
        if open.watch.is_some() {
            self.report(id, Err(Stop::Cancelled));
        }
    }

    pub(super) fn send_cancels(&mut self) {
        let collecting = self.collector.in_flight;
        let is_due = |open: &Open| open.cancel_due(collecting).is_some_and(|at| at <= self.now);
        for id in self.tickets_where(is_due) {
            let cancel = self.tickets.get_mut(&id).and_then(|open| open.cancel.as_mut());
            let cancel = cancel.expect("it is due");
            cancel.due = None;
            let give_back = cancel.give_back;
            self.send(Purpose::Cancel(id), Request::Cancel { ticket: self.ticket(id), give_back });
        }
    }

    pub(super) fn on_cancelled(&mut self, id: Handle, call: Call, reply: Reply) {
        let Some(open) = self.tickets.get(&id) else { return };
        let give_back = open.cancel.is_some_and(|cancel| cancel.give_back);
        let result = match reply.answer {
            Ok(Answer::Cancelled(Some(grant))) => match executed(grant) {
                Ok(done) if give_back && deletes(&done.outcome) => Err(Stop::GivenBack(done)),
                other => other,
            },
            _ if open.doubt && !open.reported && self.is_valid(open.lease) => {
                return self.resolve_doubt(id, call);
            }
            _ if open.doubt => Err(Stop::Unknown),
            _ if open.held.is_some() || !self.is_valid(open.lease) => Err(Stop::LeaseLost),
            _ => Err(Stop::Cancelled),
        };
        match result {
            Err(Stop::GivenBack(_)) if !self.is_valid(open.lease) => {
                self.finish(id, Err(Stop::LeaseLost));
            }
            result => self.finish(id, result),
        }
    }

    /// A held grant is gone after `call`. Either a collect that failed has acknowledged it, or the
    /// lease has ended. The next renewal tells which.
    fn resolve_doubt(&mut self, id: Handle, call: Call) {
        let Some(open) = self.tickets.get_mut(&id) else { return };
        open.cancel = None;
        open.final_after.get_or_insert(call);
        let lease = open.lease;
        self.renew_now(lease);
    }

    /// The program does not wait for the retries. So they give back whatever they find.
    pub(super) fn on_cancel_failed(&mut self, id: Handle) {
        let Some(open) = self.tickets.get_mut(&id) else { return };
        open.cancel = Some(Cancel { give_back: true, due: Some(self.now.plus(RETRY_PAUSE)) });
        self.report(id, Err(Stop::Unknown));
    }
}

pub(super) fn executed(grant: Grant) -> Result<Executed, Stop> {
    Ok(Executed { revision: grant.revision, outcome: grant.outcome.map_err(Stop::Refused)? })
}
