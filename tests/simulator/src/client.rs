//! Simulated clients. They take server messages and timers, and return messages and history events.
//!
//! A correct client drives the production session and listener. It broadcasts unique messages and
//! records its requests and replies. After a crash, it starts a new session numbered by its clock.
//! With the coordination service, a [`Program`] or a [`Caller`] supplies the messages instead.
//! In a cluster with the defaults, each process opens a lane.

use std::collections::BTreeSet;

use protocol::client_session::{
    self as session, ClientSession, Failure, Fallback, SessionConfig, Ticket,
};
use protocol::lanes::Token;
use protocol::listener::{self, Listener, ListenerConfig};
use protocol::messages::{Delivery, OrderMessage, Reply, ToClient, ToServer};
use protocol::news::News;
use protocol::queries::{NamedAnswer, QueryFrame};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber, ServerId};
use shared_registers::order;

use crate::cluster;
use crate::history::{Event, HighWaterMarks};
use crate::plan::Plan;
use crate::queries::accusations::WrongAnswers;
use crate::queries::caller::Caller;
use crate::service::Observation;
use crate::service::program::Program;

/// Deliveries and bytes that a listener's caller can take at once.
const ROOM: (u64, u64) = (64, 1 << 16);

/// An input to a client.
pub(crate) enum Input {
    /// A message came from a server.
    FromServer(ServerId, ToClient),
    /// The connection to a server is up.
    Connected(ServerId),
    /// The connection to a server is down.
    Disconnected(ServerId),
    /// A new connection to a server has replaced the open one.
    Renewed(ServerId),
    /// The caller submits a message, if the client has room for it.
    Broadcast,
    /// The same in a run with queries, where there are times without writes.
    Call { may_write: bool },
    /// The same for the last time, after the faults.
    Probe,
    /// News came from a server.
    News(ServerId, News),
    /// The answer to a query came from a server.
    Answer(ServerId, NamedAnswer),
    /// A deadline has come, or is near.
    Timer,
}

/// An action that a client asks the engine to perform.
pub(crate) enum Output {
    /// Send this to a server.
    Send(ServerId, ToServer),
    /// Send this query to a server.
    Query(ServerId, QueryFrame),
    /// Add this event to the history.
    Note(Event),
}

/// A correct client, while it runs.
pub(crate) struct Client {
    id: ClientId,
    session: ClientSession,
    /// With a lane: whether the program's requests waited for room after the last step.
    is_blocked: Option<bool>,
    connected: BTreeSet<ServerId>,
    /// The listener's configuration.
    listening: ListenerConfig,
    listener: Option<Listener>,
    /// The requests sent since the client started.
    sent: BTreeSet<(u64, u64)>,
    unanswered: BTreeSet<u64>,
    in_flight: usize,
    signs: bool,
    /// Exclusive upper bound on the padding of a payload, in bytes.
    filling: usize,
    longest: HighWaterMarks,
    program: Option<Program>,
    caller: Option<Caller>,
}

impl Client {
    /// Starts a client process whose first session is `now`. It has the test keys of `keys`.
    /// With a `token`, it opens a lane.
    pub(crate) fn start(
        (id, keys): (ClientId, ClientId),
        plan: &Plan,
        (now, leap): (u64, u32),
        token: Option<Token>,
        program: Option<Program>,
    ) -> Client {
        let Plan { f, n, timing, rings, .. } = *plan;
        let (cluster, plan) = (plan.cluster(), &plan.clients[id.index()]);
        let (resend, fetch) = (timing.resend, Micros(timing.resend.0 / 2));
        let config = SessionConfig {
            client: id,
            n,
            f,
            cluster,
            order_keys: cluster::order_keys(keys, n),
            signing: cluster::signing_key(keys),
            signs: timing.signatures,
            session: now,
            leap,
            resend,
            fetch,
            note_every: timing.note_every,
            rate: 0,
            max_in_flight: plan.in_flight,
            max_payload_bytes: rings.max_payload_bytes,
        };
        let listening = ListenerConfig { n, f, cluster, from: OrderNumber(1), fetch };
        let mut client = Client {
            id,
            session: match token {
                Some(token) => ClientSession::in_lane(config, token, Fallback::Refuse),
                None => ClientSession::new(config),
            },
            is_blocked: token.map(|_| false),
            connected: BTreeSet::new(),
            listening,
            listener: None,
            sent: BTreeSet::new(),
            unanswered: BTreeSet::new(),
            in_flight: plan.in_flight,
            signs: timing.signatures,
            filling: rings.filling,
            longest: HighWaterMarks::default(),
            program,
            caller: None,
        };
        if plan.listens {
            client.listen(Micros(0), OrderNumber(1), &mut Vec::new());
        }
        client
    }

