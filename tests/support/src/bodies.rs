//! Builds encoded record bodies for tests to write in place of a guest: the paper's PROPOSE, ACCEPT
//! and CHANGE. The fourth kind, ECHO, is a vote that a host fills, and is not built here.

use protocol::bodies::{EncodeBody, encode_paths};
use protocol::messages::OrderMessage;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ServerId, Term};
use shared_registers::record::{Accept, Body, Change, Checkpoint, Propose, Reason, Vote};

/// The bytes of a body.
pub fn encoded(body: &Body<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    body.encode(&mut out);
    out
}

/// A PROPOSE of the guest of `host`, in term 0.
pub fn propose(host: usize, batch: u64, orders: &[OrderMessage]) -> Vec<u8> {
    let paths = orders.iter().map(OrderMessage::path);
    let orders = orders.iter().map(|order| order.view(ServerId(host as u16))).collect();
    let propose = Propose { term: Term(0), batch: Batch(batch), evidence: vec![], orders };
    let mut frame = encoded(&Body::Propose(propose));
    encode_paths(paths, &mut frame);
    frame
}

/// A vote in term 0 for a chain that does not exist.
pub fn accept(upto: u64) -> Vec<u8> {
    let vote = Some(Vote { upto: Batch(upto), chain: Digest::default() });
    encoded(&Body::Accept(Accept { term: Term(0), vote, checkpoint: None }))
}

/// A claim of the snapshot of this digest, for what lies before `cut`.
pub fn claim(batch: u64, digest: u8, cut: &[u64]) -> Vec<u8> {
    let (batch, digest, cut) = (Batch(batch), Digest([digest; 32]), cut.to_vec());
    let checkpoint = Some(Checkpoint { term: Term(0), batch, digest, cut });
    encoded(&Body::Accept(Accept { term: Term(0), vote: None, checkpoint }))
}

/// A CHANGE of a term.
pub fn change(term: u64) -> Vec<u8> {
    encoded(&Body::Change(Change { term: Term(term), reason: Reason::Batch }))
}
