//! Decodes record bytes into the descriptions that the checkers read.

use protocol::beat::Beat;
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{Seq, ServerId};
use shared_registers::order;
use shared_registers::record::{Body, Checkpoint, Record};

use crate::history::{BodySummary, RecordSeen, Statement};

/// Describes the record at position `seq` in a copy of `writer`'s stream.
///
/// # Panics
///
/// If the bytes are not a record. Hosts store only records.
pub(crate) fn describe(
    writer: ServerId,
    seq: Seq,
    bytes: &[u8],
    n: usize,
    cluster: &ClusterId,
) -> RecordSeen {
    let record = Record::decode(bytes, n).expect("hosts keep records only");
    let said = match Body::decode(record.body, n) {
        Ok(Body::Propose(propose)) => {
            let orders = propose.orders.iter();
            let named = orders.map(|o| (o.id, order::digest(cluster, o.id, o.payload)));
            BodySummary::Propose(named.collect())
        }
        Ok(Body::Accept(_)) => BodySummary::Accept,
        Ok(Body::Change(change)) => BodySummary::Change(change.term),
        Err(_) => BodySummary::Malformed,
    };
    let (stamped, seen) = (record.stamp.writer, record.stamp.seen.into_vec());
    let seq = if record.stamp.seq == seq { seq } else { Seq(0) };
    RecordSeen { writer, seq, stamped, seen, digest: Digest::of(&[bytes]), said }
}

/// Returns a record's meaning for readers.
///
/// # Panics
///
/// If the bytes are not a record.
pub(crate) fn statement(bytes: &[u8], n: usize, cluster: &ClusterId) -> Statement {
    let record = Record::decode(bytes, n).expect("hosts keep records only");
    match Body::decode(record.body, n) {
        Ok(Body::Propose(propose)) => {
            let digests = propose.orders.iter();
            let digests = digests.flat_map(|o| order::digest(cluster, o.id, o.payload).0);
            let (term, batch, opens) = (propose.term, propose.batch, !propose.evidence.is_empty());
            let content = Digest::of(&[&digests.collect::<Vec<u8>>()]);
            Statement::Propose { term, batch, opens, content }
        }
        Ok(Body::Accept(accept)) => {
            match accept.vote.filter(|vote| Beat::in_vote(vote).is_none()) {
                Some(vote) => {
                    Statement::Vote { term: accept.term, upto: vote.upto, chain: vote.chain }
                }
                None => Statement::Nothing,
            }
        }
        Ok(Body::Change(change)) => Statement::Change(change.term),
        Err(_) => Statement::Nothing,
    }
}

/// The checkpoint that a record claims, if it does (section 6).
pub(crate) fn claim(bytes: &[u8], n: usize) -> Option<Checkpoint> {
    let record = Record::decode(bytes, n).ok()?;
    match Body::decode(record.body, n) {
        Ok(Body::Accept(accept)) => accept.checkpoint,
        _ => None,
    }
}
