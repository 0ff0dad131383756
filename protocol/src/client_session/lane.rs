//! Gets and keeps a lane, so that other processes can use the same key (M2, M5, M6).
//!
//! The caller's demand and the servers' answers go in. Probes, `OPEN`, `KEEP` and `CLOSE` come out.
//! `OPEN` and `KEEP` travel alone, so the caller's unanswered requests have consecutive counts.

use shared_registers::crypto::Digest;
use shared_registers::ids::{Micros, OrderId, ServerId};

use super::lost::Lost;
use super::slow_link::{LinkCanary, is_broken};
use super::{ClientSession, Failure, Output, Server, SessionConfig, Ticket};
use crate::canary::{Canary, broken};
use crate::lanes::{BIND, Control, FIRST_LANE, OVER, PROBE, Token, is_lane};
use crate::limits::{
    LANE_DOUBTED, LANE_WINDOW, MAX_IN_FLIGHT, OFFERS_KEPT, OPEN_PAUSE, WINDOW_PAUSE,
};
use crate::messages::ToServer;

/// The ticket of `OPEN`, `KEEP` and `CLOSE`.
pub(super) const CONTROL: Ticket = Ticket(u64::MAX);
/// A new lane's session is up to this far above the clock and the floor, so that few collide.
const SPREAD: u64 = 1 << 20;
/// A window that is too small grows by this factor.
const GROWTH: usize = 4;
/// The factor if a request has waited for [`SLOW_ANSWER`]. Each step then costs a slow round.
const SLOW_GROWTH: usize = 16;
const SLOW_ANSWER: Micros = Micros::from_ms(1_000);
const MAX_DOUBLINGS: u32 = 6;

/// What a process does if its cluster shares no keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fallback {
    /// It begins an ordinary session, which ends that of any other process with this key.
    TakeOver,
    /// It sends nothing, and reports [`NoLane::NotShared`].
    Refuse,
}

/// Why a process has no lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NoLane {
    /// The cluster shares no keys.
    NotShared,
    /// All lanes of the key are in use. The process keeps trying.
    Full,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// There is no lane, and nobody has asked for one.
    Closed,
    /// The probe is sent. It is repeated at `until`, and `OPEN` waits for the `pause`.
    Probing {
        pause: Option<Micros>,
        until: Micros,
    },
    /// `OPEN` is in flight.
    Opening,
    Open,
    /// `KEEP` is in flight.
    Keeping,
}

/// A server's answer to the probe.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Offer {
    Floor(u64),
    NotShared,
}

pub(super) struct Lane {
    /// `None` in a resumed lane, which can neither be kept nor closed.
    token: Option<Token>,
    fallback: Fallback,
    state: State,
    /// By server.
    offers: Vec<Option<Offer>>,
    /// Until then, they outlast a probe that is repeated because too few have come.
    offers_until: Micros,
    /// By server: whether it says that the lane is over.
    over: Vec<bool>,
    /// `OPEN`s that were refused in a row.
    refusals: u32,
    window: usize,
    /// The window to ask for when all requests are answered, or has been asked for.
    wanted: usize,
    /// `OPEN` and `KEEP` ask for at least this window.
    least: usize,
    /// No larger window is asked for before this.
    grow_at: Micros,
    answered_at: Micros,
    /// Why `OPEN` or `KEEP` has failed. The caller's next request fails in its place.
    failure: Option<Failure>,
    /// See [`Canary::M5Resends`].
    resent: Vec<(Ticket, Vec<u8>)>,
}

impl Lane {
    pub(super) fn new(n: usize, token: Option<Token>, fallback: Fallback) -> Lane {
        Lane {
            token,
            fallback,
            state: if token.is_some() { State::Closed } else { State::Open },
            offers: vec![None; n],
            offers_until: Micros(0),
            over: vec![false; n],
            refusals: 0,
            // A resumed lane takes all that may have been in flight, until it has an answer.
            window: if token.is_some() { LANE_WINDOW } else { MAX_IN_FLIGHT },
            wanted: 0,
            least: 0,
            grow_at: Micros(0),
            answered_at: Micros(0),
            failure: None,
            resent: Vec::new(),
        }
    }

    /// Whether a request may follow `span` others of which the first has no answer.
    pub(super) fn has_room(&self, span: u64) -> bool {
        let fits = (span as usize) < self.window || broken(Canary::M6Window);
        self.failure.is_some() || self.state == State::Open && self.wanted <= self.window && fits
    }

