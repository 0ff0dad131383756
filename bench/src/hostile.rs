//! Misbehaving clients for [`attacks`](super::attacks). Each takes a client's real keys and a
//! [`Misbehavior`]. It connects to every guest on its own thread, and sends its traffic while it is
//! active.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use protocol::limits::DIRECT_ORDERS;
use protocol::messages::{self, OrderMessage, ToClient, ToServer, max_frame_bytes};
use protocol::signing::SigningKey;
use protocol::tickets::{Endpoint, Opening};
use shared_registers::channel::{Event, NONCE_BYTES, Party};
use shared_registers::cluster::{ClientAuth, ClientKeys, Cluster, Paths, load_keys};
use shared_registers::crypto::MacKey;
use shared_registers::ids::{ClientId, OrderId, ServerId, Term};
use shared_registers::link::Link;
use shared_registers::ticket::boot_time;

/// What such a client does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Misbehavior {
    /// Repeatedly sends all servers valid requests, thousands ahead of the last answered one.
    Flood,
    /// Sends each valid request once to the sequencer, keeping as many outstanding as the sequencer
    /// holds.
    Greedy,
    /// Sends all servers requests with one good MAC, for the host whose guest is sequencer last.
    OneHost,
    /// Replays old requests, and sends malformed messages and random bytes.
    Noise,
    /// Sends all servers requests whose signatures are wrong.
    Forge,
    /// Sends one request at a time, and falsely reports that the sequencer delayed each.
    Slander,
}

/// The pause between two rounds of sending.
const ROUND: Duration = Duration::from_millis(1);
/// Requests that one server is sent in a round.
const ORDERS_PER_ROUND: u64 = 64;
/// Most cached requests. A greedy client builds this many in advance, so that building them takes
/// no CPU time from the measured processes.
const MADE: u64 = 60_000;
/// How far ahead of the last answer a flood goes before it begins again: servers hold 512.
const AHEAD: u64 = 4096;
/// The resend interval for unanswered requests, for clients that do not resend constantly.
const SEND_AGAIN: Duration = Duration::from_millis(300);
/// How long a sequencer is said to have kept a request waiting, in microseconds.
const WAITED: u64 = 500_000;
/// Rounds between two bursts of noise. Each burst costs a connection.
const NOISE_EVERY: u64 = 100;
/// The connection timeout.
const CONNECT: Duration = Duration::from_millis(500);

/// A misbehaving client. It stops when dropped.
pub(crate) struct Hostile {
    works: Arc<AtomicBool>,
    ends: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Hostile {
    /// Starts it; it does nothing yet.
    pub(crate) fn start(
        dir: &Path,
        cluster: &Cluster,
        client: u32,
        misbehavior: Misbehavior,
    ) -> Result<Hostile> {
        let client = ClientId(client);
        let keys: ClientKeys = load_keys(&Paths::new(dir).client_keys(client))?;
        let (works, ends) = (Arc::<AtomicBool>::default(), Arc::<AtomicBool>::default());
        let mut liar = Liar::new(cluster, client, &keys, misbehavior);
        if misbehavior == Misbehavior::Greedy {
            (1..=MADE).for_each(|count| drop(liar.order(count)));
        }
        let (working, ending) = (works.clone(), ends.clone());
        let thread = thread::spawn(move || {
            while !ending.load(Ordering::Relaxed) {
                if working.load(Ordering::Relaxed) {
                    liar.round();
                }
                thread::sleep(ROUND);
            }
        });
        Ok(Hostile { works, ends, thread: Some(thread) })
    }

    /// Starts or pauses the misbehaviour.
    pub(crate) fn set_active(&self, works: bool) {
        self.works.store(works, Ordering::Relaxed);
    }
}

impl Drop for Hostile {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        // It ends within a round.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Liar {
    cluster: Cluster,
    client: ClientId,
    order_keys: Vec<MacKey>,
    /// What it signs with, where clients do.
    signing: Option<SigningKey>,
    misbehavior: Misbehavior,
    links: Vec<Option<Link<TcpStream>>>,
    session: u64,
    rounds: u64,
    /// The last of its requests that a server has answered, and the highest term that one named.
    answered: u64,
    term: Term,
    /// The last count that a flood sent, and the value of `answered` at its last check.
    sent: u64,
    heard: u64,
    send_again: Option<Instant>,
    /// Requests that are sent again and again, by their counts.
    made: BTreeMap<u64, OrderMessage>,
    scratch: Vec<u8>,
}

impl Liar {
    fn new(
        cluster: &Cluster,
        client: ClientId,
        keys: &ClientKeys,
        misbehavior: Misbehavior,
    ) -> Liar {
        let signs = cluster.client_auth == ClientAuth::Signature;
        let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Liar {
            client,
            order_keys: keys.orders.iter().map(|key| key.mac_key()).collect(),
            signing: match misbehavior {
                // Deliberately the wrong key.
                Misbehavior::Forge => Some(SigningKey::new(&keys.orders[0])),
                _ => signs.then(|| SigningKey::new(&keys.signing)),
            },
            misbehavior,
            links: (0..cluster.n()).map(|_| None).collect(),
            session: clock.as_micros() as u64,
            rounds: 0,
            answered: 0,
            term: Term(0),
            sent: 0,
            heard: 0,
            send_again: None,
            made: BTreeMap::new(),
            scratch: vec![0; 64 << 10],
            cluster: cluster.clone(),
        }
    }

