//! The background task of a client. It does the I/O for the client's state machines.
//!
//! Up to `f` servers may lie, so a client talks to all servers and compares their answers. That
//! logic is in four state machines of the `protocol` crate, which do no I/O and read no clock: the
//! *session* (ordered requests), the *listener* (a subscription), the *asker* (reads without
//! ordering) and the *poller* (reads that wait at the servers). This task owns them and the
//! connections, so they need no locks. The application reaches the task through [`Command`]s.
//!
//! The task is a single future. On each wake-up it takes the commands, reads the connections, runs
//! the timers, steps the state machines, and writes their output together. A request costs one
//! wake-up to send, and about one per server to receive the answers.
//!
//! What must always hold:
//!
//! * Requests reach the session in the order of their calls. A [`Ticket`] is a request's number in
//!   that order. It is unrelated to the ticket of a connection, which is a key that expires.
//! * No frame is used after its connection's key has expired, because the key may be stolen (E3).
//! * No server can starve the others. Each pass reads a bounded amount from each server, and
//!   reading pauses for a server that sends too many useless frames.
//!
//! `docs/internals/protocol` has the rules that labels such as E3 name, and a glossary.

mod ending;
mod following;
mod lane;
mod listening;
mod news;
mod outcomes;
mod paths;
mod pipeline;
mod polling;
mod queue;
mod reading;
mod renewing;
pub(crate) mod roll_call;

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::{Context, Poll};
use std::time::Duration;

use protocol::client_session::{self as session, ClientSession, SessionConfig, Ticket};
use protocol::ignored::Ignored;
use protocol::listener;
use protocol::log_end::EndSearch;
use protocol::messages::{ToClient, ToServer, max_frame_bytes};
use protocol::polls;
use protocol::queries::{self, Freshness};
use protocol::signing::SigningKey;
use protocol::tickets::{Endpoint, Renewals};
use shared_registers::channel::Party;
use shared_registers::details::Tag;
use shared_registers::ids::{Micros, OrderId, ServerId};
use shared_registers::ticket::boot_time;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep_until};
use tracing::Level;

use crate::config::{ClientConfig, clock_session};
use crate::connection::{Connection, Incoming, Peer};
use crate::error::ClientError;
use crate::limits::{ANSWER_GAP, BYTES_PER_PASS, MESSAGES_PER_PASS};
use crate::{Delivered, Reply};
use ending::Ending;
use following::Probe;
use listening::Listening;
use news::NewsFeed;
use pipeline::Pipeline;
use polling::Polling;
pub(crate) use queue::Request;
use queue::RequestQueue;
pub(crate) use reading::Reader;
use reading::Reading;
use roll_call::Presence;

/// Bytes that one read takes from a socket.
const READ_BYTES: usize = 64 << 10;

/// A command for the task. The senders keep the channel short. A call waits while `max_in_flight`
/// requests have no answer, each other command has a caller that awaits its result, and a
/// subscriber reports free space at most twice per queue of messages.
pub(crate) enum Command {
    Submit(Request),
    Read(Vec<u8>, Freshness, Reader),
    Run(Action),
}

/// A closure that the task runs with the current time.
pub(crate) type Action = Box<dyn FnOnce(&mut Driver, Instant) + Send>;