    pub(super) fn take_failure(&mut self) -> Option<Failure> {
        self.failure.take()
    }

    /// Whether the session's number is that of a lane that this process has opened.
    pub(super) fn is_own(&self) -> bool {
        matches!(self.state, State::Open | State::Keeping)
    }

    pub(super) fn next_deadline(&self) -> Option<Micros> {
        let State::Probing { pause, until } = self.state else { return None };
        Some(pause.unwrap_or(until))
    }

    pub(super) fn on_tick(&mut self, now: Micros) {
        if let State::Probing { pause, until } = &mut self.state {
            pause.take_if(|pause| *pause <= now);
            if *until <= now {
                self.state = State::Closed;
            }
        }
    }

    /// G8: there are `n` other servers now.
    pub(super) fn follow(&mut self, n: usize) {
        (self.offers, self.over) = (vec![None; n], vec![false; n]);
    }

    /// E5: the server's connection has ended.
    pub(super) fn forget_server(&mut self, server: ServerId) {
        (self.offers[server.index()], self.over[server.index()]) = (None, false);
    }

    /// A floor that `f + 1` servers have named or exceeded, so that no liar can raise it.
    fn floor(&self, f: usize) -> Option<u64> {
        let floor = |offer: &Option<Offer>| match offer {
            Some(Offer::Floor(floor)) => Some(*floor),
            _ => None,
        };
        let mut floors = Vec::from_iter(self.offers.iter().filter_map(floor));
        floors.sort_unstable();
        floors.into_iter().nth_back(f)
    }

    /// A number below `limit` that differs among processes, and for each `salt`.
    fn draw(&self, salt: u64, limit: u64) -> u64 {
        let drawn = Digest::of(&[&self.token.unwrap_or_default(), &salt.to_le_bytes()]).0;
        drawn.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte)) % limit
    }
}

impl ClientSession {
    /// A session for a process that may share its key with others. `token` must be random. Call
    /// [`Self::want_room`] before submitting requests.
    ///
    /// # Panics
    ///
    /// As [`Self::new`].
    pub fn in_lane(config: SessionConfig, token: Token, fallback: Fallback) -> ClientSession {
        let fits = Control { token, window: 0 }.encode().len() <= config.max_payload_bytes;
        let lane = fits.then(|| Lane::new(config.n, Some(token), fallback));
        ClientSession { lane, ..ClientSession::new(config) }
    }

    /// M6: makes each lane ask for its largest window from the start.
    pub fn want_full_window(&mut self) {
        self.lane.iter_mut().for_each(|lane| lane.least = self.config.max_in_flight);
    }

    /// Says that so many requests wait to be submitted. Opens, confirms or widens the lane as
    /// necessary; [`Self::has_room`] then shows when that is done. Call it after every input.
    ///
    /// # Errors
    ///
    /// [`NoLane::NotShared`]. The waiting requests should fail. A later call asks the servers anew.
    pub fn want_room(
        &mut self,
        now: Micros,
        waiting: usize,
        out: &mut Vec<Output>,
    ) -> Result<(), NoLane> {
        let Some(lane) = &mut self.lane else { return Ok(()) };
        if waiting == 0 || lane.token.is_none() || lane.failure.is_some() {
            return Ok(());
        }
        self.began.get_or_insert(now);
        let (most, in_flight) = (self.config.max_in_flight, self.entries.len());
        match lane.state {
            State::Closed => {
                if now >= lane.offers_until || is_broken(LinkCanary::M2ForgetsOffers) {
                    lane.offers.fill(None);
                    lane.offers_until = now.plus(OFFERS_KEPT);
                }
                self.probe(now, None, out);
            }
            State::Probing { pause: None, .. } => return self.open(now, waiting.min(most), out),
            State::Open => {
                if in_flight + waiting > lane.window && now >= lane.grow_at {
                    let oldest = self.entries.values().next();
                    let is_slow = oldest.is_some_and(|it| now.since(it.began) >= SLOW_ANSWER);
                    let grown = lane.window * if is_slow { SLOW_GROWTH } else { GROWTH };
                    lane.wanted = most.min((in_flight + waiting).max(grown).max(lane.wanted));
                }
                let is_doubted = now.since(lane.answered_at) >= LANE_DOUBTED;
                if in_flight == 0 && is_doubted && !broken(Canary::M5Unchecked) {
                    self.send_control(now, State::Keeping, waiting.min(most), out);
                } else if in_flight == 0 && lane.wanted > lane.window {
                    let wanted = lane.wanted;
                    self.send_control(now, State::Keeping, wanted, out);
                }
            }
            State::Probing { .. } | State::Opening | State::Keeping => {}
        }
        Ok(())
    }

