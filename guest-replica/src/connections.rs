//! Incoming connections from clients, other guests and the operator. Turns their bytes into
//! authenticated [`Message`]s, and sends the replies.
//!
//! Anyone who can reach the payload address can connect. The peer must prove a key in the
//! handshake, and seal every later frame. Each resource is bounded in total ([`Bounds`]) and per
//! turn of the event loop. Messages wait in their connection's inbox. A connection is read only
//! when its inbox is empty.

mod handshakes;
mod keys;
mod listeners;
mod memory;
mod news;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::net::IpAddr;
use std::sync::Arc;

use nix::sys::epoll::EpollFlags;
use protocol::brief_status;
use protocol::counters::ProcessCounters;
use protocol::messages::{self, OrderMessage, ServerFrame, ToClient, ToGuest, ToServer};
use protocol::queries::{NamedAnswer, QueryFrame};
use protocol::routes::Routes;
use protocol::tickets::{Endpoint, Expiry, Opening, Succession};
use shared_registers::channel::Event;
use shared_registers::ids::{ClientId, Micros, ServerId};
use shared_registers::limits::{LINK_SEND_BYTES, MAX_CLIENTS};
use shared_registers::link::{Link, LinkError, Party};

use crate::keys::Keys;
use crate::limits;
use crate::net::{FIRST_CONNECTION, Poll, Socket, Token};
use handshakes::Unproven;
use listeners::Budget;

/// Limits on the number of connections, and the handshake time-out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) unproven: usize,
    pub(crate) per_client: usize,
    pub(crate) per_peer: usize,
    pub(crate) of_clients: usize,
    pub(crate) handshake: Micros,
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds {
            unproven: limits::MAX_UNPROVEN,
            per_client: limits::CONNECTIONS_PER_CLIENT,
            per_peer: limits::CONNECTIONS_PER_PEER,
            of_clients: limits::MAX_CLIENT_CONNECTIONS,
            handshake: limits::HANDSHAKE,
        }
    }
}

/// An authenticated message that its sender is allowed to send.
pub(crate) enum Message {
    /// From a client, in its own name.
    Client(ClientId, ToServer),
    /// From a client: a read that is not to be ordered.
    Query(ClientId, QueryFrame),
    /// From another guest. A forwarded request may be forged.
    Guest(ServerId, ToGuest),
    /// From a client or the operator.
    Status,
    /// From a client, which needs only a few counters (Z10).
    BriefStatus,
    /// From the operator: a query for trace points, starting at this number.
    Trace(u64),
}

/// Expensive work that a message can cause. Each kind has a budget per turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cost {
    /// It asks for a piece of a snapshot.
    Piece,
    /// It brings a signature to be checked.
    Signature,
}

impl Message {
    /// Decodes an authenticated frame. Returns `None` if it is malformed or not allowed.
    fn decode(from: Party, bytes: &[u8], n: usize) -> Option<Message> {
        if let (Party::Client(client), Some(query)) = (from, QueryFrame::decode(bytes)) {
            return Some(Message::Query(client, query));
        }
        match from {
            Party::Client(_) if bytes == brief_status::QUESTION => Some(Message::BriefStatus),
            Party::Client(client) => match messages::decode_to_server(bytes, client, n).ok()? {
                ToServer::Status => Some(Message::Status),
                ToServer::Trace { .. } => None,
                message => Some(Message::Client(client, message)),
            },
            Party::Guest(server) => {
                let message = messages::decode_to_guest(bytes, n).ok()?;
                let may = match &message {
                    // The other guest may know of a client before this one does.
                    ToGuest::Forward(order) => order.id.client.index() < MAX_CLIENTS,
                    ToGuest::Fetch { .. } => true,
                    // Answers arrive only on outgoing connections.
                    ToGuest::Piece { .. } | ToGuest::Gone { .. } => false,
                };
                may.then_some(Message::Guest(server, message))
            }
            Party::Operator => match messages::decode(bytes).ok()? {
                ToServer::Status => Some(Message::Status),
                ToServer::Trace { from } => Some(Message::Trace(from)),
                _ => None,
            },
            Party::Host(_) => None,
        }
    }
}

struct Connection {
    link: Link<Socket>,
    party: Party,
    from: IpAddr,
    expiry: Expiry,
    inbox: VecDeque<Message>,
    /// What the inbox took when it was filled.
    inbox_bytes: usize,
    /// What its buffers took at the last look.
    bytes: usize,
    /// Set once the connection has been sent a delivery.
    budget: Option<Budget>,
    /// The length of its queue at the last search for stalled fetches, unless it was emptied since.
    queued_at_sweep: Option<usize>,
    /// Q2: other frames may exceed a full queue by this much, because answers have taken the room.
    spare_bytes: usize,
    watched: EpollFlags,
    /// In the list of those to flush.
    unflushed: bool,
    /// The connection is paused because its client exceeded a rate limit.
    is_throttled: bool,
    /// No more I/O happens, but the messages in the inbox are still handled.
    over: bool,
}