pub(crate) struct Driver {
    config: Arc<ClientConfig>,
    started: Instant,
    commands: mpsc::UnboundedReceiver<Command>,
    /// All senders of commands were dropped.
    commands_closed: bool,
    connections: Vec<Connection>,
    /// For each server, whether a connection has ever failed. Only the first failure is logged.
    missed: Vec<bool>,
    /// When each connection is replaced, because its ticket expires (E4).
    renewals: Renewals,
    /// Connections to the servers that may succeed the present ones. Each present server can cause
    /// at most one probe, by offering a plan for a new generation of the cluster (G8).
    probes: Vec<Probe>,
    /// How many faulty servers the present generation tolerates. Shared with the `Client`, because
    /// a new generation can change the number.
    pub(crate) f: Arc<AtomicUsize>,
    /// The server that is read first in the next pass.
    first: usize,
    session: ClientSession,
    /// The caller has learned the id of an unanswered request, and may resend it from another
    /// process. So the task must not close its lane (its session among those that share the key)
    /// when it ends (M4).
    pub(crate) may_be_resumed: bool,
    /// This client wanted a lane, but the cluster has none, and another process with the same key
    /// has ended this client's session. Only used to explain the trouble to the user.
    is_contested: bool,
    pipeline: Pipeline,
    reading: Reading,
    polling: Polling,
    /// Until this time the link counts as busy: [`ANSWER_GAP`] after the last long answer to a
    /// query.
    receives_until: Instant,
    listening: Option<Listening>,
    ending: Ending,
    /// What the roll calls have shown of each server. Empty before the first roll call.
    presences: Vec<Presence>,
    /// Until this time the roll call excuses absent servers, because they restart for a new
    /// generation.
    change_ends: Option<Instant>,
    pub(crate) news: NewsFeed,
    queue: RequestQueue,
    timer: Pin<Box<Sleep>>,
    /// The read buffer that all connections share.
    scratch: Vec<u8>,
    session_outputs: Vec<session::Output>,
    listener_outputs: Vec<listener::Output>,
}

impl Driver {
    pub(crate) fn new(
        config: Arc<ClientConfig>,
        commands: mpsc::UnboundedReceiver<Command>,
    ) -> Driver {
        let now = Instant::now();
        let session = SessionConfig {
            client: config.client,
            n: config.servers.len(),
            f: config.f,
            cluster: config.cluster,
            order_keys: config.order_keys.clone(),
            signing: SigningKey::new(&config.signing),
            signs: config.signs,
            // A clock before 1970 gives session 0. The servers report it, and the client corrects
            // it.
            session: config.resume.map_or_else(clock_session, |first| first.session),
            // Without randomness, the session number advances only as far as necessary.
            leap: getrandom::u32().unwrap_or_default() >> 8,
            resend: micros(config.resend),
            fetch: micros(config.fetch),
            note_every: config.note_every,
            rate: config.rate,
            max_in_flight: config.max_in_flight,
            max_payload_bytes: config.max_payload_bytes,
        };
        let mut session = match (config.resume, config.lane) {
            (Some(first), _) => ClientSession::resume(session, first.count),
            (None, Some(fallback)) => ClientSession::in_lane(session, lane::token(), fallback),
            (None, None) => ClientSession::new(session),
        };
        if config.full_window {
            session.want_full_window();
        }
        Driver {
            started: now,
            commands,
            commands_closed: false,
            connections: connections(&config),
            missed: vec![false; config.servers.len()],
            renewals: renewing::schedule(&config),
            probes: Vec::new(),
            f: Arc::new(config.f.into()),
            first: 0,
            session,
            may_be_resumed: false,
            is_contested: false,
            pipeline: Pipeline::default(),
            reading: Reading::new(&config, micros(config.resend)),
            polling: Polling::new(config.servers.len()),
            receives_until: now,
            listening: None,
            ending: Ending { search: EndSearch::new(config.servers.len()), caller: None },
            presences: Vec::new(),
            change_ends: None,
            news: NewsFeed::new(config.servers.len()),
            queue: RequestQueue::new(&config),
            timer: Box::pin(sleep_until(now)),
            scratch: vec![0; READ_BYTES],
            session_outputs: Vec::new(),
            listener_outputs: Vec::new(),
            config,
        }
    }

    fn micros_at(&self, at: Instant) -> Micros {
        micros(at - self.started)
    }

    fn take_commands(&mut self, cx: &mut Context<'_>, now: Instant) {
        while !self.commands_closed {
            match self.commands.poll_recv(cx) {
                Poll::Ready(Some(Command::Submit(request))) => {
                    // An open read must not see this later write. So the asker first turns its open
                    // reads into requests, which enter the queue ahead of this one (Q6).
                    self.step_asker(queries::Input::BeforeRequest, now);
                    self.enqueue(request, now);
                    self.reading.last_write = self.queue.last_issued();
                }
                Poll::Ready(Some(Command::Read(payload, freshness, reader))) => {
                    self.expect_bytes(now);
                    self.read((payload, freshness), reader, now);
                }
                Poll::Ready(Some(Command::Run(what))) => what(self, now),
                Poll::Ready(None) => self.commands_closed = true,
                Poll::Pending => return,
            }
        }
    }

