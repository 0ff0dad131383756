//! The failure detector: decides when a replica suspects the sequencer, which may be itself (P3).
//!
//! A sequencer that crashes, breaks the rules or ignores a client would block requests for ever. A
//! replica that suspects it writes a CHANGE record, and `f + 1` of those end its *term*. The
//! reasons are an invalid proposal, a host that is down, a batch or first proposal that is overdue,
//! a request that is overdue, and service that is steadily slow.
//!
//! A wrong suspicion never harms the order, but it costs time. Two things must hold for progress:
//!
//! * A correct sequencer eventually has enough time. The time-out `T_change` doubles with each term
//!   up to a cap (P4), and follows slow disks and links beyond it (P9). Only requests that the
//!   sequencer could deliver are timed.
//! * A faulty sequencer cannot put off its time-out for ever, so every excuse is bounded (U3).
//!
//! `docs/internals/protocol` has the rules that labels such as P3 name, and a glossary.

use std::collections::{BTreeMap, VecDeque};

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::guest::registers::HostHint;
use shared_registers::ids::{Batch, ClientId, Micros, OrderId, Seq, ServerId};
use shared_registers::layout::LinkState;
use shared_registers::record::Reason;

use super::lag::Lag;
use super::window_excuse::WindowExcuse;
use super::work_excuse::WorkExcuse;
use super::{Config, Replica};
use crate::lanes::Sender;
use crate::limits::{
    ABANDONED_US, FIRST_LINK, HALVE_AFTER_DELIVERIES, LAGS_PER_TIMEOUT, LANE_PATIENCE,
    OPENING_DOUBLINGS, WORK_PER_CLIENT_TURN,
};
use crate::pool::{Held, Source};

/// What the own host reports about its link to another host (R8).
#[derive(Clone, Copy)]
enum HostView {
    /// Nothing is known yet.
    Unknown,
    /// The link is up, and the host was last heard at this time.
    Heard(Micros),
    /// The link has been broken since this time. For a host that was never linked, the time may lie
    /// in the future.
    Lost(Micros),
}

/// A request's timer. Timers are ordered by when they are due.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    due: Micros,
    waits_since: Micros,
}

/// Timers and what they measure.
pub(super) struct Suspicion {
    me: ServerId,
    change: Micros,
    change_cap: Micros,
    host_down: Micros,
    /// `T_change` as doubled by new terms and halved by deliveries (P4).
    term_timeout: Micros,
    lag: Lag,
    /// The least `T_change` that the disks and links allow (P9).
    lag_timeout: Micros,
    term_began: Micros,
    new_term: bool,
    deliveries_in_term: u64,
    /// When each client's last request was delivered, so that another became its next.
    delivered_at: Vec<Micros>,
    /// When each sender of a shared key was last served, if a further request of it was held then
    /// (M7). An entry is removed when its sender has no more held requests, or its lane closes.
    served_at: BTreeMap<Sender, Micros>,
    /// For how many time-outs one lane (a concurrent session) of a client may wait while its other
    /// lanes are served. Only clients for which [`LANE_PATIENCE`] has doubled have an entry (M7).
    patience: BTreeMap<ClientId, u64>,
    /// Live batches of the term that are not committed, and when they were read.
    uncommitted: VecDeque<(Batch, Micros)>,
    /// No held request can be overdue before this.
    check_orders_at: Micros,
    pub(super) window: WindowExcuse,
    work: WorkExcuse,
    /// How many terms in a row this replica has left because their opening, the sequencer's first
    /// proposal, did not come (U2).
    unopened: u32,
    /// Each host, as the local host last told of it.
    hosts: Vec<HostView>,
    /// When the replica first acted, after replaying the old records.
    started: Option<Micros>,
}

impl Suspicion {
    pub(super) fn new(config: &Config) -> Suspicion {
        Suspicion {
            me: config.me,
            change: config.change,
            change_cap: config.change_cap,
            host_down: config.host_down,
            term_timeout: config.change,
            lag: Lag::new(config.n),
            lag_timeout: Micros(0),
            term_began: Micros(0),
            new_term: false,
            deliveries_in_term: 0,
            delivered_at: vec![Micros(0); config.clients as usize],
            served_at: BTreeMap::new(),
            patience: BTreeMap::new(),
            uncommitted: VecDeque::new(),
            check_orders_at: Micros(0),
            window: WindowExcuse::new(),
            work: WorkExcuse::default(),
            unopened: 0,
            hosts: vec![HostView::Unknown; config.n],
            started: None,
        }
    }

    pub(super) fn grow(&mut self, clients: usize) {
        self.delivered_at.resize(clients, Micros(0));
    }

    /// The number of valid batches of the term that are not committed.
    pub(super) fn len(&self) -> usize {
        self.uncommitted.len()
    }

