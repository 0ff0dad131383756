//! Outgoing links to other guests. Forwarded requests (P3) and snapshot queries (section 6) go out.
//! Answers and link failures come back as events for the core.
//!
//! This guest dials a peer only when it has something to send. A query is answered on the same
//! connection. Other guests dial their own connections for their queries. A link that is due for
//! renewal takes no more messages, and closes when its queries are answered (E4).
//!
//! Delivery is best effort, because clients resend unanswered requests and queries are repeated. A
//! full queue drops its oldest entry. Dropped requests are counted.

mod link;

use std::collections::VecDeque;
use std::io;
use std::mem::take;
use std::rc::Rc;

use protocol::counters::ProcessCounters;
use protocol::guest::Event;
use protocol::messages::{self, OrderMessage, ToGuest};
use protocol::tickets::{Endpoint, Question};
use shared_registers::channel;
use shared_registers::crypto::MacKey;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::ticket::boot_time;

use crate::limits::{
    FORWARD_BYTES_QUEUED, FORWARDS_QUEUED, HANDSHAKE, QUESTIONS_QUEUED, READ_BYTES_PER_TURN,
    REDIAL_MAX, REDIAL_MIN, SLOW_HANDSHAKE, SOURCE_SILENCE,
};
use crate::net::{Poll, Token, peer_token};
use crate::setup::Setup;
use crate::supply::Supply;
use link::{PeerLink, Stage};

struct Peer {
    id: ServerId,
    link: Option<PeerLink>,
    /// Encoded requests.
    orders: VecDeque<Vec<u8>>,
    order_bytes: usize,
    /// Encoded queries. They are sent first.
    questions: VecDeque<Vec<u8>>,
    /// The number of unanswered queries on this connection.
    due_answers: usize,
    backoff: Micros,
    /// A handshake gets [`SLOW_HANDSHAKE`] too. Each time-out switches this.
    is_patient: bool,
    /// The earliest time to redial or, during a handshake, its deadline.
    due: Micros,
}

/// The links to other guests.
pub(crate) struct Peers {
    endpoint: Endpoint,
    supply: Rc<Supply>,
    /// By server; none for this one.
    peers: Vec<Option<Peer>>,
    /// Pending events for the core. A turn adds at most [`READ_BYTES_PER_TURN`] per peer.
    events: Vec<Event<'static>>,
    scratch: Vec<u8>,
}

impl Peers {
    /// None of the links is dialed yet.
    pub(crate) fn new(setup: &Setup) -> Peers {
        let peer = |id| {
            (id != setup.me).then(|| Peer {
                id,
                link: None,
                orders: VecDeque::new(),
                order_bytes: 0,
                questions: VecDeque::new(),
                due_answers: 0,
                backoff: REDIAL_MIN,
                is_patient: false,
                due: Micros(0),
            })
        };
        Peers {
            endpoint: setup.endpoint(),
            supply: setup.supply.clone(),
            peers: ServerId::all(setup.cluster.n()).map(peer).collect(),
            events: Vec::new(),
            scratch: vec![0; READ_BYTES_PER_TURN],
        }
    }

    fn peer(&mut self, id: ServerId) -> Option<&mut Peer> {
        self.peers.get_mut(id.index()).and_then(Option::as_mut)
    }

    /// Queues a request for another guest.
    pub(crate) fn forward(
        &mut self,
        to: ServerId,
        order: OrderMessage,
        counters: &mut ProcessCounters,
    ) {
        let Some(peer) = self.peer(to) else { return };
        let message = messages::encode(&ToGuest::Forward(order));
        while peer.orders.len() >= FORWARDS_QUEUED
            || peer.order_bytes + message.len() > FORWARD_BYTES_QUEUED
        {
            let Some(oldest) = peer.orders.pop_front() else { break };
            peer.order_bytes -= oldest.len();
            counters.forwards_dropped += 1;
        }
        peer.order_bytes += message.len();
        peer.orders.push_back(message);
    }

    /// Queues a snapshot query for another guest.
    pub(crate) fn ask(&mut self, of: ServerId, question: &ToGuest) {
        let Some(peer) = self.peer(of) else { return };
        if peer.questions.len() >= QUESTIONS_QUEUED {
            peer.questions.pop_front();
        }
        peer.questions.push_back(messages::encode(question));
    }