    /// Whether the key's lanes were all in use at the last tries.
    pub fn waits_for_a_lane(&self) -> bool {
        self.lane.as_ref().is_some_and(|lane| lane.refusals > 1)
    }

    /// Sends `CLOSE` after all requests, so that another process can have the lane at once. The
    /// session cannot be resumed then, and takes no further input.
    pub fn close(&mut self, now: Micros, out: &mut Vec<Output>) {
        if self.lane.as_ref().is_some_and(|lane| lane.token.is_some() && lane.is_own()) {
            self.send_control(now, State::Closed, 0, out);
        }
    }

    fn is_between_lanes(&self) -> bool {
        let state = self.lane.as_ref().map(|lane| lane.state);
        matches!(state, Some(State::Closed | State::Probing { .. }))
    }

    fn send_to_connected(&self, message: &ToServer, out: &mut Vec<Output>) {
        let up = ServerId::all(self.config.n).zip(&self.servers);
        let up = up.filter(|(_, server)| server.is_up());
        out.extend(up.map(|(server, _)| Output::Send(server, message.clone())));
    }

    fn probe(&mut self, now: Micros, pause: Option<Micros>, out: &mut Vec<Output>) {
        let Some(lane) = &mut self.lane else { return };
        lane.state = State::Probing { pause, until: pause.unwrap_or(now).plus(self.config.resend) };
        self.send_to_connected(&PROBE, out);
    }

    /// M2: sends `OPEN` if `f + 1` servers have lanes.
    fn open(&mut self, now: Micros, window: usize, out: &mut Vec<Output>) -> Result<(), NoLane> {
        let clock = self.clock(now);
        let Some(lane) = &mut self.lane else { return Ok(()) };
        let lacking = lane.offers.iter().filter(|offer| **offer == Some(Offer::NotShared));
        if lacking.count() > self.config.f {
            lane.offers_until = Micros(0);
            lane.state = State::Closed;
            if lane.fallback == Fallback::Refuse || is_lane(self.session) {
                return Err(NoLane::NotShared);
            }
            self.lane = None;
            return Ok(());
        }
        let Some(floor) = lane.floor(self.config.f) else { return Ok(()) };
        let above = clock.saturating_add(FIRST_LANE).max(floor).max(self.session);
        self.session = above.saturating_add(1 + lane.draw(self.session, SPREAD));
        lane.over.fill(false);
        lane.offers_until = Micros(0);
        self.send_control(now, State::Opening, window, out);
        // The other servers get no request, so they do not know yet whose lane this is.
        for server in ServerId::all(self.config.n).filter(|server| *server != self.sequencer) {
            if self.servers[server.index()].is_up() {
                self.name_lane_to(server, out);
            }
        }
        Ok(())
    }

    fn send_control(&mut self, now: Micros, next: State, window: usize, out: &mut Vec<Output>) {
        let Some(lane) = &mut self.lane else { return };
        let window = if next == State::Closed { window } else { window.max(lane.least) };
        (lane.state, lane.wanted) = (next, window);
        let control = Control { token: lane.token.unwrap_or_default(), window: window as u32 };
        self.number_and_send(now, CONTROL, control.encode(), out);
    }

    /// Tells a server what this connection waits for.
    pub(super) fn name_lane_to(&self, server: ServerId, out: &mut Vec<Output>) {
        let Some(lane) = &self.lane else { return };
        let fetch = |count| ToServer::FetchReply { session: self.session, count };
        let messages = match lane.state {
            State::Closed => [None, None],
            State::Probing { .. } => [Some(PROBE), None],
            State::Opening => [Some(fetch(1)), None],
            State::Open => [Some(fetch(BIND)), None],
            State::Keeping => [Some(fetch(BIND)), Some(fetch(self.last_count))],
        };
        out.extend(messages.into_iter().flatten().map(|message| Output::Send(server, message)));
    }