    fn round(&mut self) {
        self.rounds += 1;
        for server in ServerId::all(self.cluster.n()) {
            let link = self.links[server.index()].take().or_else(|| self.dial(server));
            self.links[server.index()] = link.and_then(|link| self.read_replies(link));
        }
        let orders = match self.misbehavior {
            Misbehavior::Flood => self.flood(),
            Misbehavior::Greedy => self.fill_window(),
            Misbehavior::OneHost => self.one_host(),
            Misbehavior::Noise | Misbehavior::Forge => self.replay(),
            Misbehavior::Slander => self.next(),
        };
        let noise =
            self.misbehavior == Misbehavior::Noise && self.rounds.is_multiple_of(NOISE_EVERY);
        let mut messages: Vec<_> = orders.into_iter().map(ToServer::Order).collect();
        if self.misbehavior == Misbehavior::Slander {
            let (session, count, ago) = (self.session, self.answered, WAITED);
            messages.push(ToServer::Sent { session, count, ago });
        }
        let mut sent = 0;
        let only = (self.misbehavior == Misbehavior::Greedy)
            .then(|| self.term.sequencer(self.cluster.n()));
        for (server, link) in ServerId::all(self.cluster.n()).zip(&mut self.links) {
            let Some(link) = link else { continue };
            if only.is_some_and(|only| only != server) {
                continue;
            }
            // Skip servers whose link is full.
            let send = |message: &&ToServer| {
                link.has_room() && link.send(|out| messages::encode_into(message, out))
            };
            sent = messages.iter().take_while(send).count();
            let _ = noise && link.send(|out| out.extend_from_slice(&[0xa5; 1000]));
            let _ = link.flush();
        }
        if only.is_some() {
            self.sent -= (messages.len() - sent) as u64;
        }
        if noise {
            let addresses = self.cluster.servers.iter().map(|server| server.payload);
            addresses.for_each(send_noise);
        }
    }

    /// The request with this count, from the cache if possible.
    fn order(&mut self, count: u64) -> OrderMessage {
        if let Some(made) = self.made.get(&count) {
            return made.clone();
        }
        let id = OrderId { client: self.client, session: self.session, count };
        let order = match &self.signing {
            Some(key) => OrderMessage::new(&self.cluster.id(), id, Vec::new(), &[]).signed(key),
            None => OrderMessage::new(&self.cluster.id(), id, Vec::new(), &self.order_keys),
        };
        self.made.insert(count, order.clone());
        if self.made.len() as u64 > MADE {
            self.made.pop_first();
        }
        order
    }