    fn enqueue(&mut self, request: Request, now: Instant) {
        if let Some(error) = self.refuse_request() {
            // The caller may have stopped waiting.
            let _ = request.finish().send(Err(error));
            return;
        }
        self.expect_bytes(now);
        self.queue.push(request);
        if self.queue.is_sweep_due() {
            self.remove_dropped(now);
            self.queue.on_swept();
        }
    }

    /// Removes unsent requests whose callers have stopped waiting.
    fn remove_dropped(&mut self, now: Instant) {
        for ticket in self.queue.dropped() {
            let is_in_session = ticket <= self.queue.last_given();
            if is_in_session && !self.withdraw(ticket, now) {
                // This request was sent. The remaining tickets are older, so theirs were sent too.
                return;
            }
            self.queue.remove(ticket);
        }
    }

    /// The number of useless messages from a server.
    fn useless(&self, server: ServerId) -> u64 {
        let in_listener =
            self.listening.as_ref().map(|listening| listening.listener.useless(server));
        let stray = self.connections[server.index()].ignored.stray;
        let in_reads = self.reading.asker.ignored(server).useless();
        stray + in_reads + self.session.useless(server) + in_listener.unwrap_or(0)
    }

    /// Counts of ignored messages, by server.
    pub(crate) fn ignored(&self) -> Vec<Ignored> {
        let ignored_of = |(server, connection): (ServerId, &Connection)| {
            let mut ignored = connection.ignored;
            ignored += self.session.ignored(server);
            ignored += self.reading.asker.ignored(server);
            if let Some(listening) = &self.listening {
                ignored += listening.listener.ignored(server);
            }
            ignored
        };
        ServerId::all(self.config.servers.len()).zip(&self.connections).map(ignored_of).collect()
    }

    /// Asks a server for the replies that it may have made before its first connection. A client
    /// would otherwise wait for a resend whenever its first request overtakes the other handshakes.
    fn fetch_replies(&mut self, server: ServerId, requests: Vec<OrderId>) {
        let resent: BTreeSet<OrderId> = (self.session_outputs.iter())
            .filter_map(|output| match output {
                session::Output::Send(to, ToServer::Order(order)) if *to == server => {
                    Some(order.id)
                }
                _ => None,
            })
            .collect();
        // A server answers a request that is sent to it anyway, so such a request needs no fetch.
        for OrderId { session, count, .. } in requests.into_iter().filter(|id| !resent.contains(id))
        {
            let fetch = ToServer::FetchReply { session, count };
            self.session_outputs.push(session::Output::Send(server, fetch));
        }
    }

    fn step_session(&mut self, input: session::Input, now: Instant) {
        let now = self.micros_at(now);
        self.session.step(now, input, &mut self.session_outputs);
    }