    /// Lets a caller, if there is one, supply the messages.
    pub(crate) fn with_caller(self, caller: Option<Caller>) -> Client {
        Client { caller, ..self }
    }

    /// Begins to listen, with the message `from`.
    fn listen(&mut self, now: Micros, from: OrderNumber, heard: &mut Vec<listener::Output>) {
        let mut listener = Listener::new(ListenerConfig { from, ..self.listening.clone() });
        let (messages, bytes) = ROOM;
        listener.step(now, listener::Input::Room { messages, bytes }, heard);
        for server in &self.connected {
            listener.step(now, listener::Input::Connected(*server), heard);
        }
        self.listener = Some(listener);
    }

    /// Handles an input at the client's local time `now`. `tickets` counts its broadcasts.
    pub(crate) fn step(
        &mut self,
        now: Micros,
        input: Input,
        tickets: &mut u64,
        rng: &mut ChaCha8Rng,
        out: &mut Vec<Output>,
    ) {
        let (mut to_do, mut heard) = (Vec::new(), Vec::new());
        self.step_program(now, &input);
        if let Some(caller) = &mut self.caller {
            caller.step(now, &input, self.session.sequencer());
            out.append(&mut caller.out);
        }
        match input {
            Input::FromServer(_, ToClient::Status(_)) => {}
            Input::FromServer(server, message) => {
                out.extend(server_report_event(self.id, server, &message).map(Output::Note));
                if matches!(message, ToClient::Delivery(_) | ToClient::TooOld { .. }) {
                    let input = listener::Input::FromServer(server, message);
                    self.step_listener(now, input, &mut heard);
                } else {
                    let input = session::Input::FromServer(server, message);
                    self.session.step(now, input, &mut to_do);
                }
            }
            Input::Connected(server) => {
                self.connected.insert(server);
                self.session.step(now, session::Input::Connected(server), &mut to_do);
                self.step_listener(now, listener::Input::Connected(server), &mut heard);
            }
            Input::Disconnected(server) => {
                self.connected.remove(&server);
                self.session.step(now, session::Input::Disconnected(server), &mut to_do);
                self.step_listener(now, listener::Input::Disconnected(server), &mut heard);
            }
            Input::Renewed(server) => {
                self.session.renewed(server, &mut to_do);
                self.listener.iter_mut().for_each(|it| it.renewed(now, server, &mut heard));
            }
            Input::Broadcast | Input::Probe => {
                if self.program.is_none() && self.caller.is_none() && self.session.has_room() {
                    // Requests that are submitted together share a signature.
                    let together = if self.signs { 1 + *tickets % 3 } else { 1 };
                    let payloads = (*tickets + 1..=*tickets + together).map(|ticket| {
                        let mut payload = format!("{} {ticket} ", self.id).into_bytes();
                        payload.resize(payload.len() + rng.random_range(0..self.filling), b'.');
                        payload
                    });
                    self.broadcast(now, tickets, payloads.collect(), out);
                }
            }
            Input::News(..) | Input::Call { .. } | Input::Answer(..) => {}
            Input::Timer => {
                self.session.step(now, session::Input::Tick, &mut to_do);
                self.step_listener(now, listener::Input::Tick, &mut heard);
            }
        }
        self.apply_actions(now, to_do, out);
        self.want_room(now, out);
        self.drain_program(now, tickets, out);
        self.drain_caller(now, tickets, out);
        self.report_blocking(out);
        self.handle_listener_outputs(now, heard, out);
        self.measure(out);
    }

    fn step_program(&mut self, now: Micros, input: &Input) {
        let Some(program) = &mut self.program else { return };
        match input {
            Input::News(server, news) => program.on_news(now, *server, Some(news.clone())),
            Input::Disconnected(server) | Input::Renewed(server) => {
                program.on_news(now, *server, None)
            }
            Input::Broadcast | Input::Call { .. } => program.act(now),
            Input::Probe => program.workload.finish(),
            Input::Timer => program.on_timer(now),
            Input::FromServer(..) | Input::Connected(_) | Input::Answer(..) => {}
        }
    }