    fn replay(&mut self) -> Vec<OrderMessage> {
        (1..=ORDERS_PER_ROUND).map(|count| self.order(count)).collect()
    }

    fn flood(&mut self) -> Vec<OrderMessage> {
        if self.sent < self.answered || self.sent >= self.answered + AHEAD {
            self.sent = self.answered;
        }
        let first = self.sent + 1;
        self.sent += ORDERS_PER_ROUND;
        (first..=self.sent).map(|count| self.order(count)).collect()
    }

    fn fill_window(&mut self) -> Vec<OrderMessage> {
        let now = Instant::now();
        if self.heard != self.answered {
            (self.heard, self.send_again) = (self.answered, Some(now + SEND_AGAIN));
        } else if self.send_again.is_none_or(|at| now >= at) {
            (self.sent, self.send_again) = (self.answered, Some(now + SEND_AGAIN));
        }
        let first = self.sent + 1;
        self.sent = self.answered + DIRECT_ORDERS as u64;
        (first..=self.sent).map(|count| self.order(count)).collect()
    }

    /// Sends the next request once the last one is answered, and resends it after a time-out.
    fn next(&mut self) -> Vec<OrderMessage> {
        let now = Instant::now();
        let answered = self.sent <= self.answered;
        if !answered && self.send_again.is_some_and(|at| now < at) {
            return Vec::new();
        }
        self.send_again = Some(now + SEND_AGAIN);
        self.sent = self.answered + 1;
        vec![self.order(self.sent)]
    }

    fn one_host(&mut self) -> Vec<OrderMessage> {
        let n = self.cluster.n();
        let last = Term(self.term.0 + n as u64 - 1).sequencer(n);
        let mut next = self.next();
        for (server, mac) in next.iter_mut().flat_map(|o| ServerId::all(n).zip(&mut o.macs)) {
            mac[0] ^= u8::from(server != last);
        }
        next
    }

    fn dial(&self, server: ServerId) -> Option<Link<TcpStream>> {
        let at = self.cluster.servers[server.index()].payload;
        let socket = TcpStream::connect_timeout(&at, CONNECT).ok()?;
        socket.set_read_timeout(Some(CONNECT)).ok()?;
        let mut nonce = [0; NONCE_BYTES];
        getrandom::fill(&mut nonce).ok()?;
        let max_frame = max_frame_bytes(self.cluster.limits.max_payload_bytes);
        let me = Endpoint { me: Party::Client(self.client), cluster: self.cluster.id(), max_frame };
        let (guest, began) = (Party::Guest(server), Instant::now());
        let opening = Opening::dial(socket, me, guest, (nonce, boot_time()));
        let key = &self.order_keys[server.index()];
        let link = opening.complete(key, || began.elapsed() < CONNECT).ok()?;
        link.socket().set_nonblocking(true).ok().map(|()| link)
    }

    /// Reads pending replies. Returns the link if it is still open.
    fn read_replies(&mut self, mut link: Link<TcpStream>) -> Option<Link<TcpStream>> {
        let (session, answered, term) = (self.session, &mut self.answered, &mut self.term);
        let read = link.read(&mut self.scratch, &|_| None, |event| {
            if let Event::Frame(bytes) = event
                && let Ok(ToClient::Reply(reply)) = messages::decode(bytes)
                && reply.session == session
            {
                *answered = reply.count.max(*answered);
                *term = reply.term.max(*term);
            }
        });
        (read.is_ok() && link.flush().is_ok()).then_some(link)
    }
}

/// Sends random bytes to `address`.
fn send_noise(address: SocketAddr) {
    let mut noise = [0; 1000];
    if let (Ok(mut stream), Ok(())) =
        (TcpStream::connect_timeout(&address, CONNECT), getrandom::fill(&mut noise))
    {
        // It may be closed at once.
        let _ = stream.write_all(&noise);
    }
}
