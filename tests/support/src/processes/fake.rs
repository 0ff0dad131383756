//! A fake cluster on loopback. Its servers use the real channel and share one list of requests. A
//! client's frames go in, and the answers of a real cluster come out. Each server can be given a
//! fault.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::ClientConfig;
use protocol::brief_status;
use protocol::messages::{
    Body, Credit, Delivery, Refusal, Reply, Status, ToClient, ToServer, decode, encode,
    max_frame_bytes,
};
use protocol::tickets::{Endpoint, Handshake, Progress};
use shared_registers::channel::{Channel, Event, Party};
use shared_registers::cluster::{ClientKeys, Cluster, OperatorKeys, ServerAddresses};
use shared_registers::crypto::Digest;
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber, ServerId, Term};
use shared_registers::order;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;

use crate::keys::{CLUSTER, client_file, order_key};

/// The only client that it knows.
const CLIENT: ClientId = ClientId(0);
/// A test that waits longer than this has failed.
pub const BOUND: Duration = Duration::from_secs(20);

/// What a server does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Behaviour {
    /// Answers correctly.
    Honest,
    /// Makes up replies and deliveries.
    Lying,
    /// Holds other keys than the client.
    WrongKey,
    /// Is connected and says nothing.
    Silent,
    /// Nobody listens at its address.
    Down,
    /// Accepts its first connection only after its first reply, which is lost.
    Late,
    /// Its host refuses every request.
    Refusing,
    /// Its host refuses the requests with this payload.
    RefusingOnly(&'static [u8]),
    /// Ends every connection after the first few frames of the client.
    Flaky,
    /// Sends this lie continuously, as fast as it can.
    Flooding(Lie),
    /// Sends this lie instead of every reply.
    Telling(Lie),
}

impl Behaviour {
    fn refuses(self, payload: &[u8]) -> bool {
        match self {
            Behaviour::RefusingOnly(refused) => payload == refused,
            other => other == Behaviour::Refusing,
        }
    }
}

/// What a compromised server may send to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
    /// A wrong order number.
    Order,
    /// A wrong reply.
    Digest,
    /// Bytes that do not match their digest.
    Bytes,
    /// The reply to a request of another session, as another client would get it.
    Others,
    /// The reply to a request that was never sent.
    NeverSent,
    /// A claim that the client has used a later session.
    Stale,
    /// A claim that its host refuses this request and the next one.
    Refused,
    /// The truth, and a term that makes another server the sequencer.
    Term,
    /// A delivery that nobody subscribed to.
    Delivery,
    /// A frame that cannot be decoded.
    Garbage,
    /// A frame whose MAC does not verify.
    Mac,
}

#[derive(Default)]
struct Shared {
    behaviours: Vec<Behaviour>,
    delivered: Vec<(OrderId, Vec<u8>)>,
    /// The index in `delivered`, by session and count.
    index: BTreeMap<(u64, u64), usize>,
    /// For each server, the queue of messages to send to the client.
    outboxes: Vec<mpsc::UnboundedSender<ToClient>>,
    /// By server: which delivery is next, and the credit for it.
    subscribed: Vec<Option<(usize, Credit)>>,
    /// By server: deliveries sent by subscription.
    sent: Vec<u64>,
    /// Bytes of floods that clients have read, or their sockets hold.
    flooded: Arc<AtomicU64>,
}

/// The cluster.
pub struct Fake {
    /// Its settings and addresses.
    pub cluster: Cluster,
    shared: Arc<Mutex<Shared>>,
    /// The ports of servers that are down. They stay bound, so that no other test listens there.
    _refusing: Vec<TcpSocket>,
}

/// What the application replies to a message.
pub fn echo(payload: &[u8]) -> Vec<u8> {
    payload.iter().rev().copied().collect()
}

impl Fake {
    /// Starts one server for each behaviour, on the current runtime.
    pub async fn start(behaviours: &[Behaviour]) -> Fake {
        let shared = Shared { behaviours: behaviours.to_vec(), ..Shared::default() };
        let shared = Arc::new(Mutex::new(shared));
        let (mut servers, mut refusing) = (Vec::new(), Vec::new());
        for (id, behaviour) in behaviours.iter().copied().enumerate() {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            let payload = socket.local_addr().unwrap();
            servers.push(ServerAddresses { id: id as u16, trusted: payload, payload });
            let (outbox, told) = mpsc::unbounded_channel();
            let mut locked = shared.lock().unwrap();
            locked.outboxes.push(outbox);
            locked.subscribed.push(None);
            locked.sent.push(0);
            if behaviour == Behaviour::Down {
                refusing.push(socket);
            } else {
                let server = Server { id, behaviour, shared: shared.clone() };
                tokio::spawn(server.run(socket.listen(1024).unwrap(), told));
            }
        }
        let f = (behaviours.len() - 1) / 2;
        let cluster = Cluster::new(CLUSTER, f, 4, "echo", servers);
        Fake { cluster, shared, _refusing: refusing }
    }

