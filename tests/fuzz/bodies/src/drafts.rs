//! Turns fuzzer input into nearly valid requests and record bodies, so that the fuzzer reaches the
//! code behind the first check.

use arbitrary::Arbitrary;
use protocol::bodies::EncodeBody;
use protocol::messages::OrderMessage;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ClientId, OrderId, Position, Seq, ServerId, Term};
use shared_registers::order::{self, OrderView};
use shared_registers::record::{Accept, Body, Change, Checkpoint, Propose, Reason, Vote};
use testing::hosts::id;
use testing::keys::{CLUSTER, host_key, order_key, signing_key};

/// The number of servers.
pub(crate) const N: usize = 3;
/// The maximum number of faulty servers.
pub(crate) const F: usize = 1;
/// The number of clients.
pub(crate) const CLIENTS: u32 = 3;
/// The maximum payload size.
pub(crate) const MAX_PAYLOAD: usize = 64;
/// Maximum number of requests in a drafted PROPOSE.
const MAX_ORDERS: usize = 6;

/// A request whose MACs or signature may be invalid.
#[derive(Arbitrary, Clone, Copy, Debug)]
pub(crate) struct OrderDraft {
    client: u8,
    session: u8,
    count: u8,
    payload: u8,
    /// One bit per host for which the MAC is wrong; [`SIGNED`] and [`FORGED`].
    bad_macs: u8,
}

/// The request is signed.
const SIGNED: u8 = 0x80;
/// The signature is from another client.
const FORGED: u8 = 0x40;

impl OrderDraft {
    /// The sender. Sometimes this client does not exist.
    pub(crate) fn client(&self) -> ClientId {
        ClientId(u32::from(self.client) % (CLIENTS + 1))
    }

    /// The request id: usually one of the first of its session, rarely the largest possible.
    pub(crate) fn id(&self) -> OrderId {
        let session = match self.session {
            0..128 => 1,
            255 => u64::MAX,
            session => u64::from(session % 4),
        };
        let count = match self.count {
            0..128 => 1 + u64::from(self.count % 2),
            255 => u64::MAX,
            254 => 600,
            count => u64::from(count % 8),
        };
        OrderId { client: self.client(), session, count }
    }

    /// The payload. Sometimes it is too large.
    pub(crate) fn payload(&self) -> Vec<u8> {
        vec![self.payload; usize::from(self.payload) % (MAX_PAYLOAD + 2)]
    }

    /// Whether its MAC for this host, or its signature, is right.
    pub(crate) fn is_right_for(&self, host: usize) -> bool {
        match self.bad_macs & SIGNED {
            0 => self.bad_macs >> host & 1 == 0,
            _ => self.bad_macs & FORGED == 0,
        }
    }

    /// The message that its client would send.
    pub(crate) fn message(&self) -> OrderMessage {
        let key = |host| {
            let client = self.client().0 + if self.is_right_for(host) { 0 } else { 100 };
            order_key(ClientId(client), id(host))
        };
        let keys: Vec<_> = (0..N).map(key).collect();
        let message = OrderMessage::new(&CLUSTER, self.id(), self.payload(), &keys);
        if self.bad_macs & SIGNED == 0 {
            return message;
        }
        let signer = ClientId(self.client().0 + u32::from(self.bad_macs & FORGED));
        message.signed(&signing_key(signer))
    }
}

/// Whether a host would find the digest and the MAC of a request right.
pub(crate) fn verifies(host: usize, order: &OrderView<'_>) -> bool {
    let digest = order::digest(&CLUSTER, order.id, order.payload);
    let known = order.id.client.0 < CLIENTS && order.payload.len() <= MAX_PAYLOAD;
    known
        && order.digest == digest
        && host_key(order.id.client, id(host)).verify(&digest, order.proof)
}

/// The cluster state from which a draft takes valid values.
#[derive(Default)]
pub(crate) struct Facts {
    /// Chain values that occur in this cluster.
    pub(crate) chains: Vec<Digest>,
    /// Positions of CHANGEs, with their terms.
    pub(crate) changes: Vec<(Term, Position)>,
    /// The term that the cluster is in.
    pub(crate) term: Term,
    /// Its last batch.
    pub(crate) batch: Batch,
}

/// What an opening cites.
#[derive(Arbitrary, Clone, Debug)]
pub(crate) enum Evidence {
    None,
    /// CHANGEs of the term before, as far as there are any.
    Right,
    Any([(u8, u8); 2]),
}