/// What the connections of one client, or of the operator, have in common.
#[derive(Clone, Default)]
struct Account {
    /// Earlier connections may have begun their handshake with a key that is withdrawn.
    first_valid: Token,
    /// The sum of their [`Connection::bytes`].
    bytes: usize,
}

/// All accepted connections.
pub(crate) struct Connections {
    endpoint: Endpoint,
    /// G8: what the clients of earlier generations are told.
    pub(crate) succession: Option<Arc<Succession>>,
    keys: Keys,
    bounds: Bounds,
    /// The connections whose peer has proved a key.
    table: BTreeMap<Token, Connection>,
    next: Token,
    /// The others, oldest first.
    unproven: BTreeMap<Token, Unproven>,
    /// The addresses that the connections of the table come from, each with their number.
    addresses: BTreeMap<IpAddr, usize>,
    /// When each connection of the table must end (E3).
    expiries: BTreeSet<(Expiry, Token)>,
    /// Connections with a non-empty inbox.
    ready: VecDeque<Token>,
    /// Connections that were skipped in the last turn. They come before `ready`, in this order.
    passed_over: Vec<Token>,
    /// Throttled connections, with the time when each resumes.
    throttled: BTreeSet<(Micros, Token)>,
    /// Connections that may have output to flush.
    unflushed: Vec<Token>,
    /// Where answers and news go. It has the clients' connections of the table.
    pub(crate) routes: Routes,
    /// By client.
    accounts: Vec<Account>,
    /// By [`Budget`]: the sum of [`Connection::bytes`] over the listeners that count against it.
    budget_bytes: [usize; 2],
    /// The earliest time for the next search for stalled fetches.
    next_fetch_sweep: Micros,
    /// The operator's connections have the limits of one client's.
    operator: Account,
    /// The operator's connections, oldest first.
    of_operator: Vec<Token>,
    /// The log says once that all clients together have too many connections.
    has_logged_limit: bool,
    /// Clients with a connection that had no room for their news, until the core is told.
    missed_news: BTreeSet<ClientId>,
    scratch: Vec<u8>,
    #[cfg(feature = "faulty-guest")]
    pub(crate) faulty: crate::faulty::Faulty,
}

impl Connections {
    pub(crate) fn new(
        endpoint: Endpoint,
        keys: Keys,
        bounds: Bounds,
        routes: Routes,
    ) -> Connections {
        Connections {
            routes,
            accounts: vec![Account::default(); keys.clients()],
            budget_bytes: [0; 2],
            next_fetch_sweep: Micros(0),
            operator: Account::default(),
            of_operator: Vec::new(),
            has_logged_limit: false,
            endpoint,
            succession: None,
            keys,
            bounds,
            table: BTreeMap::new(),
            next: FIRST_CONNECTION,
            unproven: BTreeMap::new(),
            addresses: BTreeMap::new(),
            expiries: BTreeSet::new(),
            ready: VecDeque::new(),
            passed_over: Vec::new(),
            throttled: BTreeSet::new(),
            unflushed: Vec::new(),
            missed_news: BTreeSet::new(),
            scratch: vec![0; limits::READ_BYTES_PER_TURN],
            // The fault's name was validated at startup.
            #[cfg(feature = "faulty-guest")]
            faulty: crate::faulty::Faulty::chosen().unwrap_or_default(),
        }
    }

    /// When the next handshake times out or the next throttled connection resumes.
    pub(crate) fn next_deadline(&self) -> Option<Micros> {
        let handshake = self.unproven.values().map(|it| it.deadline).min();
        let rested = self.throttled.first().map(|(until, _)| *until);
        [handshake, rested].into_iter().flatten().min()
    }

    /// The connection's next message, if that is a client's request.
    pub(crate) fn next_request(&self, token: Token) -> Option<&OrderMessage> {
        match self.table.get(&token)?.inbox.front()? {
            Message::Client(_, ToServer::Order(order)) => Some(order),
            _ => None,
        }
    }

    /// Stops reading and serving a connection until `until`. Closes it if the peer has hung up.
    pub(crate) fn throttle(&mut self, token: Token, until: Micros) {
        match self.table.get_mut(&token) {
            Some(connection) if !connection.over => {
                connection.is_throttled = true;
                self.throttled.insert((until, token));
                self.mark_unflushed(token);
            }
            _ => self.close(token),
        }
    }

