//! Simulated clients. They take server messages and timers, and return messages and history events.
//!
//! A correct client drives the production session and listener. It broadcasts unique messages and
//! records its requests and replies. After a crash, it starts a new session numbered by its clock.
//! With the coordination service, a [`Program`] or a [`Caller`] supplies the messages instead.
//! A lying client has valid keys and sends arbitrary requests with them.

use std::collections::BTreeSet;

use protocol::client_session::{self as session, ClientSession, Failure, SessionConfig, Ticket};
use protocol::listener::{self, Listener, ListenerConfig};
use protocol::messages::{Delivery, OrderMessage, Reply, ToClient, ToServer};
use protocol::news::News;
use protocol::queries::{AnswerFrame, QueryFrame};
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::{MacKey, Secret};
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber, ServerId};
use shared_registers::order;

use crate::cluster::{self, CLUSTER};
use crate::history::{Event, HighWaterMarks};
use crate::plan::{ClientPlan, Plan, RingPlan, Timing, Trick};
use crate::queries::caller::Caller;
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
    Answer(ServerId, AnswerFrame),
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
    pub(crate) fn start(
        (id, keys): (ClientId, ClientId),
        f: usize,
        plan: &ClientPlan,
        (timing, rings): (&Timing, &RingPlan),
        (now, leap): (u64, u32),
        program: Option<Program>,
    ) -> Client {
        let n = 2 * f + 1;
        let (resend, fetch) = (timing.resend, Micros(timing.resend.0 / 2));
        let config = SessionConfig {
            client: id,
            n,
            f,
            cluster: CLUSTER,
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
        let listening = ListenerConfig { n, f, cluster: CLUSTER, from: OrderNumber(1), fetch };
        let mut client = Client {
            id,
            session: ClientSession::new(config),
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
        self.drain_program(now, tickets, out);
        self.drain_caller(now, tickets, out);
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
                        let digest = order::digest(&CLUSTER, *id, payload);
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

/// A client that lies with the keys that it has.
pub(crate) struct Liar {
    id: ClientId,
    trick: Option<Trick>,
    /// The generator used only for tricks.
    rng: ChaCha8Rng,
    /// The generator for false wait reports (P7), if clients report waits in this plan.
    sent: Option<ChaCha8Rng>,
    keys: Vec<MacKey>,
    session: u64,
    count: u64,
    max_payload_bytes: usize,
}

impl Liar {
    /// Creates a lying client.
    pub(crate) fn new(id: ClientId, plan: &Plan) -> Liar {
        let (keys, trick) = (cluster::order_keys(id, plan.n), plan.clients[id.index()].trick);
        let rng = ChaCha8Rng::seed_from_u64(plan.duration.0 + u64::from(id.0));
        let max_payload_bytes = plan.rings.max_payload_bytes;
        let says = plan.timing.note_every != Micros(u64::MAX);
        let sent = says.then(|| ChaCha8Rng::seed_from_u64(!plan.duration.0 - u64::from(id.0)));
        Liar { id, trick, rng, sent, keys, session: 1, count: 0, max_payload_bytes }
    }

    /// Reports arbitrary waiting times for recent requests, whether delivered or not.
    fn report_false_waits(&mut self, out: &mut Vec<Output>) {
        let Some(rng) = &mut self.sent else { return };
        for server in ServerId::all(self.keys.len()) {
            let count = self.count.saturating_sub(rng.random_range(0..4));
            let ago = rng.next_u64() >> rng.random_range(0..64);
            let sent = ToServer::Sent { session: self.session, count, ago };
            out.push(Output::Send(server, sent));
        }
    }

    /// Sends one lie, or a few related ones. Returns the name of the fault.
    pub(crate) fn lie(&mut self, rng: &mut ChaCha8Rng, out: &mut Vec<Output>) -> &'static str {
        self.report_false_waits(out);
        match self.trick {
            Some(Trick::OneHost) => return self.send_with_one_valid_mac(out),
            Some(Trick::Forges) if self.rng.random_bool(0.7) => return self.forge(out),
            _ => {}
        }
        let n = self.keys.len();
        let kind = rng.random_range(0..5);
        if rng.random_bool(0.2) {
            (self.session, self.count) = (self.session + rng.random_range(1..5), 0);
        }
        self.count += 1;
        let mut id = OrderId { client: self.id, session: self.session, count: self.count };
        let payload = |rng: &mut ChaCha8Rng| {
            let mut payload = b"a lie ".to_vec();
            payload.extend_from_slice(&rng.next_u64().to_le_bytes());
            payload
        };
        if kind == 0 {
            // Right MACs for some hosts only.
            let wrong = Secret::new([0xee; 32]).mac_key();
            let keys: Vec<_> = (0..n)
                .map(|i| if rng.random_bool(0.5) { self.keys[i].clone() } else { wrong.clone() })
                .collect();
            let message = cluster::order(id, payload(rng), &keys);
            self.send_to_some(rng, out, |_| message.clone());
            return "lying client: right MACs for some hosts only";
        }
        if kind == 1 {
            // One request id for different payloads.
            let orders: Vec<_> =
                (0..n).map(|_| cluster::order(id, payload(rng), &self.keys)).collect();
            self.send_to_some(rng, out, |server| orders[server].clone());
            return "lying client: one name for many payloads";
        }
        if kind == 2 {
            id.session = [0, 1, u64::MAX, u64::MAX - 1, rng.next_u64()][rng.random_range(0..5)];
            id.count = [1, 1, 2, 600, u64::MAX][rng.random_range(0..5)];
            let message = cluster::order(id, payload(rng), &self.keys);
            self.send_to_some(rng, out, |_| message.clone());
            return "lying client: wild session";
        }
        if kind == 3 {
            // Too large, or of a client that is not there.
            let payload = vec![b'x'; self.max_payload_bytes + 1];
            let mut message = cluster::order(id, payload, &self.keys);
            if rng.random_bool(0.5) {
                message.id.client = ClientId(self.id.0 + 1000);
            }
            self.send_to_some(rng, out, |_| message.clone());
            return "lying client: too large, or another's name";
        }
        let message = cluster::order(id, payload(rng), &self.keys);
        self.send_to_some(rng, out, |_| message.clone());
        "lying client: an order like any other"
    }

    /// Sends a request with a MAC that is valid for only one host. It opens a new session, so it is
    /// next whatever happened to the previous request. The other guests then wait for a sequencer
    /// that cannot propose it.
    fn send_with_one_valid_mac(&mut self, out: &mut Vec<Output>) -> &'static str {
        self.session += 1;
        let id = OrderId { client: self.id, session: self.session, count: 1 };
        let (wrong, right) =
            (Secret::new([0xee; 32]).mac_key(), self.rng.random_range(0..self.keys.len()));
        let key = |(i, key): (usize, &MacKey)| if i == right { key.clone() } else { wrong.clone() };
        let keys: Vec<_> = self.keys.iter().enumerate().map(key).collect();
        let message = cluster::order(id, b"a lie for one".to_vec(), &keys);
        for server in ServerId::all(keys.len()) {
            out.push(Output::Send(server, ToServer::Order(message.clone())));
        }
        "lying client: a right MAC for one host alone"
    }

    /// Sends a signed request. The signature is invalid in one of several ways, or valid.
    fn forge(&mut self, out: &mut Vec<Output>) -> &'static str {
        self.count += 1;
        let id = OrderId { client: self.id, session: self.session, count: self.count };
        let order = cluster::order(id, self.rng.next_u64().to_le_bytes().to_vec(), &self.keys);
        let signed = |client| order.clone().signed(&cluster::signing_key(client));
        let mut message = signed(self.id);
        let signature = message.signature.as_mut().expect("it was signed just now");
        match self.rng.random_range(0..5) {
            0 => self.rng.fill_bytes(&mut signature[..]),
            1 => malleate(&mut signature[..]),
            2 => message = signed(ClientId(0)),
            3 => message.payload.push(b'!'),
            _ => {}
        }
        for server in ServerId::all(self.keys.len()) {
            out.push(Output::Send(server, ToServer::Order(message.clone())));
        }
        "lying client: a signature, forged or not"
    }

    fn send_to_some(
        &self,
        rng: &mut ChaCha8Rng,
        out: &mut Vec<Output>,
        message: impl Fn(usize) -> OrderMessage,
    ) {
        let all = rng.random_bool(0.5);
        for server in ServerId::all(self.keys.len()) {
            if all || rng.random_bool(0.5) {
                let message = ToServer::Order(message(server.index()));
                out.push(Output::Send(server, message));
            }
        }
    }
}

/// Adds the group order to `S` of a valid signature. A verifier that does not check the range of
/// `S` accepts the result.
fn malleate(signature: &mut [u8]) {
    const ORDER: [u8; 32] = [
        0xed, 0xd3, 0xf5, 0x5c, 0x1a, 0x63, 0x12, 0x58, 0xd6, 0x9c, 0xf7, 0xa2, 0xde, 0xf9, 0xde,
        0x14, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x10,
    ];
    let mut carry = 0;
    for (byte, more) in signature[32..].iter_mut().zip(ORDER) {
        carry += u16::from(*byte) + u16::from(more);
        *byte = carry as u8;
        carry >>= 8;
    }
}
