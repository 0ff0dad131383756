//! Outgoing links to other guests. Forwarded requests (P3) and snapshot queries (section 6) go out.
//! Answers and link failures come back as events for the core.
//!
//! This guest dials a peer only when it has something to send. A query is answered on the same
//! connection. Other guests dial their own connections for their queries.
//!
//! Delivery is best effort, because clients resend unanswered requests and queries are repeated. A
//! full queue drops its oldest entry. Dropped requests are counted.

use std::collections::VecDeque;
use std::io;
use std::mem::take;
use std::rc::Rc;

use nix::sys::epoll::EpollFlags;
use protocol::guest::Event;
use protocol::messages::{self, OrderMessage, ToGuest};
use shared_registers::channel::{self, Channel};
use shared_registers::crypto::{ClusterId, MacKey};
use shared_registers::ids::{Micros, ServerId};
use shared_registers::link::{Link, Party};

use crate::counters::Counters;
use crate::limits::{
    FORWARD_BYTES_QUEUED, FORWARDS_QUEUED, HANDSHAKE, QUESTIONS_QUEUED, READ_BYTES_PER_TURN,
    REDIAL_MAX, REDIAL_MIN,
};
use crate::net::{Poll, Socket, dial, nonce, peer_token};
use crate::supply::Supply;

struct Peer {
    id: ServerId,
    key: MacKey,
    link: Option<Link<Socket>>,
    watched: EpollFlags,
    /// Encoded requests.
    orders: VecDeque<Vec<u8>>,
    order_bytes: usize,
    /// Encoded queries. They are sent first.
    questions: VecDeque<Vec<u8>>,
    /// The number of unanswered queries on this connection.
    due_answers: usize,
    backoff: Micros,
    /// The earliest time to redial or, during a handshake, its deadline.
    due: Micros,
}

/// The links to other guests.
pub(crate) struct Peers {
    me: ServerId,
    cluster: ClusterId,
    n: usize,
    max_frame: usize,
    supply: Rc<Supply>,
    /// By server; none for this one.
    peers: Vec<Option<Peer>>,
    /// Pending events for the core. A turn adds at most [`READ_BYTES_PER_TURN`] per peer.
    events: Vec<Event<'static>>,
    scratch: Vec<u8>,
}

impl Peers {
    /// `keys` holds the key shared with each other server.
    pub(crate) fn new(
        (me, cluster, max_frame): (ServerId, ClusterId, usize),
        keys: Vec<Option<MacKey>>,
        supply: Rc<Supply>,
    ) -> Peers {
        let peer = |(id, key): (ServerId, Option<MacKey>)| {
            Some(Peer {
                id,
                key: key?,
                link: None,
                watched: EpollFlags::empty(),
                orders: VecDeque::new(),
                order_bytes: 0,
                questions: VecDeque::new(),
                due_answers: 0,
                backoff: REDIAL_MIN,
                due: Micros(0),
            })
        };
        Peers {
            me,
            cluster,
            n: keys.len(),
            max_frame,
            supply,
            peers: ServerId::all(keys.len()).zip(keys).map(peer).collect(),
            events: Vec::new(),
            scratch: vec![0; READ_BYTES_PER_TURN],
        }
    }

    fn peer(&mut self, id: ServerId) -> Option<&mut Peer> {
        self.peers.get_mut(id.index()).and_then(Option::as_mut)
    }

    /// Queues a request for another guest.
    pub(crate) fn forward(&mut self, to: ServerId, order: OrderMessage, counters: &mut Counters) {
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

    /// Handles an epoll event for the link to `peer`.
    pub(crate) fn on_event(&mut self, peer: ServerId, now: Micros) {
        let Peers { peers, events, scratch, n, .. } = self;
        let Some(peer) = peers.get_mut(peer.index()).and_then(Option::as_mut) else { return };
        let Some(link) = &mut peer.link else { return };
        link.socket().reset_budget();
        let (mut established, mut bad, mut left) = (false, false, peer.due_answers);
        let result = link.read(scratch, &|_| None, |event| match event {
            channel::Event::Established(_) => established = true,
            channel::Event::Frame(bytes) => match messages::decode_to_guest(bytes, *n) {
                Ok(answer @ (ToGuest::Piece { .. } | ToGuest::Gone { .. })) if left > 0 => {
                    left -= 1;
                    events.push(Event::Answer(peer.id, answer));
                }
                // Only a faulty peer sends unsolicited messages.
                _ => bad = true,
            },
        });
        peer.due_answers = left;
        if established {
            peer.backoff = REDIAL_MIN;
        }
        if bad || result.is_err() {
            peer.fail(now, events);
        }
    }

    /// Dials the peers that are due, sends queued messages, and drops timed-out handshakes.
    pub(crate) fn dial_and_send(&mut self, now: Micros, poll: &Poll, counters: &mut Counters) {
        let (me, cluster, max_frame) = (self.me, self.cluster, self.max_frame);
        for peer in self.peers.iter_mut().flatten() {
            if peer.link.is_none() && peer.has_queued() && now >= peer.due {
                match peer.dial((me, cluster, max_frame), &self.supply, poll) {
                    Ok(link) => {
                        peer.link = Some(link);
                        peer.due = now.plus(HANDSHAKE);
                    }
                    Err(_) => peer.fail(now, &mut self.events),
                }
            }
            let Some(link) = &peer.link else { continue };
            let late = link.peer().is_none() && now >= peer.due;
            if late || peer.send(poll, counters).is_err() {
                peer.fail(now, &mut self.events);
            }
        }
    }

    /// When [`Self::dial_and_send`] has something to do next.
    pub(crate) fn next_deadline(&self) -> Option<Micros> {
        let due = |peer: &Peer| match &peer.link {
            Some(link) => link.peer().is_none().then_some(peer.due),
            None => peer.has_queued().then_some(peer.due),
        };
        self.peers.iter().flatten().filter_map(due).min()
    }
}

impl Peer {
    fn has_queued(&self) -> bool {
        !self.orders.is_empty() || !self.questions.is_empty()
    }

    fn dial(
        &mut self,
        (me, cluster, max_frame): (ServerId, ClusterId, usize),
        supply: &Supply,
        poll: &Poll,
    ) -> io::Result<Link<Socket>> {
        let socket = dial(supply, self.id)?;
        let (mut hello, ends) = (Vec::new(), (Party::Guest(me), Party::Guest(self.id)));
        let nonce = nonce()?;
        let channel = Channel::dial(ends, &self.key, cluster, nonce, max_frame, &mut hello);
        self.watched = EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT;
        poll.watch(&socket, peer_token(self.id), self.watched)?;
        Ok(Link::new(socket, channel, hello))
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

    fn send(&mut self, poll: &Poll, counters: &mut Counters) -> io::Result<()> {
        let Some(link) = &mut self.link else { return Ok(()) };
        while link.peer().is_some() && link.has_room() {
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
        let mut wanted = EpollFlags::EPOLLIN;
        wanted.set(EpollFlags::EPOLLOUT, link.wants_write());
        if wanted != self.watched {
            poll.change(link.socket(), peer_token(self.id), wanted)?;
            self.watched = wanted;
        }
        Ok(())
    }
}