    /// Ends the handshakes that have timed out, and resumes the connections whose pause is over.
    pub(crate) fn run_timers(&mut self, now: Micros, counters: &mut ProcessCounters) {
        self.time_out_handshakes(now, counters);
        while self.throttled.first().is_some_and(|(until, _)| *until <= now) {
            let Some((_, token)) = self.throttled.pop_first() else { return };
            if let Some(connection) = self.table.get_mut(&token) {
                connection.is_throttled = false;
                self.ready.push_back(token);
                self.mark_unflushed(token);
            }
        }
    }

    /// Handles an epoll event for a connection.
    pub(crate) fn on_event(
        &mut self,
        token: Token,
        flags: EpollFlags,
        counters: &mut ProcessCounters,
    ) {
        self.continue_handshake(token, Opening::advance, counters);
        if flags.contains(EpollFlags::EPOLLOUT) {
            self.mark_unflushed(token);
        }
        let gone = flags.intersects(EpollFlags::EPOLLHUP | EpollFlags::EPOLLERR);
        if gone && self.table.get(&token).is_some_and(|connection| connection.is_throttled) {
            // Otherwise epoll would keep reporting the event.
            return self.close(token);
        }
        if flags != EpollFlags::EPOLLOUT {
            self.read(token, counters);
        }
    }

    fn read(&mut self, token: Token, counters: &mut ProcessCounters) {
        let Some(connection) = self.table.get_mut(&token) else { return };
        if connection.over || !connection.inbox.is_empty() {
            return;
        }
        let Connection { link, party, inbox, inbox_bytes, .. } = connection;
        *inbox_bytes = 0;
        let (n, mut bad) = (self.keys.servers(), false);
        link.socket().reset_budget();
        let result = link.read(&mut self.scratch, &|_| None, |event| match event {
            Event::Frame(bytes) if !bad => match Message::decode(*party, bytes, n) {
                Some(message) => {
                    *inbox_bytes += bytes.len();
                    inbox.push_back(message);
                }
                None => bad = true,
            },
            _ => {}
        });
        if bad || matches!(result, Err(LinkError::Channel(_))) {
            counters.bad_frames += 1;
            tracing::debug!(?party, "closed a connection that sent a bad frame");
        }
        connection.over = bad || result.is_err();
        match self.table.get(&token) {
            Some(c) if !c.inbox.is_empty() => self.ready.push_back(token),
            Some(c) if c.over => self.close(token),
            _ => {}
        }
        self.mark_unflushed(token);
    }

    /// Takes a connection whose peer has authenticated as `party`, within the connection limits.
    fn admit(
        &mut self,
        token: Token,
        link: Link<Socket>,
        (party, from, expiry): (Party, IpAddr, Expiry),
        counters: &mut ProcessCounters,
    ) {
        let first_valid = self.account_mut(party).map_or(0, |it| it.first_valid);
        // The key may have been withdrawn during the handshake.
        if token < first_valid {
            return counters.connections_dropped += 1;
        }
        let connection = Connection {
            link,
            party,
            from,
            expiry,
            inbox: VecDeque::new(),
            inbox_bytes: 0,
            bytes: 0,
            budget: None,
            queued_at_sweep: None,
            spare_bytes: 0,
            watched: EpollFlags::EPOLLIN,
            unflushed: false,
            is_throttled: false,
            over: false,
        };
        self.table.insert(token, connection);
        *self.addresses.entry(from).or_default() += 1;
        self.expiries.insert((expiry, token));
        if party == Party::Operator {
            self.of_operator.push(token);
        }
        if let Party::Client(client) = party {
            self.routes.open(token, client);
        }
        let client = matches!(party, Party::Client(_));
        match party {
            Party::Client(id) if self.routes.of_client(id).len() > self.bounds.per_client => {
                self.evict(self.routes.least_needed(id, token), counters);
            }
            Party::Operator if self.of_operator.len() > self.bounds.per_client => {
                self.evict(self.of_operator[0], counters);
            }
            Party::Guest(_) | Party::Host(_) if self.of(party).count() > self.bounds.per_peer => {
                let oldest = self.of(party).find(|t| *t != token);
                self.evict(oldest.unwrap_or(token), counters);
            }
            _ => {}
        }
        if !client || self.table.len() <= self.bounds.of_clients {
            return;
        }
        let mut counts = BTreeMap::new();
        for connection in self.table.values() {
            if let Party::Client(client) = connection.party {
                *counts.entry(client).or_insert(0) += 1;
            }
        }
        if counts.values().sum::<usize>() > self.bounds.of_clients {
            // The client with the most connections loses one, so it cannot lock others out.
            let most = counts.into_iter().max_by_key(|(_, count)| *count).filter(|(_, c)| *c > 1);
            if let Some((ClientId(id), count)) = most
                && !std::mem::replace(&mut self.has_logged_limit, true)
            {
                tracing::warn!(
                    "clients have more than {} connections, so some are closed; client {id} has \
                     the most ({count}); stop some processes, or let them use `difato etcd`",
                    self.bounds.of_clients
                );
            }
            let victim = most.map(|(client, _)| self.routes.least_needed(client, token));
            self.evict(victim.unwrap_or(token), counters);
        }
    }

