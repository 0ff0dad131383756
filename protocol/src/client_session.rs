//! The sending side of a client, as a state machine without I/O.
//!
//! [`ClientSession::step`] takes an [`Input`]: a new request, a server's message, a connection
//! event or a tick. It produces [`Output`]s: messages to send and the outcomes of requests.
//!
//! **Routing** (section 3). A request goes only to the presumed sequencer. It goes to all servers
//! after `T_resend`, or when the connection to that sequencer is lost. Long messages get more time
//! (Z1 to Z3).
//!
//! **Answers** (P5). A request is answered when `f + 1` servers have sent the same order number and
//! reply digest, and the matching bytes have arrived. At least one of these servers is correct, so
//! `f` faulty servers cannot forge an answer. They cannot withhold it either, because the `f + 1`
//! correct servers eventually reply. All other messages are counted and dropped.
//!
//! **Sessions** (C2). A session counts its requests 1, 2, 3, ... Servers deliver only the next
//! count, so the session resends each request until it is answered. A caller that stops waiting
//! need not tell the session: the request may still be delivered, and later requests depend on it.
//! Two events move the unanswered requests to a new session, in the same order:
//!
//! * `f + 1` equal `STALE` messages show that the client's clock went back (P1).
//! * `f + 1` servers refuse a request, which would block the session for ever (section 7).
//!
//! A request that may have been delivered never gets a new id, because it could be delivered twice.
//! The module `outcomes` handles such requests, and resumes the session of an ended process.
//!
//! **Lanes** (M1 to M8). A session [in a lane](ClientSession::in_lane) ends no other of its key.
//!
//! **Signatures** (section 7). Requests carry a MAC for every host. Once any server has asked for
//! signatures, the session signs the requests that it sends to all servers because they were not
//! answered in time. A faulty server cannot make it sign more than that.

mod entry;
mod following;
mod ignoring;
mod lane;
mod lost;
mod outcomes;
mod own_end;
mod renewal;
mod room;
mod route;
mod sampling;
mod senders;
mod server;
mod signing;
mod silence;
pub(crate) mod slow_link;
mod together;

use std::collections::BTreeMap;

use shared_registers::crypto::{ClusterId, Digest, MacKey};
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber, ServerId, Term};

use crate::canary::{Canary, broken};
use crate::ignored::Recent;
use crate::limits::DECISIONS_KEPT;
use crate::messages::{Body, OrderMessage, Refusal, Reply, ToClient, ToServer, reply_digest};
use crate::signing::SigningKey;
use crate::slow_servers::SlowServers;

pub use crate::limits::{HELD_BYTES_PER_SERVER, MAX_IN_FLIGHT};
use entry::{Agreed, Entry, ResponseState, backoff};
use lane::{CONTROL, Lane};
pub use lane::{Fallback, NoLane};
use lost::Lost;
use outcomes::Resumed;
use own_end::{Load, LocalDelay};
use room::Replies;
use sampling::Sampling;
use server::{Connection, Server};
use signing::Signing;
pub use silence::{Remedy, Silence};
pub use slow_link::TRANSFER_CAP;
use slow_link::{Link, transfer_time};

/// The settings of a [`ClientSession`].
pub struct SessionConfig {
    /// Who the client is.
    pub client: ClientId,
    /// How many servers there are.
    pub n: usize,
    /// How many of them may be faulty.
    pub f: usize,
    /// The cluster.
    pub cluster: ClusterId,
    /// The request keys that the client shares with the hosts, by server: `n` of them.
    pub order_keys: Vec<MacKey>,
    /// The client's signing key.
    pub signing: SigningKey,
    /// Whether the client signs from the start. Otherwise it waits until a server asks.
    pub signs: bool,
    /// The session's number, larger than the client's last: its clock, in microseconds.
    pub session: u64,
    /// A random offset, added to the newest session number if the client's clock went back. It
    /// keeps two such processes from using one id for different requests. 24 bits are enough, and
    /// the clock passes that offset within 17 seconds.
    pub leap: u32,
    /// `T_resend`.
    pub resend: Micros,
    /// `T_fetch`: the delay between agreement on a reply and fetching its missing bytes.
    pub fetch: Micros,
    /// The approximate interval between `SENT` reports (P7); see
    /// [`note_every`](crate::limits::note_every). `u64::MAX` disables them.
    pub note_every: Micros,
    /// Requests a second that a server reads of a client (`client_rate`); 0 is no limit.
    pub rate: u64,
    /// Most unanswered requests; [`MAX_IN_FLIGHT`] is a good number.
    pub max_in_flight: usize,
    /// Largest payload.
    pub max_payload_bytes: usize,
}

