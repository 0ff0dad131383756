//! The format of a *record*, one entry of a server's append-only log (its *stream*). The guest,
//! which may be compromised, writes the body. Its trusted host stamps a header on it, so that no
//! guest can lie about who wrote a record, or about what the writer had been shown (R2, R4).
//!
//! There are four kinds of body. The paper has three: PROPOSE carries a batch of requests, ACCEPT
//! votes for batches, and CHANGE leaves a *term* (the time under one sequencer). The fourth,
//! [`ECHO`], is a vote in place of an ACCEPT. It holds a copy of the whole PROPOSE record, so that
//! a follower can sync the batch while the sequencer still syncs the original (Y3, Y4).
//!
//! Decoding must survive any bytes, and must give every server the same result. Only guests encode
//! bodies, so that code is outside the trusted base, in `protocol::bodies`.
//!
//! All numbers are little-endian. A record consists of a header, the causal stamp and a body. It
//! has the same format in a ring and between hosts:
//!
//! ```text
//! len u32 | crc u32 | seq u64 | time u64 | incarnation u32 | writer u16 | n u16 | body_len u32 |
//! elapsed u32 | seen n x u64 | body
//! ```
//!
//! `len` counts the whole record, `crc` (CRC-32) covers all that follows it. The top bit of `n` is
//! set if the body is [marked](is_marked), so that a reader which does not know that body stops.
//!
//! `docs/internals/protocol` has the rules that labels such as R4 name, and a glossary.

use crate::codec::{Malformed, Put, Reader};
use crate::crypto::Digest;
use crate::ids::{Batch, Micros, Position, Seq, ServerId, Term};
use crate::limits::{MAX_ORDERS_PER_BATCH, MAX_SERVERS};
use crate::order::OrderView;

/// Bytes of a record before its `seen`.
pub const HEADER_BYTES: usize = 40;

/// `PROPOSE{term, batch, orders[], evidence?}`: one batch, or an empty opening.
#[derive(Clone)]
pub struct Propose<'a> {
    /// The term it is proposed in.
    pub term: Term,
    /// The batch's number; 0, and no requests, in an opening without a batch.
    pub batch: Batch,
    /// Positions of `f + 1` CHANGEs of the term before; empty in all but an opening (V2).
    pub evidence: Vec<Position>,
    /// The requests, in order.
    pub orders: Vec<OrderView<'a>>,
}

/// The vote of an ACCEPT: for all batches of the term up to `upto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// The last batch voted for.
    pub upto: Batch,
    /// The term's chain value there.
    pub chain: Digest,
}

/// A checkpoint claim (section 6).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Checkpoint {
    /// The term whose own votes commit the batch.
    pub term: Term,
    /// The batch whose history the snapshot holds.
    pub batch: Batch,
    /// The snapshot's digest.
    pub digest: Digest,
    /// Per stream, how many records the snapshot covers.
    pub cut: Vec<u64>,
}

impl Checkpoint {
    /// How many records the cut covers, over all streams. This rises from one checkpoint to the
    /// next.
    pub fn height(&self) -> u64 {
        self.cut.iter().fold(0, |sum, cut| sum.saturating_add(*cut))
    }
}

/// `ACCEPT{term, vote?, checkpoint?}`, at least one of the two.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accept {
    /// The term of the vote.
    pub term: Term,
    /// The vote.
    pub vote: Option<Vote>,
    /// The checkpoint.
    pub checkpoint: Option<Checkpoint>,
}

/// Why a replica suspects its sequencer (P3). Used only for diagnostics; no rule reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A request received directly from its client was not delivered in time. The digest is the one
    /// that the client claimed.
    Order(Digest),
    /// A live batch stayed uncommitted.
    Batch,
    /// The term is dead, because its sequencer made an invalid proposal.
    Dead,
    /// The sequencer's host is down (R8).
    HostDown,
    /// `f + 1` others are done with the term already (P4), or its idle sequencer is (L3).
    Follow,
    /// The sequencer keeps requests waiting (P7).
    Slow,
}

/// `CHANGE{term, reason}`: its writer is done with `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// The term that the writer leaves.
    pub term: Term,
    /// Why the writer leaves the term.
    pub reason: Reason,
}

/// What a guest writes: one of the paper's three kinds of record. The fourth kind, [`ECHO`], has no
/// variant, because its host supplies the contents, which are a whole PROPOSE record.
#[derive(Clone)]
pub enum Body<'a> {
    /// A batch, or an opening.
    Propose(Propose<'a>),
    /// A vote, a checkpoint, or both.
    Accept(Accept),
    /// The writer leaves a term.
    Change(Change),
}