    /// `T_change` now.
    fn timeout(&self) -> Micros {
        self.term_timeout.max(self.lag_timeout)
    }

    /// Whether disks or links are too slow for the configured `T_change` (P9).
    pub(super) fn lags(&self) -> bool {
        self.lag_timeout > self.change
    }

    /// Restarts the timers for a new term. `T_change` doubles up to its cap, in case it was too
    /// short for a correct sequencer (P4).
    pub(super) fn on_term(&mut self, now: Micros) {
        // Replayed terms pass in an instant, and would look like a series of failed ones.
        if self.started.is_some() {
            self.lag.on_term(now);
        }
        self.term_timeout = Micros(self.term_timeout.0.saturating_mul(2)).min(self.change_cap);
        self.term_began = now;
        self.new_term = true;
        self.deliveries_in_term = 0;
        self.uncommitted.clear();
        self.check_orders_at = now;
    }

    /// Whether a term began since the last call.
    pub(super) fn take_term_changed(&mut self) -> bool {
        std::mem::take(&mut self.new_term)
    }

    /// Called before the replica acts. Timers start at the first call, so the replay (P6) does not
    /// count as waiting.
    pub(super) fn on_act(&mut self, now: Micros) {
        if self.started.is_none() {
            self.started = Some(now);
            self.term_began = now;
        }
    }

    /// How long this replica has acted in its term.
    pub(super) fn term_age(&self, now: Micros) -> Micros {
        now.since(self.term_began)
    }

    /// Notes a delivery. `T_change` halves only after many of them within one term, which show that
    /// the cluster works again (P4).
    pub(super) fn on_delivery(&mut self, now: Micros, client: ClientId) {
        self.deliveries_in_term += 1;
        if self.deliveries_in_term.is_multiple_of(HALVE_AFTER_DELIVERIES) {
            self.term_timeout = Micros(self.term_timeout.0 / 2).max(self.change);
            self.check_orders_at = now; // The shorter time-out may have expired.
        }
        if let Some(at) = self.delivered_at.get_mut(client.index()) {
            *at = now;
        }
    }

    /// Notes a delivery for a sender of a shared key. Without `more`, its next request will be
    /// timed from its arrival.
    pub(super) fn on_sender_served(&mut self, now: Micros, sender: Sender, more: bool) {
        if more {
            self.served_at.insert(sender, now);
        } else {
            self.served_at.remove(&sender);
        }
    }

    pub(super) fn on_proposal(&mut self, now: Micros, last: Batch) {
        if self.uncommitted.back().is_none_or(|(batch, _)| *batch != last) {
            self.uncommitted.push_back((last, now));
        }
    }

    pub(super) fn on_committed(&mut self, committed: Batch) {
        while self.uncommitted.front().is_some_and(|(batch, _)| *batch <= committed) {
            self.uncommitted.pop_front();
        }
    }

    /// Updates the view of each host (R8). One that was never heard from gets more time. Otherwise
    /// a server that has just started, and has no links yet, would leave the term alone.
    pub(super) fn on_hints(&mut self, now: Micros, hints: &[HostHint]) {
        for (view, hint) in self.hosts.iter_mut().zip(hints) {
            let lost = |at: Micros| match *view {
                HostView::Lost(since) => HostView::Lost(since.min(at)),
                _ => HostView::Lost(at),
            };
            *view = match hint.state {
                LinkState::Up => HostView::Heard(Micros(now.0.saturating_sub(hint.silence.0))),
                LinkState::Lost => lost(now),
                LinkState::Never => lost(now.plus(self.change.max(FIRST_LINK))),
            };
        }
    }

    /// Whether another server's host is out of reach, as hints say.
    pub(super) fn misses_host(&self, server: ServerId) -> bool {
        server != self.me && matches!(self.hosts[server.index()], HostView::Lost(_))
    }

    /// When a sequencer's host counts as down. Either its link has been broken for `host_down`, or
    /// the link is up but has been silent for this term's change time-out.
    fn host_deadline(&self, server: ServerId) -> Option<Micros> {
        if server == self.me {
            return None; // A host says nothing of itself.
        }
        match self.hosts[server.index()] {
            HostView::Unknown => None,
            HostView::Heard(at) => Some(at.max(self.term_began).plus(self.timeout())),
            HostView::Lost(since) => Some(since.plus(self.host_down)),
        }
    }

    fn batch_deadline(&self) -> Option<Micros> {
        let (_, read) = self.uncommitted.front()?;
        let start = (*read).max(self.term_began);
        Some(start.plus(self.timeout()).plus(self.work.after(start)))
    }