/// The caller's handle for a request. It stays the same when the request moves to a new session.
/// Use each ticket only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// What happens to a session.
#[derive(Debug)]
pub enum Input {
    /// Submits a request, to be ordered after all that the caller submitted before.
    Broadcast {
        /// The caller's handle for the request.
        ticket: Ticket,
        /// The message.
        payload: Vec<u8>,
    },
    /// A message came, authenticated, from a server.
    FromServer(ServerId, ToClient),
    /// The connection to a server is established.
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
    /// A request was delivered and executed.
    Done {
        /// The caller's handle for the request.
        ticket: Ticket,
        /// The id under which the request was delivered.
        id: OrderId,
        /// The order number.
        order: OrderNumber,
        /// The reply, or `None` if it has expired at `f + 1` servers.
        reply: Option<Vec<u8>>,
    },
    /// A request failed. The [`Failure`] says whether it may still have been delivered.
    Failed {
        /// The caller's handle for the request.
        ticket: Ticket,
        /// The reason.
        why: Failure,
    },
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// More than `f` servers, or their hosts, refused the request.
    Refused {
        /// The number of servers that refused.
        servers: usize,
        /// The most common reason.
        reason: Refusal,
    },
    /// Its payload is over the limit, in bytes. Nothing was sent.
    TooLarge {
        /// The limit.
        limit: usize,
    },
    /// Too many are unanswered: ask [`ClientSession::has_room`] first. Nothing was sent.
    TooMany,
    /// The request was sent, but a later session of this client was delivered before the answer
    /// arrived. Servers keep nothing of earlier sessions, so the outcome is unknown.
    Overtaken {
        /// The request's id.
        id: OrderId,
        /// The later session.
        by: u64,
    },
    /// The request was sent, but the servers lost an earlier request that they had answered. The
    /// outcome is unknown.
    Lost {
        /// The request's id.
        id: OrderId,
    },
    /// It was delivered so long ago that servers keep neither its order number nor its reply.
    Forgotten {
        /// The request's id.
        id: OrderId,
    },
}

/// One server's response to an unanswered request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerResponse {
    /// The server has not responded.
    Nothing,
    /// The server delivered the request with this order number.
    Replied(OrderNumber),
    /// The server or its host refused the request.
    Refused(Refusal),
    /// The server reports this later session of the client.
    Stale(u64),
}

/// What the servers said about an unanswered request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unanswered {
    /// The caller's handle for the request.
    pub ticket: Ticket,
    /// The request's current id.
    pub id: OrderId,
    /// The responses, indexed by server.
    pub said: Vec<ServerResponse>,
    /// The size of the largest group of matching replies.
    pub alike: usize,
    /// Whether this process or an earlier one sent a copy to any server.
    pub sent: bool,
    /// Its order number, if `f + 1` agree on it: only the bytes of the reply are missing.
    pub agreed: Option<OrderNumber>,
}

/// Counts of what a session did and saw.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Requests sent for the first time.
    pub orders: u64,
    /// Copies sent after the first, to any server.
    pub resends: u64,
    /// Fetches of a reply's bytes.
    pub fetches: u64,
    /// Replies that counted.
    pub replies: u64,
    /// New sessions after the first.
    pub sessions: u64,
    /// Requests that were signed.
    pub signed: u64,
}