/// The first byte of a PROPOSE.
pub const PROPOSE: u8 = 1;
/// The first byte of an ACCEPT.
pub const ACCEPT: u8 = 2;
/// The first byte of a CHANGE.
pub const CHANGE: u8 = 3;
/// The first byte of an ECHO, a vote that holds the proposal. The guest adds a peer's id in one
/// byte, and an [`offer`]. Its host appends that peer's record, if it still offers it, so a guest
/// cannot forge the contents (Y3).
pub const ECHO: u8 = 4;
/// The bytes of an ECHO before the record that its host appends.
pub const ECHO_BYTES: usize = 10;
/// The second byte of a PROPOSE that its host has marked (Y1).
pub const MARKED: u8 = 1;
/// Set in the second byte of an ACCEPT with a vote.
pub const HAS_VOTE: u8 = 1;
/// Set in the second byte of an ACCEPT with a checkpoint.
pub const HAS_CHECKPOINT: u8 = 2;
/// Bytes of a CHANGE's body: no other body has to be decoded to see whether it is one.
const CHANGE_BYTES: usize = 42;

/// Whether a well-formed body with these first two bytes is an ACCEPT with a checkpoint.
pub fn claims(first: [u8; 2]) -> bool {
    first[0] == ACCEPT && first[1] & HAS_CHECKPOINT != 0
}

/// Whether a body is *marked*: a vote that carries its whole batch. That is an ECHO, or a PROPOSE
/// that its host has marked (Y1). A later term counts such a vote whoever wrote it, so one synced
/// copy keeps the batch (Y6).
pub fn is_marked(body: &[u8]) -> bool {
    matches!(body, [PROPOSE, MARKED, ..] | [ECHO, ..])
}

/// How many low bits of a proposal's term an [`offer`] keeps.
const OFFER_TERM_BITS: u32 = 15;
/// How many low bits of a proposal's batch number an [`offer`] keeps.
const OFFER_BATCH_BITS: u32 = 24;
/// How many low bits of a proposal's position in its stream an [`offer`] keeps.
const OFFER_SEQ_BITS: u32 = 24;

/// Names a proposal in one word (Y3). From the top, the word has the low bits of the term, the
/// batch and the position, and then a set bit, so that it is never 0. Released guests compute the
/// same word, so the layout is fixed.
///
/// The word is only a hint. A lying sequencer chooses the term and the batch, so it can give the
/// expected word to a proposal that readers ignore. The dropped bits still cannot matter: an ECHO
/// carries the whole record, and readers judge that record by its full numbers. A follower relies
/// on its ECHO, as a vote or as the start of a timer, only once its reader has counted it (Y4).
pub fn offer(term: Term, batch: Batch, seq: Seq) -> u64 {
    let append = |word: u64, number: u64, bits: u32| word << bits | number & ((1 << bits) - 1);
    let word = append(0, term.0, OFFER_TERM_BITS);
    let word = append(word, batch.0, OFFER_BATCH_BITS);
    append(word, seq.0, OFFER_SEQ_BITS) << 1 | 1
}

/// The header's field `n`: the number of servers, with the top bit set if the body is marked.
fn servers_field(n: usize, body: &[u8]) -> u16 {
    n as u16 | u16::from(is_marked(body)) << 15
}

/// Whether a body, if it is well-formed, is a PROPOSE of `term`.
pub fn proposes(body: &[u8], term: Term) -> bool {
    body.first() == Some(&PROPOSE) && body.get(8..16) == Some(&term.0.to_le_bytes())
}

/// The requests of a well-formed body, which has none unless it is a PROPOSE. Unlike
/// [`Body::decode`], this allocates nothing.
pub(crate) fn requests(body: &[u8]) -> impl Iterator<Item = OrderView<'_>> {
    // They follow a head of 24 bytes, and 10 bytes for each cited position. No cluster has enough
    // servers to need the upper byte of that count.
    let encoded = match body {
        [PROPOSE, _, cited, ..] => body.get(24 + 10 * usize::from(*cited)..),
        _ => None,
    };
    let mut from = Reader::new(encoded.unwrap_or_default());
    std::iter::from_fn(move || OrderView::decode(&mut from).ok())
}