/// A record body. Terms and batches are offsets from the cluster's current values.
#[derive(Arbitrary, Clone, Debug)]
pub(crate) enum BodyDraft<'a> {
    /// Arbitrary bytes.
    Raw(&'a [u8]),
    /// A batch.
    Propose { term: i8, batch: i8, orders: Vec<OrderDraft>, evidence: Evidence },
    /// A vote, a claim, or both.
    Accept { term: i8, upto: i8, chain: Option<u8>, claim: bool },
    /// A CHANGE.
    Change { term: i8, reason: u8 },
    /// A well-formed body with one byte changed.
    Flipped { term: i8, order: OrderDraft, at: u8, to: u8 },
}

fn offset(base: u64, by: i8) -> u64 {
    match by {
        i8::MAX => u64::MAX,
        i8::MIN => 0,
        by => base.saturating_add_signed(i64::from(by % 4)),
    }
}

impl BodyDraft<'_> {
    /// The body's bytes, as the guest of `host` writes it.
    pub(crate) fn encode(&self, host: usize, facts: &Facts) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            BodyDraft::Raw(bytes) => out.extend_from_slice(&bytes[..bytes.len().min(400)]),
            BodyDraft::Propose { term, batch, orders, evidence } => {
                let (term, batch) = (offset(facts.term.0, *term), offset(facts.batch.0, *batch));
                let orders = &orders[..orders.len().min(MAX_ORDERS)];
                let evidence = evidence.positions(Term(term), facts);
                propose(host, (Term(term), Batch(batch)), evidence, orders, &mut out);
            }
            BodyDraft::Accept { term, upto, chain, claim } => {
                let term = Term(offset(facts.term.0, *term));
                let batch = Batch(offset(facts.batch.0, *upto));
                let vote = chain.map(|chain| {
                    let chain = pick(&facts.chains, chain).copied().unwrap_or_default();
                    Vote { upto: batch, chain }
                });
                let digest = Digest::default();
                let checkpoint =
                    claim.then(|| Checkpoint { term, batch, digest, cut: vec![u64::MAX; N] });
                Body::Accept(Accept { term, vote, checkpoint }).encode(&mut out);
            }
            BodyDraft::Change { term, reason } => {
                let reason = match reason % 6 {
                    0 => Reason::Batch,
                    1 => Reason::Dead,
                    2 => Reason::HostDown,
                    3 => Reason::Follow,
                    4 => Reason::Slow,
                    _ => Reason::Order(Digest([*reason; 32])),
                };
                let term = Term(offset(facts.term.0, *term));
                Body::Change(Change { term, reason }).encode(&mut out);
            }
            BodyDraft::Flipped { term, order, at, to } => {
                let term = Term(offset(facts.term.0, *term));
                propose(host, (term, facts.batch.next()), Vec::new(), &[*order], &mut out);
                let at = usize::from(*at) % out.len();
                out[at] = *to;
            }
        }
        out
    }
}

impl Evidence {
    fn positions(&self, term: Term, facts: &Facts) -> Vec<Position> {
        match self {
            Evidence::None => Vec::new(),
            Evidence::Right => {
                let before = |(of, _): &&(Term, Position)| of.next() == term;
                facts.changes.iter().filter(before).map(|(_, at)| *at).take(F + 1).collect()
            }
            Evidence::Any(any) => {
                let position = |(writer, seq): &(u8, u8)| {
                    let writer = ServerId(u16::from(*writer) % (N as u16 + 1));
                    Position { writer, seq: Seq(u64::from(*seq % 8)) }
                };
                any.iter().map(position).collect()
            }
        }
    }
}

/// A PROPOSE of these requests, each with its MAC for `host`.
fn propose(
    host: usize,
    (term, batch): (Term, Batch),
    evidence: Vec<Position>,
    orders: &[OrderDraft],
    out: &mut Vec<u8>,
) {
    let messages: Vec<_> = orders.iter().map(OrderDraft::message).collect();
    let orders = messages.iter().map(|message| message.view(ServerId(host as u16))).collect();
    Body::Propose(Propose { term, batch, evidence, orders }).encode(out);
}

/// One of `from`, if there are any.
pub(crate) fn pick<T>(from: &[T], which: u8) -> Option<&T> {
    from.get(usize::from(which).checked_rem(from.len())?)
}