    fn of(&self, party: Party) -> impl Iterator<Item = Token> {
        self.table.iter().filter(move |(_, c)| c.party == party).map(|(token, _)| *token)
    }

    fn evict(&mut self, token: Token, counters: &mut ProcessCounters) {
        counters.connections_dropped += 1;
        self.close(token);
    }

    fn close(&mut self, token: Token) {
        let Some(Connection { party, from, expiry, bytes, budget, .. }) = self.table.remove(&token)
        else {
            return;
        };
        if let Some(budget) = budget {
            self.budget_bytes[budget as usize] -= bytes;
        }
        if let Some(others @ 1..) = self.addresses.remove(&from).map(|count| count - 1) {
            self.addresses.insert(from, others);
        }
        self.expiries.remove(&(expiry, token));
        if let Some(account) = self.account_mut(party) {
            account.bytes -= bytes;
        }
        self.of_operator.retain(|other| *other != token);
        self.routes.close(token);
    }

    /// Closes the connections that carry requests, so that their clients resend to all servers.
    pub(crate) fn hang_up(&mut self) {
        for token in Vec::from_iter(self.routes.with_requests()) {
            self.close(token);
        }
    }

    /// Other servers have none.
    fn account_mut(&mut self, party: Party) -> Option<&mut Account> {
        match party {
            Party::Client(client) => self.accounts.get_mut(client.index()),
            Party::Operator => Some(&mut self.operator),
            Party::Guest(_) | Party::Host(_) => None,
        }
    }