    pub(super) fn next_deadline(&self, sequencer: ServerId, holding: bool) -> Option<Micros> {
        let orders = holding.then_some(self.check_orders_at);
        [orders, self.batch_deadline(), self.host_deadline(sequencer)].into_iter().flatten().min()
    }
}

impl Replica {
    /// Adapts `T_change` to the speed of disks and links (P9). `held_by` says how many of this
    /// replica's records another server's host holds.
    pub(crate) fn measure_lag(&mut self, now: Micros, held_by: impl Fn(ServerId) -> Option<Seq>) {
        let Config { me, n, .. } = self.config;
        let read = self.reader.read_count(me);
        let written = Seq(read.0 + self.frames.in_flight() as u64);
        let suspicion = &mut self.suspicion;
        suspicion.lag.update(now, written, |server| match suspicion.hosts[server.index()] {
            _ if server == me => Some(read),
            HostView::Heard(_) => held_by(server),
            HostView::Unknown | HostView::Lost(_) => None,
        });
        if let Some((_, proposed)) = suspicion.uncommitted.front() {
            suspicion.lag.on_votes_awaited(now.since(*proposed));
        }
        let lag = suspicion.lag.under(self.term.sequencer(n));
        let before = suspicion.timeout();
        suspicion.lag_timeout = Micros(lag.0.saturating_mul(LAGS_PER_TIMEOUT));
        if suspicion.timeout() < before {
            suspicion.check_orders_at = now; // The shorter time-out may have expired.
        }
        self.pace.set_least_round(suspicion.lags().then_some(lag));
    }

    /// Notes how long the last step took. Only heavy requests excuse the sequencer, because all
    /// servers execute them, while a pause of this machine says nothing about the others (P3).
    pub(crate) fn on_step_timed(&mut self, began: Micros, ended: Micros) {
        let was_heavy =
            self.heavy_turns.take_work() >= WORK_PER_CLIENT_TURN || broken(Canary::P3AnyLongStep);
        if was_heavy && ended > began && !broken(Canary::P3NoWorkExcuse) {
            self.suspicion.work.on_execution(began, ended);
            // This execution may have displaced a longer one, so a timer may be due sooner.
            self.suspicion.check_orders_at = ended;
        }
    }

    /// How long the last own records took to reach `f + 1` hosts (P9).
    pub(crate) fn lag(&self) -> Micros {
        self.suspicion.lag.measured()
    }

    /// The reason to leave the term now, if there is one (P3).
    pub(super) fn suspects(&mut self, now: Micros) -> Option<Reason> {
        if self.reader.term(self.term).is_some_and(|state| state.is_dead()) {
            return Some(Reason::Dead);
        }
        if self.is_sequencer() && broken(Canary::P3Self) {
            return None;
        }
        let sequencer = self.term.sequencer(self.config.n);
        let due = |deadline: Option<Micros>| deadline.is_some_and(|at| now >= at);
        if due(self.suspicion.host_deadline(sequencer)) {
            return Some(Reason::HostDown);
        }
        if due(self.suspicion.batch_deadline()) {
            return Some(Reason::Batch);
        }
        let opening = self.opening_deadline();
        if due(opening) {
            self.suspicion.unopened = (self.suspicion.unopened + 1).min(OPENING_DOUBLINGS);
            return Some(Reason::Batch);
        }
        if opening.is_none() {
            self.suspicion.unopened = 0;
        }
        if let Some(overdue) = self.overdue_order(now) {
            return Some(overdue);
        }
        // Clients report their waits only to followers, so only they judge the pace (P7).
        (!self.is_sequencer() && self.pace.is_slow(now)).then_some(Reason::Slow)
    }

    /// When the term must have its opening, if it has none yet (U2). The wait doubles beyond the
    /// cap of `T_change`, or idle servers with slow disks would change terms for ever.
    pub(super) fn opening_deadline(&self) -> Option<Micros> {
        if self.reader.term(self.term).is_some() || broken(Canary::U2Unopened) {
            return None;
        }
        let Suspicion { started, term_began, unopened, .. } = self.suspicion;
        let doubled = Micros(self.suspicion.term_timeout.0.saturating_mul(1 << unopened));
        let wait = doubled.max(self.suspicion.lag_timeout);
        Some(term_began.max(started?.plus(FIRST_LINK)).plus(wait))
    }

    /// How long ago this replica began to act.
    pub(crate) fn active_for(&self, now: Micros) -> Micros {
        now.since(self.suspicion.started.unwrap_or(now))
    }

    /// How long nothing has been delivered although a request was deliverable.
    pub(crate) fn stalled_for(&self, now: Micros) -> Micros {
        let watched = self.pool.holding().flat_map(|client| self.watched_requests(client));
        let waiting = watched.filter(|(_, held)| now.since(held.refreshed) <= Micros(ABANDONED_US));
        let Some(oldest) = waiting.map(|(_, held)| held.arrived).min() else { return Micros(0) };
        let last = self.suspicion.delivered_at.iter().copied().max();
        now.since(oldest.max(last.unwrap_or_default()))
    }