    /// Handles one event from a server. Returns its size in bytes, or `None` if there is none.
    fn read_server(
        &mut self,
        cx: &mut Context<'_>,
        server: ServerId,
        now: Instant,
    ) -> Option<usize> {
        let connection = &mut self.connections[server.index()];
        let next = connection.poll_next(cx, now, &mut self.scratch);
        self.count_received(server);
        let Poll::Ready(incoming) = next else { return None };
        // An expired key may be in an intruder's hands. Check the clock after the frame is read,
        // and before the frame can count towards a quorum, because this process may have been
        // suspended in between (E3).
        if self.close_expired(now, boot_time()).contains(&server) {
            return Some(0);
        }
        let (connection, mut count) = (&mut self.connections[server.index()], 0);
        match incoming {
            Incoming::Open => {
                if let Some(presence) = self.presences.get_mut(server.index()) {
                    presence.on_reopened();
                }
                // The search then asks this server at once.
                self.ending.search.forget(server);
                self.remove_dropped(now);
                let sent = self.unanswered();
                self.step_session(session::Input::Connected(server), now);
                // Fetch replies only on a server's first attempt to connect. A resumed session is
                // left out, because it counts requests as sent that this process has not sent yet.
                if self.config.resume.is_none() && !self.missed[server.index()] {
                    self.fetch_replies(server, sent);
                }
                self.step_listener(listener::Input::Connected(server), now);
                self.step_asker(queries::Input::Connected(server), now);
                self.step_poller(polls::Input::Connected(server), now);
            }
            Incoming::Renewed => self.on_renewed(server, now),
            Incoming::Lost => self.on_lost(server, now),
            Incoming::Answer(named, bytes) if polls::is_poll(named.answer.number) => {
                count = bytes;
                if !self.polling.poller.expects(server) {
                    connection.count_useless(now, bytes);
                }
                self.step_poller(polls::Input::Answer(server, named.answer), now);
            }
            Incoming::Answer(answer, bytes) => {
                count = bytes;
                if bytes >= READ_BYTES {
                    self.receives_until = now + ANSWER_GAP;
                }
                let input = queries::Input::Answer(server, answer);
                if self.is_useless(server, |driver| driver.step_asker(input, now)) {
                    self.connections[server.index()].count_useless(now, bytes);
                }
            }
            Incoming::News(news, bytes) => {
                count = bytes;
                if !self.news.justify(server, self.queue.last_given()) {
                    connection.count_useless(now, bytes);
                }
                self.news.hear(server, news);
            }
            Incoming::Private(bytes) => {
                count = bytes;
                connection.count_useless(now, bytes);
                self.on_subscription_refused(server);
            }
            Incoming::Garbage(bytes) => {
                count = bytes;
                connection.ignored.garbage += 1;
                connection.count_useless(now, bytes);
            }
            Incoming::Message(message, bytes) => {
                count = bytes;
                // Several processes may share this client's key, and a correct server may send this
                // one a reply for another. Such a reply is useless, but no sign of a fault.
                let own = self.session.session();
                let is_for_another =
                    matches!(&message, ToClient::Reply(reply) if reply.session != own);
                if self.is_useless(server, |driver| driver.on_message(server, message, now)) {
                    self.connections[server.index()].count_ignored(now, bytes, is_for_another);
                }
            }
        }
        // Apply outputs at once, so that their queues stay short.
        self.apply_outputs();
        Some(count)
    }

    fn on_lost(&mut self, server: ServerId, now: Instant) {
        let connection = &self.connections[server.index()];
        let (address, problem) = (connection.address(), connection.problem());
        let has_failed_before = std::mem::replace(&mut self.missed[server.index()], true);
        if !has_failed_before {
            tracing::warn!(%server, %address, ?problem, "not connected; retrying");
        }
        self.take_offer(server, now);
        self.remove_dropped(now);
        self.forget_notices_of(server);
        self.step_session(session::Input::Disconnected(server), now);
        self.step_listener(listener::Input::Disconnected(server), now);
        self.step_asker(queries::Input::Disconnected(server), now);
        self.step_poller(polls::Input::Disconnected(server), now);
    }

    /// Discards the news, the refusal and the status that came on a connection that has ended.
    /// Otherwise the words of servers that were compromised at different times could add up to
    /// `f + 1` (E5).
    fn forget_notices_of(&mut self, server: ServerId) {
        self.news.forget(server);
        self.ending.search.forget(server);
        if let Some(listening) = &mut self.listening {
            listening.refused.remove(&server);
        }
    }

    fn on_message(&mut self, server: ServerId, message: ToClient, now: Instant) {
        if let Some(witness) = &self.config.witness {
            witness(server, &message);
        }
        // A status does not say which question it answers. The asker, the roll call, a ping, the
        // search for the end and the listener all ask for one, so it goes to the first that waits.
        match message {
            ToClient::Status(status) if self.reading.asker.awaits_status(server) => {
                self.step_asker(queries::Input::Status(server, &status), now);
            }
            ToClient::Status(status)
                if self.presences.get(server.index()).is_some_and(Presence::is_asked) =>
            {
                self.presences[server.index()].hear(&status, self.config.f, now);
            }
            ToClient::Status(_) if self.connections[server.index()].take_ping() => {}
            ToClient::Status(status) if self.ending.search.awaits_status(server) => {
                self.ending.search.on_status(self.micros_at(now), server, &status);
            }
            ToClient::Delivery(_) | ToClient::TooOld { .. } | ToClient::Status(_) => {
                // Without a subscription, the message is late or unsolicited.
                let stray = u64::from(self.listening.is_none());
                self.connections[server.index()].ignored.stray += stray;
                self.step_listener(listener::Input::FromServer(server, message), now);
            }
            _ => self.step_session(session::Input::FromServer(server, message), now),
        }
    }

