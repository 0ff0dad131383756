//! The session's own leases: creating, renewing, losing and ending them.

use protocol::application::Micros;
use protocol::canary::{Canary, broken};

use super::canary::{RenewalCanary, is_broken};
use super::{Call, Handle, Loss, Output, Purpose, RETRY_PAUSE, Session};
use crate::{Answer, Error, LeaseId, Reply, Request, SpaceRequest};

/// A renewal follows an unanswered one only while fewer calls than this are open, besides a tick.
/// More could make the lane ask for a larger window, which holds up all requests (M6).
const OVERLAPPING_CALLS: usize = 2;

#[derive(Debug)]
pub(super) struct Lease {
    pub(super) space: String,
    ttl: Micros,
    /// Its number, and the order number that created it.
    identity: Option<(LeaseId, u64)>,
    /// 0.9 of `ttl` after the last successful renewal was handed over.
    until: Micros,
    /// When its latest renewal was handed over, until that has a result.
    renewing: Option<Micros>,
    /// When its next request is due. `None` while it waits for a reply or for the program.
    due: Option<Micros>,
    /// Its entry in [`Session::timers`].
    timer: Option<Micros>,
    /// Never unset.
    lost: bool,
    /// The program has ended it. Implies `lost`.
    ending: bool,
}

impl Lease {
    /// When a further renewal follows the unanswered one.
    fn overlap_at(&self) -> Option<Micros> {
        self.renewing.map(|sent| sent.plus(Micros(self.ttl.0 / 6)))
    }

    /// Its number, while the program may rely on it.
    pub(super) fn valid_number(&self) -> Option<LeaseId> {
        self.identity.filter(|_| !self.lost).map(|(number, _)| number)
    }
}

impl Session {
    pub(super) fn create_lease(&mut self, handle: Handle, space: String, ttl: Micros) {
        let ttl = ttl.max(self.shortest_lease);
        let number = self.first_lease.map(|first| first.wrapping_add_unsigned(handle.0));
        let create = SpaceRequest::Lease { number, ttl_ms: ttl.0.div_ceil(1000) };
        self.send(Purpose::Renew(handle, self.now), Request::Space(space.clone(), create));
        let (identity, until, due, timer) = (None, Micros(0), None, None);
        let lease = Lease {
            space,
            ttl,
            identity,
            until,
            renewing: None,
            due,
            timer,
            lost: false,
            ending: false,
        };
        assert!(self.leases.insert(handle, lease).is_none(), "{handle:?} is used twice");
    }

    pub(super) fn end_lease(&mut self, handle: Handle) {
        let Some(lease) = self.leases.get_mut(&handle).filter(|lease| !lease.ending) else {
            return;
        };
        lease.ending = true;
        let (exists, lost) = (lease.identity.is_some(), lease.lost);
        self.lose_lease(handle, Loss::Ended);
        if exists {
            self.schedule(handle, Some(self.now));
        } else if lost {
            self.forget_lease(handle, true);
        }
    }

    /// Does not end the lease at the service: the program needs the remaining time to stop.
    pub(super) fn lose_lease(&mut self, handle: Handle, why: Loss) {
        let Some(lease) = self.leases.get_mut(&handle).filter(|lease| !lease.lost) else { return };
        lease.lost = true;
        self.schedule(handle, None);
        self.outputs.push(Output::Lost { lease: handle, why });
        self.abandon_tickets(handle);
    }

    fn forget_lease(&mut self, handle: Handle, confirmed: bool) {
        self.schedule(handle, None);
        self.leases.remove(&handle);
        self.outputs.push(Output::Ended { lease: handle, confirmed });
    }

    pub(super) fn is_valid(&self, handle: Handle) -> bool {
        self.leases.get(&handle).and_then(Lease::valid_number).is_some()
    }

    pub(super) fn renew_now(&mut self, handle: Handle) {
        if self.leases.get(&handle).is_some_and(|it| it.due.is_some() && it.renewing.is_none()) {
            self.schedule(handle, Some(self.now));
        }
    }

    fn schedule(&mut self, handle: Handle, due: Option<Micros>) {
        let Some(lease) = self.leases.get_mut(&handle) else { return };
        if let Some(at) = lease.timer {
            self.timers.remove(&(at, handle));
        }
        lease.due = due;
        lease.timer = due.into_iter().chain(lease.valid_number().map(|_| lease.until)).min();
        self.timers.extend(lease.timer.map(|at| (at, handle)));
    }

    pub(super) fn run_lease_timers(&mut self) {
        while let Some(&(_, handle)) = self.timers.first().filter(|(at, _)| *at <= self.now) {
            let lease = &self.leases[&handle];
            let (number, _) = lease.identity.expect("only a lease that exists has a timer");
            if lease.ending {
                let request = Request::Space(lease.space.clone(), SpaceRequest::End(number));
                self.send(Purpose::End(handle), request);
                self.schedule(handle, None);
            } else if self.now < lease.until {
                self.renew(handle, number);
            } else {
                self.lose_lease(handle, Loss::NotRenewed);
            }
        }
    }