impl<'a> Body<'a> {
    /// Reads a body of a cluster of `n` servers: the shape that R1 calls well-formed. There is one
    /// encoding of each body, apart from the mark, and all bytes must be used. An [`ECHO`] is
    /// refused: callers recognise it by its first byte, and decode the record inside.
    pub fn decode(bytes: &'a [u8], n: usize) -> Result<Body<'a>, Malformed> {
        let (body, rest) = Body::decode_front(bytes, n)?;
        rest.is_empty().then_some(body).ok_or(Malformed)
    }

    /// Reads a body, and also returns the bytes behind it.
    pub fn decode_front(bytes: &'a [u8], n: usize) -> Result<(Body<'a>, &'a [u8]), Malformed> {
        let mut from = Reader::new(bytes);
        let body = match (from.u8()?, from.u8()?) {
            (PROPOSE, 0 | MARKED) => Body::Propose(decode_propose(&mut from, n)?),
            (ACCEPT, flags) => Body::Accept(decode_accept(&mut from, flags, n)?),
            (CHANGE, code) => Body::Change(decode_change(&mut from, code)?),
            _ => return Err(Malformed),
        };
        Ok((body, from.bytes(from.left())?))
    }
}

fn decode_propose<'a>(from: &mut Reader<'a>, n: usize) -> Result<Propose<'a>, Malformed> {
    let cited = usize::from(from.u16()?);
    let count = from.u32()? as usize;
    let term = Term(from.u64()?);
    let batch = Batch(from.u64()?);
    // A batch has both requests and a number, or neither. So an empty batch cannot claim a number.
    if cited > n || count > MAX_ORDERS_PER_BATCH || (count == 0) != (batch == Batch(0)) {
        return Err(Malformed);
    }
    let mut evidence = Vec::with_capacity(cited);
    for _ in 0..cited {
        let position = Position { writer: ServerId(from.u16()?), seq: Seq(from.u64()?) };
        if position.writer.index() >= n {
            return Err(Malformed);
        }
        evidence.push(position);
    }
    let mut orders = Vec::with_capacity(count);
    for _ in 0..count {
        orders.push(OrderView::decode(from)?);
    }
    Ok(Propose { term, batch, evidence, orders })
}

fn decode_accept(from: &mut Reader<'_>, flags: u8, n: usize) -> Result<Accept, Malformed> {
    if flags == 0 || flags > HAS_VOTE | HAS_CHECKPOINT {
        return Err(Malformed);
    }
    let term = Term(from.u64()?);
    let vote = match flags & HAS_VOTE {
        0 => None,
        _ => Some(Vote { upto: Batch(from.u64()?), chain: Digest(*from.array()?) }),
    };
    let checkpoint = match flags & HAS_CHECKPOINT {
        0 => None,
        _ => {
            let term = Term(from.u64()?);
            let batch = Batch(from.u64()?);
            let digest = Digest(*from.array()?);
            if usize::from(from.u16()?) != n {
                return Err(Malformed);
            }
            let cut = (0..n).map(|_| from.u64()).collect::<Result<_, _>>()?;
            Some(Checkpoint { term, batch, digest, cut })
        }
    };
    Ok(Accept { term, vote, checkpoint })
}

fn decode_change(from: &mut Reader<'_>, code: u8) -> Result<Change, Malformed> {
    let term = Term(from.u64()?);
    let digest = Digest(*from.array()?);
    let reason = match code {
        1 => Reason::Order(digest),
        // Only reason 1 has a digest. The others must leave it zero, so that each CHANGE has one
        // encoding.
        _ if digest != Digest::default() => return Err(Malformed),
        2 => Reason::Batch,
        3 => Reason::Dead,
        4 => Reason::HostDown,
        5 => Reason::Follow,
        6 => Reason::Slow,
        _ => return Err(Malformed),
    };
    Ok(Change { term, reason })
}

/// What a host stamps on a frame that it admits (R2, R4).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The server whose stream holds the record.
    pub writer: ServerId,
    /// The record's sequence number in that stream.
    pub seq: Seq,
    /// The host's clock when it was admitted, microseconds since 1970.
    pub time: Micros,
    /// Microseconds since the host admitted the previous PROPOSE of the same term, or 0 (L1).
    pub elapsed: u32,
    /// Which incarnation of the host admitted it (R6).
    pub incarnation: u32,
    /// Per stream, how many records the host had exposed to its guest by then.
    pub seen: Box<[u64]>,
}

/// A PROPOSE, ACCEPT, CHANGE or ECHO as a stream holds it: the host's stamp and the body's bytes.
#[derive(Clone)]
pub struct Record<'a> {
    /// What the host stamped.
    pub stamp: Stamp,
    /// What its guest wrote; well-formed, since it was admitted.
    pub body: &'a [u8],
}

