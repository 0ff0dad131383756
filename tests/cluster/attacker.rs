//! Test helpers that act as attackers: a compromised guest, which has only its register files and
//! doorbell, and a client that builds raw messages for the payload network.

use std::thread;
use std::time::{Duration, Instant};

use protocol::guest::registers::Next;
use protocol::messages::OrderMessage;
use protocol::signing::SigningKey;
use shared_registers::cluster::{ClientKeys, load_keys};
use shared_registers::crypto::{Digest, MAC_BYTES, MacKey, Secret};
use shared_registers::ids::{Batch, ClientId, OrderId, Seq, ServerId, Term};
use shared_registers::layout::DropReason;
use shared_registers::link::Party;
use shared_registers::order::{OrderView, Proof};
use shared_registers::record::{Accept, Body, Propose};
use testing::bodies::encoded;
use testing::processes::fake_guest::FakeGuest;
use testing::processes::peer::Peer;
use testing::processes::{Cluster, PATIENCE, until};

/// A request as stored in a record, with the MAC for the proposer's host.
#[derive(Clone)]
pub(crate) struct StoredRequest {
    pub(crate) id: OrderId,
    pub(crate) digest: Digest,
    pub(crate) mac: [u8; MAC_BYTES],
    pub(crate) payload: Vec<u8>,
}

impl StoredRequest {
    /// The part of a client's request that the compromised guest of `server` holds.
    pub(crate) fn of(order: &OrderMessage, server: u16) -> StoredRequest {
        let mac = order.macs[usize::from(server)].into_array();
        StoredRequest { id: order.id, digest: order.digest, mac, payload: order.payload.clone() }
    }
}

impl StoredRequest {
    fn of_view(order: &OrderView<'_>) -> StoredRequest {
        let Proof::Mac(mac) = order.proof else { panic!("nobody signs here") };
        let (id, digest, payload) = (order.id, order.digest, order.payload.to_vec());
        StoredRequest { id, digest, mac: *mac, payload }
    }

    fn view(&self) -> OrderView<'_> {
        let StoredRequest { id, digest, mac, payload } = self;
        OrderView { id: *id, digest: *digest, proof: Proof::Mac(mac), payload }
    }
}

/// A compromised guest.
pub(crate) struct Attacker {
    seat: FakeGuest,
    me: ServerId,
    /// Records of the own stream.
    own: u64,
    /// The last batch that it proposed.
    batch: u64,
    /// By server, the last batch that it has voted for.
    votes: Vec<u64>,
    /// The requests that it proposed.
    pub(crate) proposed: Vec<StoredRequest>,
}

/// What became of a frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FrameOutcome {
    Admitted,
    Dropped(Option<DropReason>),
}

impl Attacker {
    /// Takes the place of a guest that was killed.
    pub(crate) fn attach(cluster: &Cluster, id: u16) -> Attacker {
        let (seat, me, n) = (FakeGuest::take(&cluster.folder, id), ServerId(id), cluster.n());
        let mut this =
            Attacker { seat, me, own: 0, batch: 0, votes: vec![0; n], proposed: Vec::new() };
        this.seat.ring();
        until("the host has taken the killed guest's frames", || this.seat.registers.drained());
        this.read();
        this
    }

    /// Whose guest it is.
    pub(crate) fn server(&self) -> u16 {
        self.me.0
    }

    /// Reads all streams to their ends.
    pub(crate) fn read(&mut self) {
        let n = self.seat.registers.geometry().n;
        for writer in ServerId::all(n) {
            loop {
                let record = match self.seat.registers.next(writer) {
                    Next::Record(record) => record,
                    // The attacker does not need reclaimed records.
                    Next::Reclaimed => {
                        self.seat.registers.rewind(writer);
                        continue;
                    }
                    Next::Nothing | Next::Damaged => break,
                };
                if writer == self.me {
                    self.own = record.stamp.seq.0;
                }
                match Body::decode(record.body, n) {
                    Ok(Body::Propose(propose)) if writer == self.me => {
                        self.batch = self.batch.max(propose.batch.0);
                        self.proposed.extend(propose.orders.iter().map(StoredRequest::of_view));
                    }
                    Ok(Body::Accept(Accept { vote: Some(vote), .. })) => {
                        self.votes[writer.index()] = vote.upto.0;
                    }
                    _ => {}
                }
                self.seat.registers.advance(writer);
            }
        }
    }

