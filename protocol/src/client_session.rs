//! A client's ordering side, as a pure state machine: what to send to which server, and when an
//! order counts as delivered.
//!
//! An order goes to the *presumed sequencer* alone, and to every server once it has waited
//! `T_resend` or the connection to that sequencer is lost (section 3). It is answered when `f + 1`
//! servers sent the same order number and reply digest and bytes of that digest are there (P5): one
//! of the `f + 1` is correct, so `f` liars can neither make up an answer nor, since the `f + 1`
//! correct ones answer in the end, withhold it. Everything else that comes is counted and dropped.
//!
//! A session counts its orders 1, 2, 3, ... and servers deliver exactly the next (C2), so an order
//! is never skipped: it is sent again until it is answered. Two things start a new session, in
//! which the orders that are not yet answered get new counts, in their order: `f + 1` equal `STALE`
//! (the client's clock went back, P1), and an order that `f + 1` servers refused, behind
//! which the rest of its session would wait for ever (section 7). Whoever gives up waiting for an
//! order need not tell the session: the order may still be delivered, and those behind it need it.
//!
//! An order that may have been delivered under its old name never gets a new one: it would be
//! delivered twice. What becomes of it instead, and how another process goes on with the session
//! of one that ended, is in `outcomes`.
//!
//! Orders carry a MAC for every host. Once a server, any one, has asked for signatures the session
//! signs what it sends to all, since that was not answered in time: a liar among servers cannot make
//! it pay for more (section 7).

mod entry;
mod ignoring;
mod lost;
mod outcomes;
mod own_end;
mod renewal;
mod room;
mod route;
mod sampling;

use std::collections::BTreeMap;

use shared_registers::canary::{Canary, broken};
use shared_registers::crypto::{ClusterId, Digest, MacKey};
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber, ServerId, Term};

use crate::ignored::{Ignored, Recent};
use crate::limits::DECISIONS_KEPT;
use crate::messages::{Body, OrderMessage, Refusal, Reply, ToClient, ToServer};
use crate::signing::SigningKey;

pub use crate::limits::{HELD_BYTES_PER_SERVER, MAX_IN_FLIGHT};
use entry::{Account, Agreed, Entry, doubled};
use lost::Lost;
use outcomes::Resumed;
use own_end::{Load, OwnEnd};
use room::Replies;
use sampling::Sampling;

/// What a [`ClientSession`] is made with.
pub struct SessionConfig {
    /// Who the client is.
    pub client: ClientId,
    /// How many servers there are.
    pub n: usize,
    /// How many of them may be faulty.
    pub f: usize,
    /// The cluster.
    pub cluster: ClusterId,
    /// The order keys that the client shares with the hosts, by server: `n` of them.
    pub order_keys: Vec<MacKey>,
    /// What the client signs with,
    pub signing: SigningKey,
    /// and whether it does from the start, or when it is asked to.
    pub signs: bool,
    /// The session's number, larger than the client's last: its clock, in microseconds.
    pub session: u64,
    /// Drawn at random: how far past the newest session the client goes whose clock went back, so
    /// that two lives of it whose clock did never mean two orders by one name. 24 bits are enough
    /// for that, and are 17 seconds until the clock is past such a session.
    pub leap: u32,
    /// `T_resend`.
    pub resend: Micros,
    /// `T_fetch`: how long after the agreement bytes that are missing are asked for.
    pub fetch: Micros,
    /// The other servers hear of about one order in so much time (P7):
    /// [`note_every`](crate::limits::note_every); of none if it is `u64::MAX`.
    pub note_every: Micros,
    /// Orders a second that a server reads of a client (`client_rate`); 0 is no limit.
    pub rate: u64,
    /// Most unanswered orders; [`MAX_IN_FLIGHT`] is a good number.
    pub max_in_flight: usize,
    /// Largest payload.
    pub max_payload_bytes: usize,
}

/// The caller's name for an order: it stays the same when the order changes its session. Each must
/// be used once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// What happens to a session.
#[derive(Debug)]
pub enum Input {
    /// The caller wants this ordered, after all that it gave before.
    Broadcast {
        /// The caller's name for it.
        ticket: Ticket,
        /// The message.
        payload: Vec<u8>,
    },
    /// A message came, authenticated, from a server.
    FromServer(ServerId, ToClient),
    /// A server can be sent to from now on.
    Connected(ServerId),
    /// A server's connection was lost, or could not be made.
    Disconnected(ServerId),
    /// Time has passed.
    Tick,
}