    /// Whether messages wait to be handled.
    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty() || !self.passed_over.is_empty()
    }

    /// The connections whose messages are to be handled in this turn, at most
    /// [`limits::CONNECTIONS_PER_TURN`].
    pub(crate) fn take_ready(&mut self) -> Vec<Token> {
        // Skipped connections come first, in the order in which they were skipped.
        self.passed_over.drain(..).rev().for_each(|token| self.ready.push_front(token));
        let count = self.ready.len().min(limits::CONNECTIONS_PER_TURN);
        self.ready.drain(..count).collect()
    }

    /// Takes a connection's next message. Call [`Self::served`] after the last one of this turn.
    pub(crate) fn next_message(&mut self, token: Token) -> Option<Message> {
        self.table.get_mut(&token)?.inbox.pop_front()
    }

    /// The expensive work that a connection's next message causes, if any. A signed request is
    /// expensive only if its signature will be checked, which may depend on the forwarding guest.
    pub(crate) fn next_cost(
        &self,
        token: Token,
        needs_check: impl Fn(&OrderMessage, Option<ServerId>) -> bool,
    ) -> Option<Cost> {
        let signed = match self.table.get(&token)?.inbox.front()? {
            Message::Guest(_, ToGuest::Fetch { .. }) => return Some(Cost::Piece),
            Message::Guest(from, ToGuest::Forward(order)) => {
                order.is_signed() && needs_check(order, Some(*from))
            }
            Message::Client(_, ToServer::Order(order)) => {
                order.is_signed() && needs_check(order, None)
            }
            _ => false,
        };
        signed.then_some(Cost::Signature)
    }

    /// Records that other connections used up this turn's budget. This connection goes first in the
    /// next turn, so a flooding peer cannot starve it.
    pub(crate) fn passed_over(&mut self, token: Token) {
        self.passed_over.push(token);
    }

    /// Finishes serving a connection for this turn.
    pub(crate) fn served(&mut self, token: Token) {
        match self.table.get(&token) {
            Some(c) if !c.inbox.is_empty() => self.ready.push_back(token),
            Some(c) if c.over => self.close(token),
            _ => {}
        }
    }

    /// Whether the operator is at the other end.
    pub(crate) fn is_operator(&self, token: Token) -> bool {
        self.table.get(&token).is_some_and(|c| c.party == Party::Operator)
    }

    /// Whether the connection is still there.
    pub(crate) fn is_open(&self, token: Token) -> bool {
        self.table.get(&token).is_some_and(|c| !c.over)
    }

    /// Whether a frame may be queued on the connection. The queue soon fills up if the peer does
    /// not read.
    pub(crate) fn has_room(&self, token: Token) -> bool {
        self.table.get(&token).is_some_and(|c| !c.over && (c.link.has_room() || c.spare_bytes > 0))
    }

    /// Queues a message. Returns its size, or `None` if the connection is gone or full.
    pub(crate) fn send(&mut self, token: Token, message: &ToClient) -> Option<u64> {
        #[cfg(feature = "faulty-guest")]
        return self.send_with_fault(token, message);
        #[cfg(not(feature = "faulty-guest"))]
        self.send_with(token, |out| messages::encode_into(message, out))
    }

    /// As [`Self::send`], for any frame.
    pub(crate) fn send_frame(&mut self, token: Token, frame: &ServerFrame) -> Option<u64> {
        self.send_with(token, |out| frame.encode_into(out))
    }

    /// As [`Self::send`], on a connection of another guest.
    pub(crate) fn send_to_guest(&mut self, token: Token, message: &ToGuest) -> Option<u64> {
        self.send_with(token, |out| messages::encode_into(message, out))
    }

    /// Queues the answer to a query. Returns whether there was room.
    pub(crate) fn send_answer(&mut self, token: Token, answer: &NamedAnswer) -> bool {
        #[cfg(feature = "faulty-guest")]
        let Some(answer) = &self.faulty.answer(answer) else { return true };
        let Some(connection) = self.table.get_mut(&token) else { return false };
        let spare = take(&mut connection.spare_bytes);
        let sent = self.send_with(token, |out| answer.encode_into(out));
        if let Some(connection) = self.table.get_mut(&token) {
            connection.spare_bytes = (spare + sent.unwrap_or(0) as usize).min(LINK_SEND_BYTES);
        }
        sent.is_some()
    }

    pub(crate) fn send_with(
        &mut self,
        token: Token,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Option<u64> {
        let connection = self.table.get_mut(&token)?;
        if !connection.over && !connection.link.has_room() {
            // The replies to one batch may exceed the queue, so flush now. If this fails, the next
            // read does too, and handles the error.
            let _ = connection.link.flush();
        }
        let is_full = !connection.link.has_room();
        if connection.over || is_full && connection.spare_bytes == 0 {
            return None;
        }
        let mut bytes = 0;
        let write = |out: &mut Vec<u8>| {
            let before = out.len();
            encode(out);
            bytes = (out.len() - before) as u64;
        };
        if !connection.link.send(write) {
            return None;
        }
        if is_full {
            connection.spare_bytes = connection.spare_bytes.saturating_sub(bytes as usize);
        }
        self.mark_unflushed(token);
        if bytes > limits::READ_BYTES_PER_TURN as u64 {
            // One batch may have a large reply for each lane.
            self.limit_memory(token);
        }
        Some(bytes)
    }

    fn mark_unflushed(&mut self, token: Token) {
        if let Some(connection) = self.table.get_mut(&token)
            && !connection.unflushed
        {
            connection.unflushed = true;
            self.unflushed.push(token);
        }
    }

    /// Writes queued output, and watches for writability where some output remains.
    pub(crate) fn flush(&mut self, poll: &Poll) {
        let mut unflushed = take(&mut self.unflushed);
        for token in unflushed.drain(..) {
            let Some(connection) = self.table.get_mut(&token) else { continue };
            connection.unflushed = false;
            if connection.over {
                continue;
            }
            // A socket that cannot be written fails to be read too, after the messages that its
            // peer has left. One of those may be a `CLOSE`.
            let _ = connection.link.flush();
            let mut failed = false;
            let mut wanted = EpollFlags::empty();
            wanted.set(EpollFlags::EPOLLIN, !connection.is_throttled);
            wanted.set(EpollFlags::EPOLLOUT, connection.link.wants_write());
            if wanted != connection.watched {
                failed = poll.change(connection.link.socket(), token, wanted).is_err();
                connection.watched = wanted;
            }
            connection.over = failed;
            if failed && connection.inbox.is_empty() {
                self.close(token);
            }
            self.release_if_sent(token);
            self.limit_memory(token);
        }
        // The next turn reuses the list's memory.
        unflushed.append(&mut self.unflushed);
        self.unflushed = unflushed;
    }

    /// How many connections there are.
    pub(crate) fn len(&self) -> usize {
        self.table.len() + self.unproven.len()
    }
}

#[cfg(test)]
mod tests;
