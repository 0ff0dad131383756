//! Decodes record bytes into the descriptions that the checkers read.

use protocol::beat::Beat;
use protocol::bodies::echoed;
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{Batch, Seq, ServerId};
use shared_registers::order;
use shared_registers::record::{Body, Checkpoint, ECHO, ECHO_BYTES, Record, is_marked};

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
    let said = match Body::decode(carried(&record), n) {
        Ok(Body::Propose(propose)) => {
            let orders = propose.orders.iter();
            let named = orders.map(|o| (o.id, order::digest(cluster, o.id, o.payload)));
            BodySummary::Propose(named.collect())
        }
        Ok(Body::Accept(_)) => BodySummary::Accept,
        Ok(Body::Change(change)) => BodySummary::Change(change.term),
        Err(_) if record.body.len() == ECHO_BYTES && record.body[0] == ECHO => BodySummary::Accept,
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
    match Body::decode(carried(&record), n) {
        Ok(Body::Propose(propose)) => {
            let digests = propose.orders.iter();
            let digests = digests.flat_map(|o| order::digest(cluster, o.id, o.payload).0);
            let (term, batch, opens) = (propose.term, propose.batch, !propose.evidence.is_empty());
            let content = Digest::of(&[&digests.collect::<Vec<u8>>()]);
            match record.body[0] {
                ECHO => Statement::Echo { term, batch, content },
                _ => Statement::Propose { term, batch, opens, content },
            }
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

/// A record's body, or that of the proposal which it echoes.
pub(crate) fn carried<'a>(record: &Record<'a>) -> &'a [u8] {
    echoed(record).map_or(record.body, |original| original.body)
}

/// The batch that a marked record holds.
pub(crate) fn marked_batch(bytes: &[u8], n: usize) -> Option<Batch> {
    let record = Record::decode(bytes, n).ok().filter(|record| is_marked(record.body))?;
    match Body::decode(carried(&record), n) {
        Ok(Body::Propose(propose)) => Some(propose.batch),
        _ => None,
    }
}