/// What a session wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send this to a connected server.
    Send(ServerId, ToServer),
    /// An order was delivered and executed.
    Done {
        /// Which.
        ticket: Ticket,
        /// As which of the client's orders it was delivered.
        id: OrderId,
        /// Its place in the one order.
        order: OrderNumber,
        /// The reply, or `None` if `f + 1` servers keep it no longer.
        reply: Option<Vec<u8>>,
    },
    /// An order will not be delivered.
    Failed {
        /// Which.
        ticket: Ticket,
        /// Why.
        why: Failure,
    },
}

/// Why an order failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// So many servers, or their hosts, refused it: more than can lie.
    Refused {
        /// How many.
        servers: usize,
        /// What most of them said.
        reason: Refusal,
    },
    /// Its payload is over the limit, in bytes. Nothing was sent.
    TooLarge {
        /// The limit.
        limit: usize,
    },
    /// Too many are unanswered: ask [`ClientSession::has_room`] first. Nothing was sent.
    TooMany,
    /// It was sent, and a later session of its client was delivered before its answer came. Servers
    /// keep nothing of earlier sessions: whether it was delivered stays unknown.
    Overtaken {
        /// What it was called.
        id: OrderId,
        /// The later session.
        by: u64,
    },
    /// It was sent, and the servers have lost an earlier one that they had answered: whether it was
    /// delivered stays unknown.
    Lost {
        /// What it was called.
        id: OrderId,
    },
    /// It was delivered so long ago that servers keep neither its order number nor its reply.
    Forgotten {
        /// What it is called.
        id: OrderId,
    },
}

/// What one server said about an unanswered order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerResponse {
    /// Nothing.
    Nothing,
    /// That it was delivered, in this place.
    Replied(OrderNumber),
    /// That it, or its host, refused it.
    Refused(Refusal),
    /// That the client already used this later session.
    Stale(u64),
}

// An alias that keeps existing callers compiling.
#[doc(hidden)]
pub use self::ServerResponse as Said;

/// What the servers said about an unanswered order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unanswered {
    /// Which.
    pub ticket: Ticket,
    /// What it is called at present.
    pub id: OrderId,
    /// By server.
    pub said: Vec<ServerResponse>,
    /// How many servers, at most, replied alike.
    pub alike: usize,
    /// Whether a copy went to any server, be it from an earlier process.
    pub sent: bool,
    /// Its order number, if `f + 1` agree on it: only the bytes of the reply are missing.
    pub agreed: Option<OrderNumber>,
}

/// Counts of what a session did and saw.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Orders sent for the first time.
    pub orders: u64,
    /// Copies sent after the first, to any server.
    pub resends: u64,
    /// Requests for a reply's bytes.
    pub fetches: u64,
    /// Replies that counted.
    pub replies: u64,
    /// New sessions after the first.
    pub sessions: u64,
    /// Orders that were signed.
    pub signed: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Connection {
    /// Neither made nor failed yet.
    Unknown,
    Up,
    Down,
}

/// The state machine: see the [module](self).
pub struct ClientSession {
    config: SessionConfig,
    session: u64,
    last_count: u64,
    /// By session and count, which is the order in which they are sent.
    entries: BTreeMap<(u64, u64), Entry>,
    connections: Vec<Connection>,
    /// The highest term that each server named.
    terms: Vec<Term>,
    sequencer: ServerId,
    stale: Vec<Option<(u64, u64)>>,
    /// Bytes in the accounts, by server.
    held: Vec<usize>,
    /// Bytes of the payloads of all entries.
    under_way: usize,
    /// No entry is due before this.
    quiet_until: Micros,
    /// Whether a server has asked for signatures: what is sent again is signed.
    asked: bool,
    own_end: OwnEnd,
    sampling: Sampling,
    replies: Replies,
    counters: Counters,
    /// What was ignored, by server.
    ignored: Vec<Ignored>,
    /// By server, the latest of the orders that it replied to.
    replied: Vec<(u64, u64)>,
    /// What the last orders were answered, by session and count.
    answered: Recent<((OrderNumber, Digest), usize)>,
    /// When the first input came: by then the client's clock showed `config.session`.
    began: Option<Micros>,
    /// An order of the present session was delivered.
    heard_of: bool,
    lost: Lost,
    /// Set if it goes on with the session of a process that ended.
    resumed: Option<Resumed>,
    no_bytes: Digest,
}