    /// Lets the session open, confirm or widen its lane for the requests that wait.
    fn want_room(&mut self, now: Micros, out: &mut Vec<Output>) {
        let waiting = self.program.as_ref().map_or(0, Program::waiting)
            + self.caller.as_ref().map_or(0, Caller::waiting);
        let mut to_do = Vec::new();
        self.session.want_room(now, waiting, &mut to_do).expect("f + 1 servers have lanes");
        self.apply_actions(now, to_do, out);
    }

    fn report_blocking(&mut self, out: &mut Vec<Output>) {
        let is_blocked = self.program.as_ref().is_some_and(|program| program.waiting() > 0);
        if self.is_blocked == Some(!is_blocked) {
            self.is_blocked = Some(is_blocked);
            let what = Box::new(Observation::Blocked(is_blocked));
            out.push(Output::Note(Event::Observed { client: self.id, what }));
        }
    }

    /// Reports the program's observations, and broadcasts its requests while there is room.
    fn drain_program(&mut self, now: Micros, tickets: &mut u64, out: &mut Vec<Output>) {
        while let Some(program) = &mut self.program {
            for what in program.observations.drain(..).map(Box::new) {
                out.push(Output::Note(Event::Observed { client: self.id, what }));
            }
            if !self.session.has_room() {
                return;
            }
            let Some(payload) = program.next_payload(*tickets + 1) else { return };
            self.broadcast(now, tickets, vec![payload], out);
        }
    }

    /// Passes on what the caller has done, and broadcasts its requests while there is room.
    fn drain_caller(&mut self, now: Micros, tickets: &mut u64, out: &mut Vec<Output>) {
        while let Some(caller) = &mut self.caller {
            let next = self.session.has_room().then(|| caller.next_payload(*tickets + 1));
            out.append(&mut caller.out);
            let Some(payload) = next.flatten() else { return };
            self.broadcast(now, tickets, vec![payload], out);
        }
    }

    /// Reports every queue that has reached a new maximum length.
    fn measure(&mut self, out: &mut Vec<Output>) {
        let orders = ("unanswered orders of a client", self.unanswered.len(), self.in_flight);
        let listens = self.listener.iter().flat_map(Listener::queues);
        let listens = listens.map(|queue| (queue.name, queue.length, queue.bound));
        for queue in listens.chain([orders]) {
            let news = self.longest.update(1000 + self.id.0, queue);
            out.extend(news.map(Output::Note));
        }
    }

    fn step_listener(
        &mut self,
        now: Micros,
        input: listener::Input,
        heard: &mut Vec<listener::Output>,
    ) {
        let Some(listener) = &mut self.listener else { return };
        listener.step(now, input, heard);
    }

    /// Submits as many of the payloads as the session has room for.
    fn broadcast(
        &mut self,
        now: Micros,
        tickets: &mut u64,
        payloads: Vec<Vec<u8>>,
        out: &mut Vec<Output>,
    ) {
        let requests = payloads.into_iter().map(|payload| {
            *tickets += 1;
            let (client, ticket) = (self.id, *tickets);
            out.push(Output::Note(Event::Broadcast { client, ticket, payload: payload.clone() }));
            self.unanswered.insert(ticket);
            (Ticket(ticket), payload)
        });
        let mut to_do = Vec::new();
        self.session.broadcast_together(now, requests, &mut to_do);
        self.apply_actions(now, to_do, out);
    }

    fn apply_actions(&mut self, now: Micros, to_do: Vec<session::Output>, out: &mut Vec<Output>) {
        let client = self.id;
        for output in to_do {
            if let Some(program) = &mut self.program {
                program.on_result(now, &output);
            }
            if let Some(caller) = &mut self.caller {
                caller.on_result(now, &output);
            }
            match output {
                session::Output::Send(server, message) => {
                    if let ToServer::Order(OrderMessage { id, payload, .. }) = &message
                        && self.sent.insert((id.session, id.count))
                    {
                        let digest = order::digest(&self.listening.cluster, *id, payload);
                        out.push(Output::Note(Event::Sent { id: *id, digest }));
                    }
                    out.push(Output::Send(server, message));
                }
                session::Output::Done { ticket: Ticket(ticket), id, order, reply } => {
                    self.unanswered.remove(&ticket);
                    out.push(Output::Note(Event::Answered { client, ticket, id, order, reply }));
                }
                session::Output::Failed { ticket: Ticket(ticket), why } => {
                    self.unanswered.remove(&ticket);
                    out.push(Output::Note(match why {
                        Failure::Overtaken { .. } => Event::Overtaken { client, ticket },
                        Failure::Lost { .. } => Event::Lost { client, ticket },
                        _ => Event::Refused { client, ticket },
                    }));
                }
            }
        }
    }

