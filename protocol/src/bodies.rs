//! Encodes the bodies of records. A [`Body`] goes in, and the bytes that [`Body::decode`] reads
//! come out. Hosts only decode bodies, so this half is not in the trusted base.

use shared_registers::codec::Put;
use shared_registers::crypto::{DIGEST_BYTES, Digest};
use shared_registers::ids::ServerId;
use shared_registers::order::{ORDER_HEADER_BYTES, OrderView, Proof, SIGNED};
use shared_registers::record::{
    ACCEPT, Body, CHANGE, ECHO, ECHO_BYTES, HAS_CHECKPOINT, HAS_VOTE, PROPOSE, Reason, Record,
};

use crate::messages::PathNode;

/// Y3: the frame with which a guest echoes what its host offers of `peer`.
pub fn encode_echo(peer: ServerId, offer: u64) -> Vec<u8> {
    [&[ECHO, peer.0 as u8][..], &offer.to_le_bytes()].concat()
}

/// Y3: the proposal that a record carries, if it is an ECHO and is not empty.
pub fn echoed<'a>(record: &Record<'a>) -> Option<Record<'a>> {
    let (head, proposal) = record.body.split_first_chunk::<ECHO_BYTES>()?;
    (head[0] == ECHO).then(|| Record::decode(proposal, record.stamp.seen.len()).ok())?
}

/// Adds the encoder to [`Body`] and to its requests.
pub trait EncodeBody {
    /// Appends the body to `out`.
    fn encode(&self, out: &mut Vec<u8>);
}

impl EncodeBody for OrderView<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        let (signed, proof) = match self.proof {
            Proof::Mac(mac) => (0, &mac[..]),
            Proof::Signature(signature) => (SIGNED, &signature[..]),
        };
        out.put_u32(self.id.client.0);
        out.put_u32(self.payload.len() as u32 | signed);
        out.put_u64(self.id.session);
        out.put_u64(self.id.count);
        out.extend_from_slice(&self.digest.0);
        out.extend_from_slice(proof);
        out.extend_from_slice(self.payload);
    }
}

/// The bytes that one node of a request's path takes in a frame.
pub const PATH_STEP_BYTES: usize = 2 + DIGEST_BYTES;

/// Appends the paths of a PROPOSE's requests to its frame. Only the proposer's host reads them.
pub fn encode_paths<'a>(paths: impl Iterator<Item = &'a [PathNode]>, out: &mut Vec<u8>) {
    for (index, path) in (0..).zip(paths) {
        for sibling in path {
            out.put_u16(index);
            out.extend_from_slice(&sibling[..]);
        }
    }
}