    /// The client's keys.
    pub fn keys(&self) -> ClientKeys {
        client_file(CLIENT, self.cluster.n())
    }

    /// The operator's keys.
    pub fn operator_keys(&self) -> OperatorKeys {
        OperatorKeys { replies: self.keys().orders }
    }

    /// The client's configuration.
    pub fn config(&self) -> ClientConfig {
        let mut config = ClientConfig::new(&self.cluster, CLIENT, &self.keys()).unwrap();
        config.deadline = BOUND;
        config
    }

    /// By server: how many deliveries it has sent a subscriber.
    pub fn sent(&self) -> Vec<u64> {
        self.shared.lock().unwrap().sent.clone()
    }

    /// Bytes of floods that clients have read, or their sockets hold.
    pub fn flooded(&self) -> u64 {
        self.shared.lock().unwrap().flooded.load(Ordering::Relaxed)
    }

    /// How many servers have a subscriber.
    pub fn subscribed(&self) -> usize {
        self.shared.lock().unwrap().subscribed.iter().flatten().count()
    }

    /// Payloads in the order of their delivery.
    pub fn delivered(&self) -> Vec<Vec<u8>> {
        self.shared.lock().unwrap().delivered.iter().map(|(_, p)| p.clone()).collect()
    }
}

struct Server {
    id: usize,
    behaviour: Behaviour,
    shared: Arc<Mutex<Shared>>,
}