    /// With one renewal at a time, two slow answers in a row would have to fit into the lease. So
    /// the next one follows after a sixth of its time, if there is no answer by then.
    fn renew(&mut self, handle: Handle, number: LeaseId) {
        let Some(lease) = self.leases.get_mut(&handle) else { return };
        let calls = self.calls.values().filter(|it| !matches!(it, Purpose::Tick));
        let open = calls.take(OVERLAPPING_CALLS).count();
        let is_crowded = open >= OVERLAPPING_CALLS && !is_broken(RenewalCanary::AlwaysOverlaps);
        if lease.renewing.is_some() && (is_crowded || is_broken(RenewalCanary::NeverOverlaps)) {
            return self.schedule(handle, None);
        }
        lease.renewing = Some(self.now);
        let due = lease.overlap_at();
        let request = Request::Space(lease.space.clone(), SpaceRequest::Keep(number));
        self.send(Purpose::Renew(handle, self.now), request);
        self.schedule(handle, due);
    }

    /// Takes the reply to the request that creates or renews a lease.
    pub(super) fn on_renewal(&mut self, handle: Handle, call: Call, sent: Micros, reply: Reply) {
        let Some(lease) = self.leases.get_mut(&handle) else { return };
        let identity = match reply.answer {
            Ok(Answer::Lease(info)) => (info.number, info.created),
            Ok(_) | Err(Error::Expired(_)) => return self.not_renewed(handle, Loss::Gone),
            Err(error) => return self.not_renewed(handle, Loss::Refused(error)),
        };
        let is_new = lease.identity.is_none();
        if is_new && lease.lost && !lease.ending && !is_broken(RenewalCanary::Adopts) {
            return; // An earlier reply has shown that the number is another lease's.
        }
        if *lease.identity.get_or_insert(identity) != identity && !lease.ending {
            // Another lease has taken the number. It is not ours to end.
            lease.identity = None;
            return self.lose_lease(handle, Loss::Gone);
        }
        if is_new && lease.ending {
            return self.schedule(handle, Some(self.now));
        }
        if lease.ending || (lease.lost && !broken(Canary::OldLeaseReply)) {
            return;
        }
        self.extend_lease(handle, sent);
        if self.is_valid(handle) {
            self.on_lease_alive(handle, call, reply.news, reply.revision);
        }
    }

    /// Whether the lease is valid, and the reply is about this very lease.
    pub(super) fn confirms(&self, handle: Handle, reply: &Reply) -> bool {
        let Ok(Answer::Lease(info)) = &reply.answer else { return false };
        if is_broken(RenewalCanary::AnyLease) {
            return true;
        }
        self.is_valid(handle) && self.leases[&handle].identity == Some((info.number, info.created))
    }

    /// A renewal that was handed over at `sent` has succeeded.
    pub(super) fn extend_lease(&mut self, handle: Handle, sent: Micros) {
        let Some(lease) = self.leases.get_mut(&handle) else { return };
        let Some((number, _)) = lease.identity else { return };
        let until = sent.plus(Micros(lease.ttl.0 / 10 * 9));
        if until < lease.until {
            return; // A later renewal has been answered first.
        }
        if until <= self.now {
            return self.lose_lease(handle, Loss::NotRenewed);
        }
        (lease.until, lease.lost) = (until, false);
        lease.renewing.take_if(|latest| *latest <= sent);
        let due = lease.overlap_at().unwrap_or(sent.plus(Micros(lease.ttl.0 / 3)));
        self.schedule(handle, Some(due));
        self.outputs.push(Output::Valid { lease: handle, number, until });
    }

    fn not_renewed(&mut self, handle: Handle, why: Loss) {
        let lease = &self.leases[&handle];
        if lease.ending && lease.identity.is_none() {
            self.forget_lease(handle, why != Loss::Unanswered);
        }
        self.lose_lease(handle, why);
    }

    pub(super) fn on_renewal_failed(&mut self, handle: Handle, sent: Micros) {
        let Some(lease) = self.leases.get_mut(&handle) else { return };
        lease.renewing.take_if(|latest| *latest <= sent);
        if lease.identity.is_none() {
            self.not_renewed(handle, Loss::Unanswered);
        } else if !lease.lost {
            self.schedule(handle, Some(self.now.plus(RETRY_PAUSE)));
        }
    }

    pub(super) fn on_end(&mut self, handle: Handle, answered: bool) {
        let Some(lease) = self.leases.get(&handle) else { return };
        if answered || lease.until <= self.now {
            self.forget_lease(handle, answered);
        } else {
            self.schedule(handle, Some(self.now.plus(RETRY_PAUSE)));
        }
    }
}