impl EncodeBody for Body<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Body::Propose(p) => {
                out.extend_from_slice(&[PROPOSE, 0]);
                out.put_u16(p.evidence.len() as u16);
                out.put_u32(p.orders.len() as u32);
                out.put_u64(p.term.0);
                out.put_u64(p.batch.0);
                for cited in &p.evidence {
                    out.put_u16(cited.writer.0);
                    out.put_u64(cited.seq.0);
                }
                out.reserve(p.orders.iter().map(|o| ORDER_HEADER_BYTES + o.payload.len()).sum());
                for order in &p.orders {
                    order.encode(out);
                }
            }
            Body::Accept(a) => {
                let vote = if a.vote.is_some() { HAS_VOTE } else { 0 };
                let checkpoint = if a.checkpoint.is_some() { HAS_CHECKPOINT } else { 0 };
                out.extend_from_slice(&[ACCEPT, vote | checkpoint]);
                out.put_u64(a.term.0);
                if let Some(vote) = &a.vote {
                    out.put_u64(vote.upto.0);
                    out.extend_from_slice(&vote.chain.0);
                }
                if let Some(c) = &a.checkpoint {
                    out.put_u64(c.term.0);
                    out.put_u64(c.batch.0);
                    out.extend_from_slice(&c.digest.0);
                    out.put_u16(c.cut.len() as u16);
                    for count in &c.cut {
                        out.put_u64(*count);
                    }
                }
            }
            Body::Change(c) => {
                let (code, digest) = match c.reason {
                    Reason::Order(digest) => (1, digest),
                    Reason::Batch => (2, Digest::default()),
                    Reason::Dead => (3, Digest::default()),
                    Reason::HostDown => (4, Digest::default()),
                    Reason::Follow => (5, Digest::default()),
                    Reason::Slow => (6, Digest::default()),
                };
                out.extend_from_slice(&[CHANGE, code]);
                out.put_u64(c.term.0);
                out.extend_from_slice(&digest.0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use shared_registers::ids::{Batch, ClientId, Micros, OrderId, Position, Seq, ServerId, Term};
    use shared_registers::record::{
        Accept, Change, Checkpoint, Propose, Record, Stamp, Vote, claims, proposes,
    };

    use super::*;

    fn sample_bodies() -> Vec<Vec<u8>> {
        let id = OrderId { client: ClientId(3), session: 9, count: 1 };
        let mac = [7; 32];
        let digest = Digest([6; 32]);
        let order = OrderView { id, digest, proof: Proof::Mac(&mac), payload: b"hello" };
        let signed = OrderView { proof: Proof::Signature(&[8; 64]), ..order };
        let cited = Position { writer: ServerId(1), seq: Seq(4) };
        let vote = Some(Vote { upto: Batch(5), chain: Digest([1; 32]) });
        let checkpoint = Some(Checkpoint {
            term: Term(1),
            batch: Batch(3),
            digest: Digest([2; 32]),
            cut: vec![1, 2, 3],
        });
        let bodies = [
            Body::Propose(Propose {
                term: Term(2),
                batch: Batch(6),
                evidence: vec![cited],
                orders: vec![order, signed, order],
            }),
            Body::Propose(Propose {
                term: Term(2),
                batch: Batch(0),
                evidence: vec![cited],
                orders: vec![],
            }),
            Body::Accept(Accept { term: Term(2), vote, checkpoint: None }),
            Body::Accept(Accept { term: Term(2), vote: None, checkpoint }),
            Body::Change(Change { term: Term(2), reason: Reason::Order(Digest([3; 32])) }),
            Body::Change(Change { term: Term(2), reason: Reason::Follow }),
            Body::Change(Change { term: Term(2), reason: Reason::Slow }),
        ];
        bodies.iter().map(encoded).collect()
    }

    fn encoded(body: &Body<'_>) -> Vec<u8> {
        let mut out = Vec::new();
        body.encode(&mut out);
        out
    }

    #[test]
    fn bodies_come_back_as_they_went() {
        for bytes in sample_bodies() {
            let body = Body::decode(&bytes, 3).unwrap();
            assert_eq!(encoded(&body), bytes);
            // And what is known of them without decoding them is right.
            let claim = matches!(&body, Body::Accept(accept) if accept.checkpoint.is_some());
            assert_eq!(claims([bytes[0], bytes[1]]), claim);
            assert_eq!(proposes(&bytes, Term(2)), matches!(body, Body::Propose(_)));
            assert!(!proposes(&bytes, Term(6)));
            let term = if let Body::Change(change) = body { Some(change.term) } else { None };
            let (writer, seen) = (ServerId(0), Box::from([0; 3]));
            let stamp =
                Stamp { writer, seq: Seq(1), time: Micros(0), elapsed: 0, incarnation: 0, seen };
            assert_eq!(Record { stamp, body: &bytes }.change(), term);
        }
    }

    #[test]
    fn a_body_cut_short_or_with_a_tail_is_malformed() {
        for bytes in sample_bodies() {
            for cut in 0..bytes.len() {
                assert!(Body::decode(&bytes[..cut], 3).is_err());
            }
            let mut longer = bytes.clone();
            longer.push(0);
            assert!(Body::decode(&longer, 3).is_err());
        }
    }

    #[test]
    fn an_empty_batch_with_a_number_and_a_batch_without_are_malformed() {
        let empty = Propose { term: Term(0), batch: Batch(1), evidence: vec![], orders: vec![] };
        assert!(Body::decode(&encoded(&Body::Propose(empty)), 3).is_err());
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_decoders_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            if let Ok(body) = Body::decode(&bytes, 3) {
                prop_assert_eq!(encoded(&body), bytes.clone());
            }
            let _ = Record::decode(&bytes, 3);
        }
    }
}