impl ClientSession {
    /// A session that has sent nothing.
    ///
    /// # Panics
    ///
    /// If the number of servers is not `2f + 1`, or that of the keys not `n`.
    pub fn new(config: SessionConfig) -> ClientSession {
        let n = config.n;
        assert!(n == 2 * config.f + 1 && config.order_keys.len() == n, "a cluster of 2f + 1");
        ClientSession {
            session: config.session,
            last_count: 0,
            entries: BTreeMap::new(),
            connections: vec![Connection::Unknown; n],
            terms: vec![Term(0); n],
            sequencer: Term(0).sequencer(n),
            stale: vec![None; n],
            held: vec![0; n],
            under_way: 0,
            quiet_until: Micros(u64::MAX),
            asked: config.signs,
            own_end: OwnEnd::default(),
            sampling: Sampling::new(config.note_every, config.session),
            replies: Replies::new(),
            counters: Counters::default(),
            ignored: vec![Ignored::default(); n],
            replied: vec![(0, 0); n],
            answered: Recent::new(DECISIONS_KEPT),
            began: None,
            heard_of: false,
            lost: Lost::new(n),
            resumed: None,
            no_bytes: Digest::of(&[]),
            config,
        }
    }

    /// Takes one input, at the time `now`, and appends what is to be done to `out`.
    pub fn step(&mut self, now: Micros, input: Input, out: &mut Vec<Output>) {
        let before = out.len();
        self.began.get_or_insert(now);
        self.take(now, input, out);
        if self.config.rate > 0 {
            let sequencer = self.sequencer;
            let to_it = |output: &&Output| matches!(output, Output::Send(to, ToServer::Order(_)) if *to == sequencer);
            let orders = out[before..].iter().filter(to_it).count();
            self.own_end.on_sent(now, orders, self.config.rate);
        }
    }