    /// Takes the answers and link failures since the last call.
    pub(crate) fn take_events(&mut self) -> Vec<Event<'static>> {
        take(&mut self.events)
    }

    /// The handshakes that wait for a ticket.
    pub(crate) fn wanted_tickets(&self) -> impl Iterator<Item = (Token, Question)> {
        let wanted = |peer: &Peer| Some((peer_token(peer.id), peer.link.as_ref()?.question()?));
        self.peers.iter().flatten().filter_map(wanted)
    }

    /// Handles an epoll event for the link to `peer`, or the `ticket` that its handshake waits for.
    pub(crate) fn advance(&mut self, peer: ServerId, ticket: Option<&MacKey>, now: Micros) {
        let Peers { peers, events, scratch, .. } = self;
        let n = peers.len();
        let Some(peer) = peers.get_mut(peer.index()).and_then(Option::as_mut) else { return };
        let Some(link) = peer.link.take_if(|link| !link.is_open()) else {
            return peer.read(now, n, scratch, events);
        };
        match link.advance(ticket) {
            Ok(link) => {
                if link.is_open() {
                    peer.backoff = REDIAL_MIN;
                }
                peer.link = Some(link);
            }
            Err(_) => peer.fail(now, events),
        }
    }

    /// Dials the peers that are due, sends queued messages, and drops timed-out handshakes.
    pub(crate) fn dial_and_send(
        &mut self,
        now: Micros,
        poll: &Poll,
        counters: &mut ProcessCounters,
    ) {
        for peer in self.peers.iter_mut().flatten() {
            let is_old = peer.retire_if_old(now, &mut self.events);
            if peer.link.is_none() && peer.has_queued() && now >= peer.due {
                let limit =
                    if peer.is_patient { HANDSHAKE.plus(SLOW_HANDSHAKE) } else { HANDSHAKE };
                match PeerLink::dial(self.endpoint, peer.id, &self.supply, poll) {
                    Ok(link) => (peer.link, peer.due) = (Some(link), now.plus(limit)),
                    Err(_) => peer.fail(now, &mut self.events),
                }
            }
            let late = peer.link.as_ref().is_some_and(|link| !link.is_open()) && now >= peer.due;
            peer.is_patient ^= late;
            if late || peer.send(is_old, poll, counters).is_err() {
                peer.fail(now, &mut self.events);
            }
        }
    }

    /// When [`Self::dial_and_send`] has something to do next.
    pub(crate) fn next_deadline(&self) -> Option<Micros> {
        let due = |peer: &Peer| match &peer.link {
            Some(link) => (!link.is_open()).then_some(peer.due),
            None => peer.has_queued().then_some(peer.due),
        };
        self.peers.iter().flatten().filter_map(due).min()
    }
}

impl Peer {
    fn has_queued(&self) -> bool {
        !self.orders.is_empty() || !self.questions.is_empty()
    }

    /// Takes the answers that have arrived on an open link.
    fn read(
        &mut self,
        now: Micros,
        n: usize,
        scratch: &mut [u8],
        events: &mut Vec<Event<'static>>,
    ) {
        let Some(PeerLink { stage: Stage::Open(link, expiry), .. }) = &mut self.link else {
            return;
        };
        let (before, mut bad) = (events.len(), false);
        link.socket().reset_budget();
        let result = link.read(scratch, &|_| None, |event| {
            let channel::Event::Frame(bytes) = event else { return };
            match messages::decode_to_guest(bytes, n) {
                Ok(answer @ (ToGuest::Piece { .. } | ToGuest::Gone { .. }))
                    if self.due_answers > 0 =>
                {
                    self.due_answers -= 1;
                    events.push(Event::Answer(self.id, answer));
                }
                // Only a faulty peer sends unsolicited messages.
                _ => bad = true,
            }
        });
        if expiry.has_passed(boot_time()) {
            self.due_answers += events.drain(before..).count();
            bad = true;
        }
        if bad || result.is_err() {
            self.fail(now, events);
        }
    }

    /// Closes a link that is due for renewal, once it is idle or its answers are late. Returns
    /// whether an old link remains.
    fn retire_if_old(&mut self, now: Micros, events: &mut Vec<Event<'static>>) -> bool {
        let Some((link, time)) = self.link.as_ref().map(|link| (link, boot_time())) else {
            return false;
        };
        if !link.is_old(time) {
            return false;
        }
        if self.due_answers == 0 && !link.wants_write() {
            (self.link, self.due) = (None, now);
        } else if link.is_old(time.since(SOURCE_SILENCE)) {
            self.fail(now, events);
        }
        self.link.is_some()
    }

    fn fail(&mut self, now: Micros, events: &mut Vec<Event<'static>>) {
        self.link = None;
        self.due = now.plus(self.backoff);
        self.backoff = self.backoff.plus(self.backoff).min(REDIAL_MAX);
        // The core repeats its queries, to this peer or another.
        if self.due_answers > 0 || !self.questions.is_empty() {
            events.push(Event::SourceLost(self.id));
        }
        self.due_answers = 0;
        self.questions.clear();
    }

    fn send(
        &mut self,
        is_old: bool,
        poll: &Poll,
        counters: &mut ProcessCounters,
    ) -> io::Result<()> {
        let Some(peer_link) = &mut self.link else { return Ok(()) };
        let Stage::Open(link, _) = &mut peer_link.stage else { return peer_link.watch(poll) };
        while !is_old && link.has_room() {
            if let Some(question) = self.questions.pop_front() {
                if link.send(|out| out.extend_from_slice(&question)) {
                    self.due_answers += 1;
                }
                continue;
            }
            let Some(order) = self.orders.pop_front() else { break };
            self.order_bytes -= order.len();
            match link.send(|out| out.extend_from_slice(&order)) {
                true => counters.forwards_sent += 1,
                false => counters.forwards_dropped += 1,
            }
        }
        link.flush().map_err(io::Error::other)?;
        peer_link.watch(poll)
    }
}