    /// Handles a server's frame. Returns whether it was of no use.
    fn is_useless(&mut self, server: ServerId, handle: impl FnOnce(&mut Driver)) -> bool {
        let before = self.useless(server);
        handle(self);
        self.useless(server) > before
    }

    /// Reads a bounded amount from each server, and starts with a different server in each pass. So
    /// a flooding server cannot starve the others. Returns whether more input may be waiting.
    fn read_servers(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let n = self.connections.len();
        let mut more = false;
        for i in 0..n {
            let server = ServerId(((self.first + i) % n) as u16);
            let (mut messages, mut bytes) = (0, 0);
            while messages < MESSAGES_PER_PASS && bytes < BYTES_PER_PASS {
                let Some(count) = self.read_server(cx, server, now) else { break };
                (messages, bytes) = (messages + 1, bytes + count);
            }
            more |= messages == MESSAGES_PER_PASS || bytes >= BYTES_PER_PASS;
        }
        self.first = (self.first + 1) % n;
        more
    }

    /// Carries out the outputs of the session and the listener.
    fn apply_outputs(&mut self) {
        if !self.session_outputs.is_empty() {
            self.apply_session_outputs();
        }
        if !self.listener_outputs.is_empty() {
            self.apply_listener_outputs();
        }
    }

    fn apply_session_outputs(&mut self) {
        let mut session_outputs = std::mem::take(&mut self.session_outputs);
        for output in session_outputs.drain(..) {
            match output {
                session::Output::Send(_, ToServer::Order(_)) if self.pipeline.has_halted() => {}
                session::Output::Send(server, message) => {
                    self.connections[server.index()].send(&message);
                }
                session::Output::Done { ticket, id, order, reply } => {
                    if tracing::enabled!(Level::DEBUG) {
                        self.queue.log_sent(ticket, id);
                        tracing::debug!("got matching replies to {}, number {order}", Tag(id));
                    }
                    for connection in &mut self.connections {
                        connection.silence.on_answer();
                    }
                    self.reading.asker.on_reply(order);
                    let now = || micros(self.started.elapsed());
                    self.reading.asker.on_reply_bytes(now, reply.as_ref().map_or(0, Vec::len));
                    let gone = || ClientError::Gone(Delivered { order, id });
                    let reply = reply.map(|bytes| Reply { order, id, bytes });
                    self.answer(ticket, reply.ok_or_else(gone));
                }
                session::Output::Failed { ticket, why } => {
                    self.note_takeover(&why);
                    let error = self.failure(why);
                    // The session also reports requests whose callers have had their error already.
                    if self.queue.contains(ticket) {
                        self.answer(ticket, Err(error));
                        // Later requests wait behind this one for ever, or move to a new session.
                        self.void_requests_after(ticket);
                    }
                }
            }
        }
        self.session_outputs = session_outputs;
    }

    fn answer(&mut self, ticket: Ticket, answer: Result<Reply, ClientError>) {
        if let Err(error) = &answer {
            self.halt_pipeline(ticket, error.outcome());
        }
        if let Some(caller) = self.queue.remove(ticket) {
            // The caller may have stopped waiting.
            let _ = caller.send(answer);
        }
    }

    /// Gives the session the next requests, as long as it has room.
    fn submit(&mut self, now: Instant) {
        loop {
            // A request that fails at once frees its slot.
            self.apply_outputs();
            self.drain_pipeline(now);
            self.queue.assign_slots();
            if self.queue.has_given_all() {
                return;
            }
            self.want_room(now);
            self.drain_pipeline(now);
            let at = self.micros_at(now);
            let mut dropped = Vec::new();
            let next = self.queue.give(&mut dropped);
            let taken = self.session.broadcast_together(at, next, &mut self.session_outputs);
            if taken == 0 && dropped.is_empty() {
                return;
            }
            for ticket in dropped {
                self.queue.remove(ticket);
            }
        }
    }