    /// Handles an answer of `f + 1` servers, to the caller's request or to `OPEN` or `KEEP`.
    pub(super) fn on_lane_answer(
        &mut self,
        now: Micros,
        (ticket, reply): (Ticket, Option<&[u8]>),
        out: &mut Vec<Output>,
    ) {
        let Some(lane) = &mut self.lane else { return };
        lane.answered_at = now;
        if lane.token.is_none() {
            lane.window = LANE_WINDOW;
        }
        if ticket != CONTROL {
            return;
        }
        let is_own = |it: &Control| Some(it.token) == lane.token || broken(Canary::M2WithoutToken);
        let Some(granted) = reply.and_then(Control::decode).filter(is_own) else {
            return self.leave_lane(now, None, out);
        };
        (lane.state, lane.refusals, lane.window) = (State::Open, 0, granted.window as usize);
        if std::mem::take(&mut lane.wanted) > lane.window {
            lane.grow_at = now.plus(WINDOW_PAUSE);
        }
        for (ticket, payload) in std::mem::take(&mut lane.resent) {
            self.number_and_send(now, ticket, payload, out);
        }
    }

    /// Handles a `STALE`. Returns it as an ordinary session would have got it, if the rules for
    /// those have to see it.
    pub(super) fn on_lane_stale(
        &mut self,
        now: Micros,
        server: ServerId,
        (session, count): (u64, u64),
        out: &mut Vec<Output>,
    ) -> Option<(u64, u64)> {
        let is_between_lanes = self.is_between_lanes();
        let lane = self.lane.as_mut()?;
        if matches!(lane.state, State::Probing { .. }) && count != OVER {
            let has_lanes = is_lane(session) && count == 0;
            let offer = if has_lanes { Offer::Floor(session) } else { Offer::NotShared };
            let is_repeated = lane.offers[server.index()].replace(offer).is_some();
            self.servers[server.index()].ignored_mut().stray += u64::from(is_repeated);
            return None;
        }
        if session != self.session || is_between_lanes {
            self.servers[server.index()].ignored_mut().stray += 1;
            return None;
        }
        // A lane that has gone on without this process is another's.
        if count != OVER && (lane.state != State::Opening || count <= 1) {
            return Some((session, count));
        }
        let by = session.saturating_add(1);
        if lane.token.is_none() {
            return Some((by, 0));
        }
        lane.over[server.index()] = true;
        if lane.over.iter().filter(|over| **over).count() > self.config.f {
            self.leave_lane(now, Some(&|id| Failure::Overtaken { id, by }), out);
        } else {
            self.servers[server.index()].doubt(self.last_count);
        }
        None
    }

    /// M5: gives the lane up. Its unanswered requests fail, and are never sent in another lane.
    pub(super) fn leave_lane(
        &mut self,
        now: Micros,
        why: Option<&dyn Fn(OrderId) -> Failure>,
        out: &mut Vec<Output>,
    ) {
        let keys = Vec::from_iter(self.entries.keys().copied());
        let entries = Vec::from_iter(keys.into_iter().filter_map(|key| self.remove(key)));
        let Some(lane) = &mut self.lane else { return };
        for entry in entries {
            let (ticket, id) = (entry.ticket, entry.message.id);
            match (why.map(|why| why(id)), &entry.agreed) {
                (None | Some(Failure::Overtaken { .. }), _) if ticket == CONTROL => {}
                (why, _) if ticket == CONTROL => lane.failure = why,
                _ if entry.failed => {}
                (Some(Failure::Overtaken { .. } | Failure::Refused { .. }), Some(agreed)) => {
                    out.push(Output::Done { ticket, id, order: agreed.value.0, reply: None });
                }
                _ if broken(Canary::M5Resends) => lane.resent.push((ticket, entry.message.payload)),
                (why, _) => out.extend(why.map(|why| Output::Failed { ticket, why })),
            }
        }
        let was_refused = lane.state == State::Opening && lane.failure.is_none();
        (lane.state, lane.wanted, lane.grow_at) = (State::Closed, 0, Micros(0));
        (self.last_count, self.session_delivered) = (0, false);
        self.lost = Lost::new(self.config.n);
        self.servers.iter_mut().for_each(Server::forget_doubt);
        if was_refused {
            let longest = OPEN_PAUSE.0 << lane.refusals.min(MAX_DOUBLINGS);
            let pause = Micros(longest / 2 + lane.draw(!self.session, longest / 2));
            lane.refusals = lane.refusals.saturating_add(1);
            self.probe(now, Some(now.plus(pause)), out);
        }
    }
}