impl Server {
    async fn run(self, listener: TcpListener, mut told: mpsc::UnboundedReceiver<ToClient>) {
        if self.behaviour == Behaviour::Late {
            told.recv().await;
        }
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            stream.set_nodelay(true).unwrap();
            // One connection at a time is all that these tests need.
            self.serve(stream, &mut told).await;
            self.shared.lock().unwrap().subscribed[self.id] = None;
        }
    }

    /// Accepts the client's handshake. A fake server is its own host, and so derives the ticket.
    async fn open(&self, stream: &mut TcpStream) -> Option<Channel> {
        let id = ServerId(self.id as u16);
        let client = if self.behaviour == Behaviour::WrongKey { ClientId(50) } else { CLIENT };
        let max_frame = max_frame_bytes(1 << 20);
        let endpoint = Endpoint { me: Party::Guest(id), cluster: CLUSTER, max_frame };
        let mut handshake = Handshake::accept(endpoint, ([self.id as u8; 16], Micros(0)));
        loop {
            let mut bytes = vec![0; handshake.wanted()];
            let count = stream.read(&mut bytes).await.ok().filter(|count| *count > 0)?;
            match handshake.receive(&bytes[..count]).ok()? {
                Progress::NeedsKey(..) => {
                    let mut proof = Vec::new();
                    handshake.use_lasting_key(&order_key(client, id), &mut proof).ok()?;
                    stream.write_all(&proof).await.ok()?;
                }
                Progress::Open(opened) => return Some(opened.channel),
                _ => {}
            }
        }
    }

    async fn serve(
        &self,
        mut stream: TcpStream,
        told: &mut mpsc::UnboundedReceiver<ToClient>,
    ) -> Option<()> {
        let mut channel = self.open(&mut stream).await?;
        let (mut bytes, mut out, mut frames) = (vec![0; 1 << 16], Vec::new(), 0);
        loop {
            let mut answers = Vec::new();
            tokio::select! {
                read = stream.read(&mut bytes) => match read {
                    Ok(count) if count > 0 => channel.receive(&bytes[..count]),
                    _ => return None,
                },
                message = told.recv() => answers.push(message?),
            }
            while let Some(event) = channel.next(&|_| None, &mut out).ok()? {
                if let Event::Frame(frame) = event {
                    frames += 1;
                    let is_brief = frame == brief_status::QUESTION;
                    let message = if is_brief { ToServer::Status } else { decode(frame).unwrap() };
                    answers.extend(self.on_message(message));
                }
            }
            for answer in answers {
                let (messages, damaged) = match (self.behaviour, answer) {
                    (Behaviour::Telling(lie), ToClient::Reply(truth)) => {
                        (lie.instead_of(truth), lie == Lie::Mac)
                    }
                    (_, answer) => (vec![encode(&answer)], false),
                };
                seal_all(&messages, damaged, &mut channel, &mut out);
            }
            stream.write_all(&std::mem::take(&mut out)).await.ok()?;
            if let Behaviour::Flooding(lie) = self.behaviour {
                flood(stream.into_std().unwrap(), channel, lie, self.shared.clone());
                return std::future::pending().await;
            }
            if self.behaviour == Behaviour::Flaky && frames >= 3 {
                return None;
            }
        }
    }

    fn on_message(&self, message: ToServer) -> Vec<ToClient> {
        let mut shared = self.shared.lock().unwrap();
        if self.behaviour == Behaviour::Silent {
            return Vec::new();
        }
        let lie = self.behaviour == Behaviour::Lying;
        match message {
            ToServer::Order(order) if self.behaviour.refuses(&order.payload) => {
                let OrderId { session, count, .. } = order.id;
                vec![ToClient::Refused { session, count, reason: Refusal::BadMac }]
            }
            ToServer::Order(sent) => {
                let digest = order::digest(&CLUSTER, sent.id, &sent.payload);
                let key = order_key(CLIENT, ServerId(self.id as u16));
                assert_eq!(order::mac(&key, &digest).0, *sent.macs[self.id]);
                let OrderId { session, count, .. } = sent.id;
                if let Some(at) = shared.index.get(&(session, count)) {
                    return vec![reply(&shared, *at, true, lie)];
                }
                if count == 1 || shared.index.contains_key(&(session, count - 1)) {
                    deliver(&mut shared, sent.id, sent.payload);
                }
                Vec::new()
            }
            ToServer::Subscribe { from, messages, bytes } => {
                let wanted = (from.0 as usize - 1, Credit::new(messages, bytes));
                shared.subscribed[self.id] = (messages > 0).then_some(wanted);
                send_deliveries(&mut shared, self.id);
                Vec::new()
            }
            ToServer::Credit { messages, bytes } => {
                if let Some((_, credit)) = &mut shared.subscribed[self.id] {
                    credit.add(messages, bytes);
                }
                send_deliveries(&mut shared, self.id);
                Vec::new()
            }
            ToServer::FetchReply { session, count } => {
                let at = shared.index.get(&(session, count));
                at.map(|at| reply(&shared, *at, true, lie)).into_iter().collect()
            }
            ToServer::FetchDelivery { order } => {
                vec![ToClient::Delivery(delivery(&shared, order.0 as usize - 1, true, lie))]
            }
            ToServer::Status => {
                let delivered = OrderNumber(shared.delivered.len() as u64);
                let id = ServerId(self.id as u16);
                vec![ToClient::Status(Box::new(Status { id, delivered, ..Status::default() }))]
            }
            ToServer::Trace { .. } | ToServer::Sent { .. } => Vec::new(),
        }
    }
}

impl Lie {
    /// The frames to send instead of `truth`.
    fn instead_of(self, truth: Reply) -> Vec<Vec<u8>> {
        let (session, count) = (truth.session, truth.count);
        let refused = |count| ToClient::Refused { session, count, reason: Refusal::BadMac };
        let (digest, here) = (Digest::of(&[b"a lie"]), Body::Here(b"a lie".to_vec().into()));
        let messages = match self {
            Lie::Order => vec![Reply { order: OrderNumber(truth.order.0 + 7), ..truth }],
            Lie::Digest => vec![Reply { digest, body: here, ..truth }],
            Lie::Bytes => vec![Reply { body: here, ..truth }],
            Lie::Others => vec![Reply { session: session + 1, ..truth }],
            Lie::NeverSent => vec![Reply { count: count + 1000, ..truth }],
            Lie::Term => vec![Reply { term: Term((1 << 40) + 1), ..truth }],
            Lie::Mac => vec![truth],
            Lie::Garbage => return vec![vec![0xa5; 100]],
            Lie::Stale => return vec![encode(&ToClient::Stale { session: session + 9, count })],
            Lie::Refused => return [count, count + 1].map(|c| encode(&refused(c))).into(),
            Lie::Delivery => {
                let id = OrderId { client: ClientId(0), session, count };
                let (order, time) = (truth.order, Micros(5));
                let delivery = Delivery { order, id, digest, time, payload: here };
                return vec![encode(&ToClient::Delivery(delivery))];
            }
        };
        messages.into_iter().map(|reply| encode(&ToClient::Reply(reply))).collect()
    }
}