/// The state machine: see the [module](self).
pub struct ClientSession {
    config: SessionConfig,
    session: u64,
    last_count: u64,
    /// By session and count, which is the order in which they are sent. Boxed, because the map
    /// moves its values with each removal.
    entries: BTreeMap<(u64, u64), Box<Entry>>,
    /// By server id.
    servers: Vec<Server>,
    sequencer: ServerId,
    /// Bytes of the payloads of all entries.
    under_way: usize,
    /// No entry is due before this.
    quiet_until: Micros,
    signing: Signing,
    own_end: LocalDelay,
    link: Link,
    slow: SlowServers,
    sampling: Sampling,
    replies: Replies,
    counters: Counters,
    /// The most recent answers, by session and count.
    answered: Recent<((OrderNumber, Digest), usize)>,
    /// When the first input came: by then the client's clock showed `config.session`.
    began: Option<Micros>,
    /// A request of the present session was delivered.
    session_delivered: bool,
    lost: Lost,
    /// Set if this session resumes that of an earlier process.
    resumed: Option<Resumed>,
    /// Set if this process shares its key, or has yet to learn whether it can.
    lane: Option<Lane>,
    /// Why the last request failed that servers have refused.
    refusal: Option<Failure>,
}

impl ClientSession {
    /// A session that has sent nothing.
    ///
    /// # Panics
    ///
    /// If the number of servers is not `2f + 1`, or that of the keys not `n`.
    pub fn new(config: SessionConfig) -> ClientSession {
        let n = config.n;
        assert!(
            n == 2 * config.f + 1 && config.order_keys.len() == n,
            "need 2f + 1 servers and keys"
        );
        ClientSession {
            session: config.session,
            last_count: 0,
            entries: BTreeMap::new(),
            servers: vec![Server::default(); n],
            sequencer: Term(0).sequencer(n),
            under_way: 0,
            quiet_until: Micros(u64::MAX),
            signing: Signing::new(config.signs),
            own_end: LocalDelay::default(),
            link: Link::default(),
            slow: SlowServers::new(n),
            sampling: Sampling::new(config.note_every, config.session),
            replies: Replies::new(),
            counters: Counters::default(),
            answered: Recent::new(DECISIONS_KEPT),
            began: None,
            session_delivered: false,
            lost: Lost::new(n),
            resumed: None,
            lane: None,
            refusal: None,
            config,
        }
    }

    /// Handles one input at the time `now`, and appends the outputs to `out`.
    pub fn step(&mut self, now: Micros, input: Input, out: &mut Vec<Output>) {
        let before = out.len();
        self.began.get_or_insert(now);
        self.handle_input(now, input, out);
        if self.config.rate > 0 {
            let sequencer = self.sequencer;
            let to_it = |output: &&Output| matches!(output, Output::Send(to, ToServer::Order(_)) if *to == sequencer);
            let orders = out[before..].iter().filter(to_it).count();
            self.own_end.on_sent(now, orders, self.config.rate);
        }
    }

    fn handle_input(&mut self, now: Micros, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Broadcast { ticket, payload } => self.on_broadcast(now, ticket, payload, out),
            Input::FromServer(server, _) if server.index() >= self.config.n => {}
            Input::FromServer(server, ToClient::Reply(reply)) => {
                let news = self.servers[server.index()].raise_term(reply.term);
                self.steer_bytes(now, server, &reply, out);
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
            Input::FromServer(server, _) => self.servers[server.index()].ignored_mut().unknown += 1,
            Input::Connected(server) => self.on_connected(server, out),
            Input::Disconnected(server) => self.on_disconnected(server, out),
            Input::Tick => self.on_tick(now, out),
        }
    }

    /// When the next [`Input::Tick`] is due. The deadline may be early, but is never late.
    pub fn next_deadline(&self) -> Option<Micros> {
        let probe = || self.lane.as_ref()?.next_deadline();
        (!self.entries.is_empty()).then_some(self.quiet_until).or_else(probe)
    }