    /// The requests of a client that make this replica suspect its sequencer if they are not
    /// delivered: the next one of each sender.
    pub(super) fn watched_requests(
        &self,
        client: ClientId,
    ) -> impl Iterator<Item = (Source, &Held)> {
        let (signed, direct) = (Source::Signed(client), Source::Client(client));
        // A correct sequencer cannot deliver a request for which its host lacks the key (K4). The
        // unsigned requests of a client on probation may have MACs that its host refuses (section
        // 7).
        let has_key = !self.sequencer_lacks_key(client);
        let sources = [
            has_key.then_some(signed),
            (has_key && !self.probation.holds(client)).then_some(direct),
        ];
        sources.into_iter().flatten().flat_map(move |source| {
            self.pool.senders(source, client, &self.ledger).filter_map(move |sender| {
                let next = |of| self.pool.next_of_sender(of, sender, self.ledger.last_of(sender));
                let held = next(source)?;
                // The sequencer proposes a signed copy first, so only that copy is timed.
                let is_timed = source == signed || next(signed).is_none();
                is_timed.then_some((source, held))
            })
        })
    }

    /// Handles a client's report of when it sent a request (P7). Unknown requests are ignored.
    pub(super) fn on_sent(&mut self, now: Micros, id: OrderId, ago: Micros) {
        if !self.is_sequencer()
            && let Some(reply) = self.ledger.reply(id)
        {
            self.pace.on_sent(now, id.client, reply.order, ago);
        }
    }

    /// The two timers of a watched request. The first restarts with any delivery for its client.
    /// The second is longer, but restarts only with a delivery for its own lane, so that a
    /// sequencer cannot starve one lane by serving the others (M7).
    fn timers_of(&self, held: &Held) -> [Timer; 2] {
        let Suspicion { served_at, patience, delivered_at, .. } = &self.suspicion;
        let term_timeout = self.suspicion.timeout();
        let timer = |served: Micros, timeouts: u64| {
            let waits_since = held.arrived.max(self.suspicion.term_began).max(served);
            let start = self.suspicion.window.timer_start(waits_since);
            let allowed = Micros(term_timeout.0.saturating_mul(timeouts));
            Timer { due: start.plus(allowed).plus(self.suspicion.work.after(start)), waits_since }
        };
        let id = held.message.id;
        let for_key = timer(delivered_at[id.client.index()], 1);
        if !self.shares_keys() || broken(Canary::M7TimedByKey) {
            return [for_key; 2];
        }
        let served = served_at.get(&self.ledger.sender(id)).copied().unwrap_or_default();
        [for_key, timer(served, patience.get(&id.client).copied().unwrap_or(LANE_PATIENCE))]
    }

    /// Looks for a watched request whose timer has expired. A timer starts at the latest of three
    /// events: the request arrived, it became its client's next one, and the term began.
    fn overdue_order(&mut self, now: Micros) -> Option<Reason> {
        if now < self.suspicion.check_orders_at {
            return None;
        }
        let term_timeout = self.suspicion.timeout();
        let (mut abandoned, mut overdue) = (Vec::new(), None);
        // A timer that starts after this check cannot expire within `T_change`.
        let mut earliest = now.plus(term_timeout);
        for (source, held) in self.pool.holding().flat_map(|client| self.watched_requests(client)) {
            // A waiting client keeps resending, so this one has crashed or given up.
            if now.since(held.refreshed) > Micros(ABANDONED_US) {
                abandoned.push((source, held.message.id));
                continue;
            }
            let [for_key, for_lane] = self.timers_of(held);
            let timer = for_key.min(for_lane);
            if now >= timer.due {
                let starved = (now < for_key.due).then_some(held.message.id.client);
                overdue = Some((source, held.message.digest, starved, timer));
                break;
            }
            earliest = earliest.min(timer.due);
        }
        if let Some((source, digest, starved, timer)) = overdue {
            self.suspicion.window.on_overdue(timer.waits_since);
            // Only the lane's timer expired. A correct sequencer may need longer for a client with
            // many lanes, so the next one gets twice the time (M7).
            if let Some(client) = starved {
                let patience = self.suspicion.patience.entry(client).or_insert(LANE_PATIENCE);
                *patience = patience.saturating_mul(2);
            }
            self.probation.on_change(source);
            return Some(Reason::Order(digest));
        }
        for (source, id) in abandoned {
            self.pool.expire(source, id);
        }
        self.suspicion.check_orders_at = earliest;
        None
    }
}