impl<'a> Record<'a> {
    /// The term, if this record is a CHANGE.
    pub fn change(&self) -> Option<Term> {
        if self.body.len() != CHANGE_BYTES {
            return None;
        }
        match Body::decode(self.body, self.stamp.seen.len()) {
            Ok(Body::Change(change)) => Some(change.term),
            _ => None,
        }
    }

    /// Appends the record to `out`.
    pub fn encode(stamp: &Stamp, body: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        let len = HEADER_BYTES + 8 * stamp.seen.len() + body.len();
        out.reserve(len);
        out.put_u32(len as u32);
        out.put_u32(0);
        out.put_u64(stamp.seq.0);
        out.put_u64(stamp.time.0);
        out.put_u32(stamp.incarnation);
        out.put_u16(stamp.writer.0);
        out.put_u16(servers_field(stamp.seen.len(), body));
        out.put_u32(body.len() as u32);
        out.put_u32(stamp.elapsed);
        for count in &stamp.seen {
            out.put_u64(*count);
        }
        out.extend_from_slice(body);
        let crc = crc32fast::hash(&out[start + 8..]);
        out[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
    }

    /// Reads a record that fills `bytes`, of a cluster of `n` servers. Checks the CRC and that the
    /// stamp is possible (`seen[self] = seq - 1`, R4).
    pub fn decode(bytes: &'a [u8], n: usize) -> Result<Record<'a>, Malformed> {
        let mut from = Reader::new(bytes);
        let len = from.u32()?;
        let crc = from.u32()?;
        if len as usize != bytes.len() || crc32fast::hash(&bytes[8..]) != crc {
            return Err(Malformed);
        }
        let seq = Seq(from.u64()?);
        let time = Micros(from.u64()?);
        let incarnation = from.u32()?;
        let writer = ServerId(from.u16()?);
        let servers = from.u16()?;
        let body_len = from.u32()? as usize;
        let elapsed = from.u32()?;
        if n > MAX_SERVERS || writer.index() >= n {
            return Err(Malformed);
        }
        let seen = (0..n).map(|_| from.u64()).collect::<Result<Box<[u64]>, _>>()?;
        let body = from.bytes(body_len)?;
        from.end()?;
        if servers != servers_field(n, body) || seq.0 == 0 || seen[writer.index()] != seq.0 - 1 {
            return Err(Malformed);
        }
        Ok(Record { stamp: Stamp { writer, seq, time, elapsed, incarnation, seen }, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marked_record_with_an_unknown_body_is_refused() {
        let (writer, seen) = (ServerId(0), Box::from([0; 3]));
        let stamp =
            Stamp { writer, seq: Seq(1), time: Micros(0), elapsed: 0, incarnation: 0, seen };
        let mut bytes = Vec::new();
        Record::encode(&stamp, &[PROPOSE, MARKED], &mut bytes);
        assert_eq!(bytes[30..32], [3, 0x80]);
        assert!(Record::decode(&bytes, 3).is_ok());
        bytes[HEADER_BYTES + 24] = 99;
        let crc = crc32fast::hash(&bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        assert!(Record::decode(&bytes, 3).is_err());
    }

    #[test]
    fn a_flipped_bit_of_a_record_is_seen() {
        let stamp = Stamp {
            writer: ServerId(1),
            seq: Seq(4),
            time: Micros(77),
            elapsed: 5,
            incarnation: 0,
            seen: vec![9, 3, 2].into(),
        };
        let mut bytes = Vec::new();
        Record::encode(&stamp, b"body", &mut bytes);
        assert_eq!(Record::decode(&bytes, 3).unwrap().stamp, stamp);
        for bit in 0..bytes.len() * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(Record::decode(&bytes, 3).is_err(), "bit {bit}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn y3_an_offer_has_the_layout_that_released_guests_expect() {
        let word = |term, batch, seq| offer(Term(term), Batch(batch), Seq(seq));
        assert_eq!(word(3, 5, 7), 3 << 49 | 5 << 25 | 7 << 1 | 1);
        assert_eq!(word(u64::MAX, 0, 0), 0xfffe_0000_0000_0001);
        assert_eq!(word(0, u64::MAX, 0), 0x0001_ffff_fe00_0001);
        assert_eq!(word(0, 0, u64::MAX), 0x0000_0000_01ff_ffff);
    }
}
