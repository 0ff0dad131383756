//! Encodes the streams of a state, and feeds them to the real [`Reader`].

use protocol::bodies::{EncodeBody, encode_echo};
use protocol::reader::{Reader, RecordEffect, Start};
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{Batch, ClientId, Micros, OrderId, ServerId};
use shared_registers::order::{OrderView, Proof};
use shared_registers::record::{
    Accept, Body, Change, Checkpoint, MARKED, Propose, Reason, Record, Stamp, Vote,
};

use crate::streams::{Entry, Fate, Flaw, Kind, N, Streams, WINDOW};

const CLUSTER: ClusterId = ClusterId([1; 32]);
/// `K` of section 6: a checkpoint is due at every batch.
const CHECKPOINT_WEIGHT: u64 = 1;
/// The digest in every true claim.
pub(crate) const TRUE_SNAPSHOT: Digest = Digest([1; 32]);

/// A reader that has read to the end of the streams.
pub(crate) struct Reading {
    pub(crate) reader: Reader,
    /// Whether a record with a flaw has had an effect, or one without a flaw has had none.
    pub(crate) has_misjudged: bool,
}

impl Reading {
    /// The reference. It prefers stream 0, and forgets nothing.
    pub(crate) fn full(streams: &Streams) -> Reading {
        read(Reader::new(CLUSTER, N, WINDOW, CHECKPOINT_WEIGHT), streams, [0, 1, 2], |_| {})
    }

    /// Prefers stream 2, and prunes to each stable checkpoint.
    pub(crate) fn pruning(streams: &Streams) -> Reading {
        read(Reader::new(CLUSTER, N, WINDOW, CHECKPOINT_WEIGHT), streams, [2, 1, 0], Reader::prune)
    }

    /// Begins at a checkpoint, prefers stream 1, and prunes.
    pub(crate) fn from_start(streams: &Streams, start: &Start) -> Reading {
        let batch = start.batch.0;
        let stable =
            Checkpoint { term: start.term, batch, digest: TRUE_SNAPSHOT, cut: start.cut() };
        let reader = Reader::from_start(CLUSTER, WINDOW, CHECKPOINT_WEIGHT, start, stable);
        read(reader, streams, [1, 2, 0], Reader::prune)
    }
}

/// Always reads from the first stream of `order` that V0 allows.
fn read(
    mut reader: Reader,
    streams: &Streams,
    order: [u16; N],
    after_record: fn(&mut Reader),
) -> Reading {
    let mut has_misjudged = false;
    let mut bytes = Vec::with_capacity(256);
    loop {
        let readable = |writer| {
            let entry = streams.of(writer).get(reader.read_count(writer).0 as usize)?;
            let stamp = stamp(entry);
            reader.can_read(&stamp).then_some((entry, stamp))
        };
        let Some((entry, stamp)) = order.into_iter().map(ServerId).find_map(readable) else {
            return Reading { reader, has_misjudged };
        };
        bytes.clear();
        encode(entry, &mut bytes);
        has_misjudged |= reader.read(&Record { stamp, body: &bytes }) != due_effect(entry);
        while reader.take_committed().is_some() {}
        after_record(&mut reader);
    }
}

fn due_effect(entry: &Entry) -> RecordEffect {
    match (entry.kind, entry.flaw) {
        (_, Some(_)) | (Kind::Claim { .. }, None) => RecordEffect::Nothing,
        (Kind::Propose { term, .. }, None) => RecordEffect::Proposed(term),
        (Kind::Vote { term, .. } | Kind::Echo { term, .. }, None) => RecordEffect::Voted(term),
        (Kind::Change(term), None) => RecordEffect::Changed(term),
    }
}

fn stamp(entry: &Entry) -> Stamp {
    let seq = entry.position().seq;
    let seen = entry.seen.into();
    Stamp { writer: entry.writer, seq, time: Micros(0), elapsed: 0, incarnation: 0, seen }
}

/// Writes a record's body into the empty `out`.
fn encode(entry: &Entry, out: &mut Vec<u8>) {
    let body = match entry.kind {
        Kind::Echo { term, batch, proposer, past } => {
            let kind = Kind::Propose { term, batch, is_empty: false, evidence: [None; 2] };
            let original = Entry { writer: proposer, seen: past, kind, ..*entry };
            let mut carried = Vec::new();
            encode(&original, &mut carried);
            out.extend(encode_echo(proposer, 0));
            return Record::encode(&stamp(&original), &carried, out);
        }
        Kind::Propose { term, batch, is_empty, evidence } => Body::Propose(Propose {
            term,
            batch: if is_empty { Batch(0) } else { batch },
            evidence: evidence.into_iter().flatten().collect(),
            orders: if is_empty { Vec::new() } else { vec![request(entry)] },
        }),
        Kind::Vote { term, upto, chain } => {
            Body::Accept(Accept { term, vote: Some(Vote { upto, chain }), checkpoint: None })
        }
        Kind::Change(term) => Body::Change(Change { term, reason: Reason::Follow }),
        Kind::Claim { term, batch, cut } => {
            let is_false = entry.flaw == Some(Flaw::Snapshot);
            let digest = if is_false { Digest::default() } else { TRUE_SNAPSHOT };
            let checkpoint = Some(Checkpoint { term, batch, digest, cut: cut.into() });
            Body::Accept(Accept { term, vote: None, checkpoint })
        }
    };
    body.encode(out);
    if entry.fate != Fate::Unmarked {
        out[1] = MARKED;
    }
}

/// A request whose digest names its record, so that no two proposals give the same chain value.
fn request(entry: &Entry) -> OrderView<'static> {
    let mut digest = Digest::default();
    digest.0[entry.writer.index()] = entry.position().seq.0 as u8;
    let id = OrderId { client: ClientId(0), session: 1, count: 1 };
    OrderView { id, digest, proof: Proof::Mac(&[0; 32]), payload: b"" }
}