    fn take(&mut self, now: Micros, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Broadcast { ticket, payload } => self.on_broadcast(now, ticket, payload, out),
            Input::FromServer(server, _) if server.index() >= self.config.n => {}
            Input::FromServer(server, ToClient::Reply(reply)) => {
                let news = reply.term > self.terms[server.index()];
                if news {
                    self.terms[server.index()] = reply.term;
                }
                self.on_reply(now, server, reply, out);
                if news {
                    self.follow_term(out);
                }
            }
            Input::FromServer(server, ToClient::Stale { session, count }) => {
                self.on_stale(now, server, (session, count), out);
            }
            Input::FromServer(server, ToClient::Refused { session, count, reason }) => {
                self.on_refused(now, server, (session, count), reason, out);
            }
            Input::FromServer(server, ToClient::Sign) => self.on_sign(server, out),
            Input::FromServer(server, _) => self.ignored[server.index()].unknown += 1,
            Input::Connected(server) => self.on_connected(server, out),
            Input::Disconnected(server) => self.on_disconnected(server, out),
            Input::Tick => self.on_tick(now, out),
        }
    }

    /// When a [`Input::Tick`] is due; it may turn out to be too early, never too late.
    pub fn next_deadline(&self) -> Option<Micros> {
        (!self.entries.is_empty()).then_some(self.quiet_until)
    }

    /// The session's number.
    pub fn session(&self) -> u64 {
        self.session
    }

    /// What the session did and saw so far.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Bytes of replies that are kept from the server of which most are.
    pub fn held_bytes(&self) -> usize {
        self.held.iter().copied().max().unwrap_or(0)
    }

    /// What the servers said about each unanswered order, in their order.
    pub fn unanswered(&self) -> impl Iterator<Item = Unanswered> + '_ {
        self.entries.values().filter(|e| !e.failed).map(|entry| self.summary(entry))
    }

    fn summary(&self, entry: &Entry) -> Unanswered {
        let said = entry.accounts.iter().zip(&self.stale).map(|(account, stale)| {
            match (account.vote, account.refused, stale) {
                (Some((order, _)), _, _) => ServerResponse::Replied(order),
                (None, Some(reason), _) => ServerResponse::Refused(reason),
                (None, None, Some((session, _))) => ServerResponse::Stale(*session),
                (None, None, None) => ServerResponse::Nothing,
            }
        });
        let votes = entry.accounts.iter().filter_map(|a| a.vote);
        let alike = votes.map(|v| entry.support(v)).max().unwrap_or(0);
        Unanswered {
            ticket: entry.ticket,
            id: entry.message.id,
            said: said.collect(),
            alike,
            sent: self.may_be_delivered(entry),
            agreed: entry.agreed.as_ref().map(|agreed| agreed.value.0),
        }
    }

    fn on_broadcast(
        &mut self,
        now: Micros,
        ticket: Ticket,
        payload: Vec<u8>,
        out: &mut Vec<Output>,
    ) {
        let limit = self.config.max_payload_bytes;
        if payload.len() > limit {
            return out.push(Output::Failed { ticket, why: Failure::TooLarge { limit } });
        }
        if !self.has_room() {
            return out.push(Output::Failed { ticket, why: Failure::TooMany });
        }
        if let Some(why) = self.refuse_next() {
            return out.push(Output::Failed { ticket, why });
        }
        self.counters.orders += 1;
        self.enter(now, ticket, payload, out);
    }

    /// Gives a message the session's next count and sends it.
    fn enter(&mut self, now: Micros, ticket: Ticket, payload: Vec<u8>, out: &mut Vec<Output>) {
        let SessionConfig { client, cluster, order_keys, signing, n, resend, .. } = &self.config;
        let load =
            |orders, bytes| Load { signatures: orders * usize::from(self.config.signs), bytes };
        let ahead = load(self.entries.len(), self.under_way);
        let left = self.own_end.sends(now, load(1, payload.len()), ahead);
        self.under_way += payload.len();
        self.last_count += 1;
        let id = OrderId { client: *client, session: self.session, count: self.last_count };
        let message = if self.config.signs {
            self.counters.signed += 1;
            OrderMessage::new(cluster, id, payload, &[]).signed(signing)
        } else {
            OrderMessage::new(cluster, id, payload, order_keys)
        };
        let mut entry = Entry {
            ticket,
            message,
            accounts: vec![Account::default(); *n],
            agreed: None,
            resend_at: now.plus(*resend),
            resends: 0,
            sent: None,
            outrun: 0,
            spread: false,
            left: false,
            failed: false,
        };
        self.quiet_until = self.quiet_until.min(entry.resend_at);
        match self.connections[self.sequencer.index()] {
            Connection::Up => {
                out.push(Output::Send(self.sequencer, ToServer::Order(entry.message.clone())));
                entry.left = true;
                entry.sent = left.map(|at| (at, self.sequencer));
            }
            Connection::Down => {
                // P7: who refuses a client is no less slow for it. One of `f + 1` forwards at once.
                let told = entry.spread(&self.connections, out);
                let left = left.filter(|_| told > self.config.f as u64);
                entry.sent = left.map(|at| (at, self.sequencer));
            }
            Connection::Unknown => {}
        }
        self.entries.insert((id.session, id.count), entry);
    }

    fn on_reply(&mut self, now: Micros, server: ServerId, reply: Reply, out: &mut Vec<Output>) {
        let key = (reply.session, reply.count);
        let ignored = &mut self.ignored[server.index()];
        let Some(entry) = self.entries.get_mut(&key).filter(|e| !e.failed) else {
            return self.count_unexpected(server, &reply);
        };
        self.replied[server.index()] = key.max(self.replied[server.index()]);
        // P5: bytes count only if they are what the server itself says they are.
        if matches!(&reply.body, Body::Here(bytes) if Digest::of(&[bytes]) != reply.digest) {
            ignored.wrong += 1;
            return;
        }
        let account = &mut entry.accounts[server.index()];
        let value = (reply.order, reply.digest);
        let said_before = account.vote.is_some();
        if *account.vote.get_or_insert(value) != value {
            ignored.wrong += 1;
            return;
        }
        let news = match reply.body {
            Body::Here(bytes) if account.bytes.is_none() => {
                let held = &mut self.held[server.index()];
                let agreed = entry.agreed.as_ref().is_some_and(|a| a.value == value);
                if agreed || *held + bytes.len() <= HELD_BYTES_PER_SERVER {
                    *held += bytes.len();
                    account.bytes = Some(bytes.into());
                }
                true
            }
            Body::Gone => !std::mem::replace(&mut account.gone, true),
            Body::Here(_) | Body::Elsewhere => false,
        };
        if said_before && !news {
            ignored.stray += 1;
            return;
        }
        self.counters.replies += 1;
        self.settle(now, key, value, out);
    }

    /// P5: sees whether a vote for `value` made `f + 1`, and whether the bytes are there.
    fn settle(
        &mut self,
        now: Micros,
        key: (u64, u64),
        value: (OrderNumber, Digest),
        out: &mut Vec<Output>,
    ) {
        let (f, fetch) = (self.config.f, self.config.fetch);
        let Some(entry) = self.entries.get_mut(&key) else { return };
        // An order that was agreed on and lost may have been ordered anew.
        if entry.agreed.as_ref().is_none_or(|agreed| agreed.value != value) {
            if entry.support(value) <= f - usize::from(broken(Canary::P5Quorum)) {
                return;
            }
            let fetch_at = now.plus(fetch);
            entry.agreed = Some(Agreed { value, fetch_at, fetches: 0 });
            self.heard_of |= key.0 == self.session;
            self.quiet_until = self.quiet_until.min(fetch_at);
        }
        let Some(Agreed { value, .. }) = entry.agreed else { return };
        let of_value = |a: &&Account| a.vote.is_some_and(|vote| vote.1 == value.1);
        let here = entry.accounts.iter().filter(of_value).any(|a| a.bytes.is_some());
        let empty = value.1 == self.no_bytes;
        // Gone: one of `f + 1` is correct, and all correct ones keep alike.
        if !here && !empty && entry.gone(value) <= f {
            return;
        }
        let Some(mut entry) = self.remove(key) else { return };
        self.tell_others(now, &entry, out);
        let (ticket, id) = (entry.ticket, entry.message.id);
        let of_entry = Load {
            signatures: usize::from(entry.message.is_signed()),
            bytes: entry.message.payload.len(),
        };
        self.own_end.on_answer(now, (key, (self.session, self.last_count)), of_entry);
        let mut bytes = entry.accounts.iter_mut().filter(|a| of_value(&&**a));
        let reply = bytes.find_map(|a| a.bytes.take()).or(empty.then(Vec::new));
        let len = reply.as_ref().map_or(0, Vec::len);
        self.note_reply(key, len);
        self.lost.on_answer(key);
        self.judge(key, (value, len), &entry);
        out.push(Output::Done { ticket, id, order: value.0, reply });
        self.pass_failed(now, out);
    }

    fn remove(&mut self, key: (u64, u64)) -> Option<Entry> {
        let entry = self.entries.remove(&key)?;
        self.under_way -= entry.message.payload.len();
        for (held, account) in self.held.iter_mut().zip(&entry.accounts) {
            *held -= account.bytes.as_ref().map_or(0, Vec::len);
        }
        Some(entry)
    }

    /// Section 7: signs what all servers were sent and have not answered, and sends it again. The rest
    /// is signed when it is sent to all: only then can it make anybody suspect the sequencer. So to be
    /// asked without need costs an order that is answered in time nothing, and to be asked without end
    /// nothing more.
    fn on_sign(&mut self, server: ServerId, out: &mut Vec<Output>) {
        if std::mem::replace(&mut self.asked, true) {
            self.ignored[server.index()].stray += 1;
            return;
        }
        let open = self.entries.values_mut().filter(|e| e.agreed.is_none() && !e.failed);
        for entry in open.filter(|entry| entry.spread) {
            self.counters.signed += entry.sign(&self.config.signing);
            self.counters.resends += entry.spread(&self.connections, out);
        }
    }

    fn on_tick(&mut self, now: Micros, out: &mut Vec<Output>) {
        if now < self.quiet_until {
            return;
        }
        self.ask_for_last(now, out);
        let SessionConfig { resend, fetch, .. } = self.config;
        let mut quiet_until = Micros(u64::MAX);
        for entry in self.entries.values_mut().filter(|e| !e.failed) {
            if entry.resend_at <= now {
                if self.asked && entry.agreed.is_none() {
                    self.counters.signed += entry.sign(&self.config.signing);
                }
                self.counters.resends += entry.spread(&self.connections, out);
                entry.resends += 1;
                entry.resend_at = now.plus(doubled(resend, entry.resends));
            }
            if entry.agreed.as_ref().is_some_and(|a| a.fetch_at <= now) {
                let first = self.sequencer;
                self.counters.fetches += entry.fetch((now, fetch), first, &self.connections, out);
            }
            quiet_until = quiet_until.min(entry.resend_at);
            quiet_until =
                entry.agreed.as_ref().map_or(quiet_until, |a| quiet_until.min(a.fetch_at));
        }
        self.quiet_until = quiet_until;
        self.look_for_loss(now, out);
    }
}

#[cfg(test)]
mod tests;