    /// The client's clock, as it was read for the first session.
    fn clock(&self, now: Micros) -> u64 {
        self.config.session.saturating_add(now.since(self.began.unwrap_or(now)).0)
    }

    /// The session's number.
    pub fn session(&self) -> u64 {
        self.session
    }

    /// The server to which requests go first.
    pub fn sequencer(&self) -> ServerId {
        self.sequencer
    }

    /// What the session did and saw so far.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// The largest number of reply bytes held for any one server.
    pub fn held_bytes(&self) -> usize {
        self.servers.iter().map(Server::held_bytes).max().unwrap_or(0)
    }

    /// What the servers said about each unanswered request, in their order.
    pub fn unanswered(&self) -> impl Iterator<Item = Unanswered> + '_ {
        let open = self.entries.values().filter(|e| !e.failed && e.ticket != CONTROL);
        open.map(|entry| self.summary(entry))
    }

    /// The first of [`Self::unanswered`].
    pub fn oldest_unanswered(&self) -> Option<Ticket> {
        self.entries.values().find(|e| !e.failed && e.ticket != CONTROL).map(|entry| entry.ticket)
    }

    fn summary(&self, entry: &Entry) -> Unanswered {
        let said = entry.responses.iter().zip(&self.servers).map(|(response, server)| {
            match (response.vote, response.refused, server.stale()) {
                (Some((order, _)), _, _) => ServerResponse::Replied(order),
                (None, Some(reason), _) => ServerResponse::Refused(reason),
                (None, None, Some((session, _))) => ServerResponse::Stale(session),
                (None, None, None) => ServerResponse::Nothing,
            }
        });
        let votes = entry.responses.iter().filter_map(|a| a.vote);
        let alike = votes.map(|v| entry.votes_for(v)).max().unwrap_or(0);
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
        if let Some(why) = self.refuse_next().or_else(|| self.lane.as_mut()?.take_failure()) {
            return out.push(Output::Failed { ticket, why });
        }
        self.counters.orders += 1;
        self.number_and_send(now, ticket, payload, out);
    }

    /// Gives a message the session's next count and sends it.
    fn number_and_send(
        &mut self,
        now: Micros,
        ticket: Ticket,
        payload: Vec<u8>,
        out: &mut Vec<Output>,
    ) {
        let load = |orders, bytes| Load {
            signatures: orders * usize::from(self.signing.signs_all()),
            bytes,
        };
        let ahead = load(self.entries.len(), self.under_way);
        let left = self.own_end.estimate_departure(now, load(1, payload.len()), ahead);
        let may_wait = self.may_wait_for_link(now, payload.len());
        // P7 finds a request by its order number.
        let left = left.filter(|_| ticket != CONTROL && !may_wait);
        self.under_way += payload.len();
        let resend_at = self.first_resend(now, payload.len());
        let SessionConfig { client, cluster, order_keys, signing, n, resend, .. } = &self.config;
        self.last_count += 1;
        let id = OrderId { client: *client, session: self.session, count: self.last_count };
        let message = if self.signing.signs_all() {
            self.counters.signed += 1;
            let message = OrderMessage::new(cluster, id, payload, &[]);
            if self.signing.is_deferred() { message } else { message.signed(signing) }
        } else {
            OrderMessage::new(cluster, id, payload, order_keys)
        };
        let mut entry = Entry {
            ticket,
            message,
            responses: vec![ResponseState::default(); *n],
            agreed: None,
            began: now,
            resend_at,
            patient_until: now.plus(*resend).plus(TRANSFER_CAP),
            resends: 0,
            sent: None,
            outrun: 0,
            spread: false,
            left: false,
            failed: false,
        };
        self.quiet_until = self.quiet_until.min(entry.resend_at);
        match self.servers[self.sequencer.index()].connection() {
            Connection::Up => {
                out.push(Output::Send(self.sequencer, ToServer::Order(entry.message.clone())));
                entry.left = true;
                entry.sent = left.map(|at| (at, self.sequencer));
            }
            Connection::Down => {
                // P7: a sequencer that refuses connections still counts as slow. At least one of
                // `f + 1` servers forwards the request at once.
                let told = entry.send_to_all(&self.servers, out);
                let left = left.filter(|_| told > self.config.f as u64);
                entry.sent = left.map(|at| (at, self.sequencer));
            }
            Connection::Unknown => {}
        }
        self.entries.insert((id.session, id.count), Box::new(entry));
    }

    fn on_reply(&mut self, now: Micros, server: ServerId, reply: Reply, out: &mut Vec<Output>) {
        let key = (reply.session, reply.count);
        let Some(entry) = self.entries.get_mut(&key).filter(|e| !e.failed) else {
            return self.count_unexpected(server, &reply);
        };
        let sender = &mut self.servers[server.index()];
        sender.on_reply(key);
        // P5: the bytes must match the digest in the same reply.
        if matches!(&reply.body, Body::Here(bytes) if reply_digest(bytes) != reply.digest) {
            sender.ignored_mut().wrong += 1;
            return;
        }
        let response = &mut entry.responses[server.index()];
        let value = (reply.order, reply.digest);
        let said_before = response.vote.is_some();
        if *response.vote.get_or_insert(value) != value {
            sender.ignored_mut().wrong += 1;
            return;
        }
        let news = match reply.body {
            Body::Here(bytes) if response.bytes.is_none() => {
                let agreed = entry.agreed.as_ref().is_some_and(|a| a.value == value);
                if sender.try_hold(bytes.len(), agreed) {
                    response.bytes = Some(bytes.into());
                }
                true
            }
            Body::Gone => !std::mem::replace(&mut response.gone, true),
            Body::Here(_) | Body::Elsewhere => false,
        };
        if said_before && !news {
            sender.ignored_mut().stray += 1;
            return;
        }
        self.counters.replies += 1;
        self.complete_if_agreed(now, key, value, out);
    }

    /// P5: checks whether `value` now has `f + 1` votes, and whether the reply body has arrived.
    fn complete_if_agreed(
        &mut self,
        now: Micros,
        key: (u64, u64),
        value: (OrderNumber, Digest),
        out: &mut Vec<Output>,
    ) {
        let (f, fetch) = (self.config.f, self.config.fetch);
        let Some(entry) = self.entries.get_mut(&key) else { return };
        // A request that was agreed on and lost may have been ordered again.
        if entry.agreed.as_ref().is_none_or(|agreed| agreed.value != value) {
            if entry.votes_for(value) <= f - usize::from(broken(Canary::P5Quorum)) {
                return;
            }
            let fetch_at = now.plus(fetch);
            entry.agreed = Some(Agreed { value, fetch_at, fetches: 0, race: None });
            self.session_delivered |= key.0 == self.session;
            self.quiet_until = self.quiet_until.min(fetch_at);
        }
        let Some(Agreed { value, .. }) = entry.agreed else { return };
        let of_value = |a: &&ResponseState| a.vote.is_some_and(|vote| vote.1 == value.1);
        let here = entry.responses.iter().filter(of_value).any(|a| a.bytes.is_some());
        let empty = value.1 == reply_digest(&[]);
        // `f + 1` times `Gone` includes a correct server, and all correct servers retain the same
        // replies.
        if !here && !empty && entry.gone(value) <= f {
            return;
        }
        let Some(mut entry) = self.remove(key) else { return };
        self.report_latency(now, &entry, out);
        let (ticket, id) = (entry.ticket, entry.message.id);
        let of_entry = Load {
            signatures: usize::from(entry.message.is_signed()),
            bytes: entry.message.payload.len(),
        };
        self.own_end.on_answer(now, (key, (self.session, self.last_count)), of_entry);
        let overtaken = self.overtaken_sender(&entry);
        let mut bytes = entry.responses.iter_mut().filter(|a| of_value(&&**a));
        let reply = bytes.find_map(|a| a.bytes.take()).or(empty.then(Vec::new));
        let len = reply.as_ref().map_or(0, Vec::len);
        self.note_reply(key, len);
        self.link.on_reply(len, now.since(entry.began), self.replies.longest);
        self.judge_sender(now, &entry, overtaken, out);
        self.hasten_oldest(now);
        self.lost.on_answer(key);
        self.record_answer(key, (value, len), &entry);
        self.on_lane_answer(now, (ticket, reply.as_deref()), out);
        if ticket != CONTROL {
            out.push(Output::Done { ticket, id, order: value.0, reply });
        }
        self.renew_after_refusal(now, out);
    }

    fn remove(&mut self, key: (u64, u64)) -> Option<Box<Entry>> {
        let entry = self.entries.remove(&key)?;
        self.under_way -= entry.message.payload.len();
        for (server, response) in self.servers.iter_mut().zip(&entry.responses) {
            server.release(response.bytes.as_ref().map_or(0, Vec::len));
        }
        Some(entry)
    }

    /// Section 7: signs and resends the unanswered requests that went to all servers. Other
    /// requests are signed when they go to all, because only then can they cause suspicion. A
    /// needless or repeated `SIGN` therefore costs nothing for requests that are answered in time.
    fn on_sign(&mut self, server: ServerId, out: &mut Vec<Output>) {
        if self.signing.signs_resends() {
            self.servers[server.index()].ignored_mut().stray += 1;
            return;
        }
        self.signing.on_asked();
        let open = self.entries.values_mut().filter(|e| e.agreed.is_none() && !e.failed);
        for entry in open.filter(|entry| entry.spread) {
            self.counters.signed += entry.sign(&self.config.signing);
            self.counters.resends += entry.send_to_all(&self.servers, out);
        }
    }

    fn on_tick(&mut self, now: Micros, out: &mut Vec<Output>) {
        self.lane.iter_mut().for_each(|lane| lane.on_tick(now));
        if now < self.quiet_until {
            return;
        }
        self.ask_for_last(now, out);
        let SessionConfig { resend, fetch, .. } = self.config;
        // Z3: a long reply gets the time to begin, before its server is asked a second time.
        let again = transfer_time(self.config.max_payload_bytes).min(resend);
        let sender = self.senders().next();
        let race = sender.map(|it| self.slow.start_race(it));
        let mut quiet_until = Micros(u64::MAX);
        for entry in self.entries.values_mut().filter(|e| !e.failed) {
            self.link.put_off_resend(now, entry);
            if entry.resend_at <= now {
                if self.signing.signs_resends() && entry.agreed.is_none() {
                    if !entry.message.path().is_empty() {
                        self.signing.pause_sharing(now);
                    }
                    self.counters.signed += entry.sign(&self.config.signing);
                }
                let busy = self.link.busy_with(now, entry);
                let copies = entry.send_to_all_but(busy, &self.servers, out);
                let bytes = copies as usize * entry.message.payload.len();
                self.link.on_copies(now, bytes);
                self.counters.resends += copies;
                entry.resends += 1;
                entry.resend_at =
                    now.plus(backoff(resend, entry.resends)).plus(transfer_time(bytes));
            }
            if entry.agreed.as_ref().is_some_and(|a| a.fetch_at <= now) {
                if self.link.puts_off_fetch(now, fetch, entry, &self.servers, sender) {
                    entry.agreed.iter_mut().for_each(|agreed| agreed.fetch_at = now.plus(fetch));
                } else {
                    entry.agreed.iter_mut().for_each(|agreed| agreed.race = agreed.race.or(race));
                    let (times, first) = ((now, fetch, again), self.sequencer);
                    self.counters.fetches += entry.fetch(times, first, &self.servers, out);
                }
            }
            quiet_until = quiet_until.min(entry.resend_at);
            quiet_until =
                entry.agreed.as_ref().map_or(quiet_until, |a| quiet_until.min(a.fetch_at));
        }
        self.quiet_until = quiet_until;
        self.detect_loss(now, out);
    }
}

#[cfg(test)]
mod tests;