    fn run_timers(&mut self, now: Instant) {
        let core = self.micros_at(now);
        if self.session.next_deadline().is_some_and(|at| at <= core) {
            self.remove_dropped(now);
            let all = ServerId::all(self.connections.len());
            let receiving = all.filter(|server| self.connections[server.index()].is_receiving());
            self.session.set_receiving(receiving);
            self.step_session(session::Input::Tick, now);
        }
        if self.listener_deadline().is_some_and(|at| at <= core) {
            self.step_listener(listener::Input::Tick, now);
        }
        self.run_read_timers(now);
        self.run_poll_timer(now);
        self.advance_end_search(now);
        self.share_slow_servers(now);
        self.check_silences(now);
        while self.queue.next_deadline().is_some_and(|at| at <= now)
            && let Some(ticket) = self.queue.oldest()
        {
            self.expire(ticket, now);
        }
        self.fail_on_wrong_keys(now);
    }

    /// Sets the timer and returns whether it is already due. The timer may fire early, which is
    /// cheaper than resetting it for every request.
    fn arm_timer(&mut self, cx: &mut Context<'_>, renewal: Instant) -> bool {
        let reads = self.reading.asker.next_deadline();
        let silence = self.silence_deadline();
        let poll = self.polling.poller.next_deadline();
        let (listener, end) = (self.listener_deadline(), self.ending.search.next_deadline());
        let cores = [self.session.next_deadline(), listener, end, reads, silence, poll];
        let cores =
            cores.into_iter().flatten().map(|at| self.started + Duration::from_micros(at.0));
        let sockets = self.connections.iter().filter_map(Connection::next_deadline);
        let sockets = sockets.chain(self.probes.iter().map(Probe::next_deadline));
        let first = self.queue.next_deadline();
        let next = cores.chain(sockets).chain(first).fold(renewal, Ord::min);
        if next < self.timer.deadline() || self.timer.is_elapsed() {
            self.timer.as_mut().reset(next);
        }
        self.timer.as_mut().poll(cx).is_ready()
    }

    /// Whether a long frame is arriving from any server. A short gap between two long answers
    /// counts too, because the link is still busy.
    fn is_receiving(&self, now: Instant) -> bool {
        now < self.receives_until || self.connections.iter().any(Connection::is_receiving)
    }

    pub(crate) fn is_transferring(&mut self, now: Instant) -> bool {
        self.session.is_sending(self.micros_at(now)) || self.is_receiving(now)
    }

    /// Whether the client and its subscription were dropped, and nobody waits for an answer.
    fn is_finished(&self) -> bool {
        self.commands_closed && self.reading.is_idle() && !self.queue.is_awaited()
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        loop {
            let now = Instant::now();
            this.take_commands(cx, now);
            this.submit(now);
            let more = this.read_servers(cx, now);
            if this.follow(cx, now) {
                // All connections are new, and must be polled before the task sleeps.
                continue;
            }
            let renewal = this.renew_connections(now);
            this.run_timers(now);
            // Answers made room.
            this.submit(now);
            if this.is_finished() {
                return Poll::Ready(());
            }
            if tracing::enabled!(Level::DEBUG) {
                for request in this.session.unanswered().filter(|request| request.sent) {
                    this.queue.log_sent(request.ticket, request.id);
                }
            }
            for connection in &mut this.connections {
                connection.flush(cx);
            }
            if !this.arm_timer(cx, renewal) {
                if more {
                    // Input is left over. Yield to the other tasks, and come back at once.
                    cx.waker().wake_by_ref();
                }
                return Poll::Pending;
            }
        }
    }
}

fn connections(config: &ClientConfig) -> Vec<Connection> {
    let (me, max_frame) = (Party::Client(config.client), max_frame_bytes(config.max_payload_bytes));
    let servers = ServerId::all(config.servers.len()).zip(&config.servers);
    let peers = servers.zip(&config.order_keys).map(|((server, address), key)| Peer {
        address: address.clone(),
        server,
        endpoint: Endpoint { me, cluster: config.cluster, max_frame },
        key: key.clone(),
    });
    peers.map(Connection::new).collect()
}

fn micros(time: Duration) -> Micros {
    Micros(u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests;
