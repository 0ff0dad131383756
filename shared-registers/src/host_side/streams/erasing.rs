//! Erases old records from the read file when client 0 asks for it (S16).
//!
//! Reclaiming is lazy, so in a quiet cluster a record would stay in its ring for ever, also one
//! with a value that has since been encrypted. The request travels in a PROPOSE like any other. It
//! makes every record *old* that has not seen it. The host reclaims an old record as soon as it
//! may, and zeroes the free part of the ring.
//!
//! A host erases only what it could have overwritten anyway, so no request can cost it a record
//! that it needs. It keeps no note of the request, because a restart finds that in the ring again.
//!
//! `docs/internals/protocol` has the rules that labels such as S16 name, and a glossary.

use crate::host_side::HostRegisters;
use crate::ids::ServerId;
use crate::order::{OrderView, erases_through};
use crate::record::{Body, PROPOSE, Record, Stamp};
use crate::words::{Words, WordsMut};

/// What is to be erased of one stream. All numbers count records from the stream's beginning.
#[derive(Default)]
pub(super) struct Erasure {
    /// The number of this stream's last record with a request to erase, or 0.
    request: u64,
    /// Whether that request has yet to make the records of all streams old.
    is_new: bool,
    /// The records up to this number are to be erased.
    old: u64,
    /// The records up to this number are erased.
    erased: u64,
}

impl Erasure {
    pub(super) fn look_for_request(&mut self, record: &Record<'_>) {
        let asks = |order: &OrderView<'_>| erases_through(order.id.client, order.payload).is_some();
        if record.body.first() == Some(&PROPOSE)
            && let Ok(Body::Propose(propose)) = Body::decode(record.body, record.stamp.seen.len())
            && propose.orders.iter().any(asks)
        {
            self.request = record.stamp.seq.0;
            self.is_new = true;
        }
    }
}

impl<R: WordsMut, W: Words> HostRegisters<R, W> {
    /// A record can arrive after a request that it has not seen, for example if its host was down.
    pub(super) fn note_if_old(&mut self, stamp: &Stamp) {
        let mut streams = self.streams.iter().zip(&stamp.seen);
        if streams.any(|(stream, seen)| *seen < stream.erasure.request) {
            self.streams[stamp.writer.index()].erasure.old = stamp.seq.0;
        }
    }

    /// Makes all records old that this host has, or has jumped over.
    pub(super) fn make_all_old(&mut self) {
        for stream in &mut self.streams {
            stream.erasure.old = stream.erasure.old.max(stream.appended);
            stream.erasure.is_new = false;
        }
    }

    /// Erases the old records that a stable checkpoint covers. Call this periodically.
    pub fn erase_old_records(&mut self) {
        // A stream may still change while its host recovers, or may turn out to be outdated.
        if self.recovering() || self.is_unconfirmed() {
            return;
        }
        if self.streams.iter().any(|stream| stream.erasure.is_new) {
            self.make_all_old();
        }
        let due = |writer: ServerId| {
            let erasure = &self.streams[writer.index()].erasure;
            let upto = erasure.old.min(self.reclaimable(writer));
            (upto > erasure.erased).then_some((writer, upto))
        };
        let due: Vec<_> = ServerId::all(self.geometry.n).filter_map(due).collect();
        if due.is_empty() {
            return;
        }
        due.iter().for_each(|(writer, upto)| self.reclaim_upto(*writer, *upto));
        // The header on disk must stop referring to the records before they are zeroed (R6).
        self.must_sync();
        for (writer, upto) in due {
            let ring = self.geometry.stream_ring(writer);
            let stream = &mut self.streams[writer.index()];
            stream.safe = stream.places[0];
            stream.erasure.erased = upto;
            ring.clear_but(&self.read, stream.safe, stream.end() - stream.safe);
        }
        // An idle host would otherwise leave the old bytes on its disk.
        self.must_sync();
    }
}