    /// Writes a frame for the next record number plus `ahead`, and returns the host's decision.
    pub(crate) fn write(&mut self, ahead: u64, bytes: &[u8]) -> FrameOutcome {
        self.read();
        let before = self.own;
        self.seat.registers.write(Seq(before + 1 + ahead), bytes).unwrap();
        self.seat.ring();
        let start = Instant::now();
        loop {
            if let Some(notice) = self.seat.registers.drop_notice() {
                return FrameOutcome::Dropped(notice.reason);
            }
            self.read();
            if self.own > before {
                return FrameOutcome::Admitted;
            }
            assert!(start.elapsed() < PATIENCE, "the host says nothing of a frame");
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Writes two frames without waiting for the result of the first.
    pub(crate) fn write_two(&mut self, first: &[u8], second: &[u8]) -> FrameOutcome {
        self.seat.registers.write(Seq(self.own + 1), first).unwrap();
        self.write(1, second)
    }

    /// Writes these frames repeatedly until the write file is full, and rings. Reads only the drop
    /// count from the host.
    pub(crate) fn flood(&mut self, frames: &[&[u8]]) {
        let _ = self.seat.registers.drop_notice();
        for frame in frames.iter().cycle() {
            if self.seat.registers.write(Seq(self.own + 1), frame).is_err() {
                break;
            }
            self.own += 1;
        }
        self.seat.ring();
    }

    pub(crate) fn write_body(&mut self, body: &Body<'_>) -> FrameOutcome {
        self.write(0, &encoded(body))
    }

    /// Proposes the next batch. If it is admitted, waits for the votes of all other servers. Too
    /// many batches without votes would end the term and be lost (V2).
    pub(crate) fn propose(&mut self, term: u64, orders: &[StoredRequest]) -> FrameOutcome {
        let bytes = self.proposal(term, self.batch + 1, orders);
        let fate = self.write(0, &bytes);
        if fate == FrameOutcome::Admitted {
            until("all others have voted for the batch", || {
                self.read();
                let mut others = (0..).zip(&self.votes).filter(|(id, _)| *id != self.me.0);
                others.all(|(_, upto)| *upto >= self.batch)
            });
        }
        fate
    }

    pub(crate) fn proposal(&self, term: u64, batch: u64, orders: &[StoredRequest]) -> Vec<u8> {
        let views = orders.iter().map(StoredRequest::view).collect();
        let (term, batch, orders) = (Term(term), Batch(batch), views);
        encoded(&Body::Propose(Propose { term, batch, evidence: Vec::new(), orders }))
    }

    pub(crate) fn batch(&self) -> u64 {
        self.batch
    }

    /// The host's counters.
    pub(crate) fn counters(&self) -> Vec<u64> {
        self.seat.registers.counters()
    }
}

/// A client that makes its messages by hand.
pub(crate) struct RawClient {
    id: ClientId,
    keys: ClientKeys,
}

impl RawClient {
    pub(crate) fn new(cluster: &Cluster, id: u32) -> RawClient {
        let id = ClientId(id);
        let keys = load_keys(&cluster.folder.paths().client_keys(id)).unwrap();
        RawClient { id, keys }
    }

    /// Its request `count` of session 1.
    pub(crate) fn order(&self, cluster: &Cluster, count: u64, payload: &str) -> OrderMessage {
        self.order_with_id(cluster, OrderId { client: self.id, session: 1, count }, payload)
    }

    /// Its first request of a session.
    pub(crate) fn first_order(&self, cluster: &Cluster, session: u64) -> OrderMessage {
        self.order_with_id(cluster, OrderId { client: self.id, session, count: 1 }, "first")
    }

    fn order_with_id(&self, cluster: &Cluster, id: OrderId, payload: &str) -> OrderMessage {
        let keys: Vec<MacKey> = self.keys.orders.iter().map(|key| key.mac_key()).collect();
        OrderMessage::new(&cluster.description.id(), id, payload.as_bytes().to_vec(), &keys)
    }

    /// Its first request of a session, with a MAC that is valid for only one host.
    pub(crate) fn order_for(&self, cluster: &Cluster, session: u64, host: u16) -> OrderMessage {
        let wrong = Secret::new([0xee; 32]);
        let key = |(i, key): (usize, &Secret)| {
            if i == usize::from(host) { key.mac_key() } else { wrong.mac_key() }
        };
        let keys: Vec<MacKey> = self.keys.orders.iter().enumerate().map(key).collect();
        let id = OrderId { client: self.id, session, count: 1 };
        OrderMessage::new(&cluster.description.id(), id, b"for one host".to_vec(), &keys)
    }

    /// The same request, signed.
    pub(crate) fn signed(&self, order: &OrderMessage) -> OrderMessage {
        order.clone().signed(&SigningKey::new(&self.keys.signing))
    }

    /// Its first requests of session 1, which share a signature.
    pub(crate) fn signed_together(&self, cluster: &Cluster, size: u64) -> Vec<OrderMessage> {
        let mut all = Vec::from_iter((1..=size).map(|count| self.order(cluster, count, "shared")));
        SigningKey::new(&self.keys.signing).sign_together(&mut Vec::from_iter(&mut all));
        all
    }

    /// Connects to one server's guest.
    pub(crate) fn dial(&self, cluster: &Cluster, server: u16) -> Peer {
        let key = &self.keys.orders[usize::from(server)];
        let peer = Peer::dial(&cluster.description, Party::Client(self.id), server, key);
        assert!(peer.is_established(), "the guest accepts a client");
        peer
    }
}