    fn handle_listener_outputs(
        &mut self,
        now: Micros,
        mut heard: Vec<listener::Output>,
        out: &mut Vec<Output>,
    ) {
        let client = self.id;
        while !heard.is_empty() {
            let (mut messages, mut bytes) = (0, 0);
            for output in std::mem::take(&mut heard) {
                match output {
                    listener::Output::Send(server, message) => {
                        out.push(Output::Send(server, message));
                    }
                    listener::Output::Deliver(delivered) => {
                        (messages, bytes) = (messages + 1, bytes + delivered.payload.len() as u64);
                        let listener::Delivered { order, id, time, payload } = delivered;
                        let note = Event::ListenerDelivered { client, order, id, time, payload };
                        out.push(Output::Note(note));
                    }
                    listener::Output::TooOld { first } => {
                        panic!("messages have expired; the oldest available is {first}")
                    }
                    listener::Output::Lost { first } => {
                        let anew = Event::ListenerStarted { client, from: first };
                        out.push(Output::Note(anew));
                        self.listen(now, first, &mut heard);
                    }
                }
            }
            // The caller has taken them, and can take as many again.
            if messages > 0
                && let Some(listener) = &mut self.listener
            {
                let input = listener::Input::Room { messages, bytes };
                listener.step(now, input, &mut heard);
            }
        }
    }

    /// When [`Input::Timer`] must come.
    pub(crate) fn next_deadline(&self) -> Option<Micros> {
        let listener = self.listener.as_ref().and_then(Listener::next_deadline);
        let program = self.program.as_ref().and_then(Program::next_deadline);
        let caller = self.caller.as_ref().and_then(Caller::next_deadline);
        [self.session.next_deadline(), listener, program, caller].into_iter().flatten().min()
    }

    /// What it has counted against a server (U20).
    pub(crate) fn wrong_answers(&self, server: ServerId) -> WrongAnswers {
        let results = self.caller.as_ref().map_or(0, |caller| caller.wrong_results(server));
        WrongAnswers { replies: self.session.ignored(server).wrong, results }
    }

    /// Whether the client has replaced a stale session with a new one.
    pub(crate) fn has_renewed_session(&self) -> bool {
        self.session.counters().sessions > 0
    }

    /// Whether all submitted messages are complete and the listener has reached `last`.
    pub(crate) fn is_done(&self, last: OrderNumber) -> bool {
        self.unanswered.is_empty()
            && self.listener.as_ref().is_none_or(|l| l.next() > last)
            && self.own_work().is_none()
    }

    /// Describes what the program or the caller has left to do.
    fn own_work(&self) -> Option<String> {
        let program = self.program.as_ref().and_then(Program::pending_work);
        program.or_else(|| self.caller.as_ref()?.pending_work())
    }

    /// Describes what the client is waiting for.
    pub(crate) fn pending_work(&self, last: OrderNumber) -> String {
        let orders: Vec<_> = self.session.unanswered().collect();
        if let Some(work) = self.own_work() {
            return format!("{work}, and waits for requests {orders:?}");
        }
        let heard = self.listener.as_ref().map(|l| l.next());
        format!(
            "waits for requests {orders:?}; its listener expects {heard:?}; the last order number \
             is {last}; {:?}",
            self.session.counters()
        )
    }
}

/// Converts a server's reply or delivery into a history event.
fn server_report_event(client: ClientId, server: ServerId, message: &ToClient) -> Option<Event> {
    match message {
        ToClient::Reply(Reply { session, count, order, digest, .. }) => {
            let id = OrderId { client, session: *session, count: *count };
            let (order, digest) = (*order, *digest);
            Some(Event::ServerReported { client, server, id, order, digest, time: None })
        }
        ToClient::Delivery(Delivery { order, id, digest, time, .. }) => {
            let (id, order, digest, time) = (*id, *order, *digest, Some(*time));
            Some(Event::ServerReported { client, server, id, order, digest, time })
        }
        _ => None,
    }
}