/// Seals messages, and damages the seals if they are to be `damaged`.
fn seal_all(messages: &[Vec<u8>], damaged: bool, channel: &mut Channel, out: &mut Vec<u8>) {
    for message in messages {
        assert!(channel.seal(out, |out| out.extend_from_slice(message)));
        if damaged {
            *out.last_mut().unwrap() ^= 1;
        }
    }
}

/// Floods from threads of its own until the client is gone: one seals frames, one writes them.
fn flood(
    mut stream: std::net::TcpStream,
    mut channel: Channel,
    lie: Lie,
    shared: Arc<Mutex<Shared>>,
) {
    let flooded = shared.lock().unwrap().flooded.clone();
    stream.set_nonblocking(false).unwrap();
    let (full, chunks) = std::sync::mpsc::sync_channel::<Vec<u8>>(8);
    std::thread::spawn(move || {
        let (order, digest, term) = (OrderNumber(1), Digest::default(), Term(0));
        let mut written = Ok(());
        while written.is_ok() {
            let session = shared.lock().unwrap().delivered.first().map_or(0, |(id, _)| id.session);
            let truth = Reply { session, count: 1, order, digest, term, body: Body::Elsewhere };
            let say = lie.instead_of(truth);
            let mut chunk = Vec::new();
            for _ in 0..10_000 {
                seal_all(&say, lie == Lie::Mac, &mut channel, &mut chunk);
            }
            written = full.send(chunk);
        }
    });
    std::thread::spawn(move || {
        for chunk in chunks {
            if std::io::Write::write_all(&mut stream, &chunk).is_err() {
                return;
            }
            flooded.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        }
    });
}

/// Appends a request to the list. Every server replies, and server 0 includes the bytes.
fn deliver(shared: &mut Shared, id: OrderId, payload: Vec<u8>) {
    let at = shared.delivered.len();
    shared.delivered.push((id, payload));
    shared.index.insert((id.session, id.count), at);
    for server in 0..shared.outboxes.len() {
        let behaviour = shared.behaviours[server];
        if matches!(behaviour, Behaviour::Silent | Behaviour::Down) {
            continue;
        }
        let reply = reply(shared, at, server == 0, behaviour == Behaviour::Lying);
        shared.outboxes[server].send(reply).unwrap();
        send_deliveries(shared, server);
    }
}

/// Sends a server's subscriber as many deliveries as its credit allows.
fn send_deliveries(shared: &mut Shared, server: usize) {
    let lie = shared.behaviours[server] == Behaviour::Lying;
    while let Some((next, mut credit)) = shared.subscribed[server]
        && next < shared.delivered.len()
        && credit.allows()
    {
        let delivery = delivery(shared, next, server == 0, lie);
        credit.spend(delivery.cost());
        shared.outboxes[server].send(ToClient::Delivery(delivery)).unwrap();
        shared.subscribed[server] = Some((next + 1, credit));
        shared.sent[server] += 1;
    }
}

fn reply(shared: &Shared, at: usize, with: bool, lie: bool) -> ToClient {
    let (OrderId { session, count, .. }, payload) = &shared.delivered[at];
    let bytes = if lie { b"a lie".to_vec() } else { echo(payload) };
    let (order, digest) = (OrderNumber(at as u64 + 1 + 7 * u64::from(lie)), Digest::of(&[&bytes]));
    let body = if with || lie { Body::Here(bytes.into()) } else { Body::Elsewhere };
    let term = Term(if lie { 1 << 40 } else { 0 });
    ToClient::Reply(Reply { session: *session, count: *count, order, digest, term, body })
}

fn delivery(shared: &Shared, at: usize, with: bool, lie: bool) -> Delivery {
    let (id, payload) = &shared.delivered[at];
    let payload = if lie { b"a lie".to_vec() } else { payload.clone() };
    let (order, digest) = (OrderNumber(at as u64 + 1), order::digest(&CLUSTER, *id, &payload));
    let payload = if with || lie { Body::Here(payload.into()) } else { Body::Elsewhere };
    Delivery { order, id: *id, digest, time: Micros(5), payload }
}
