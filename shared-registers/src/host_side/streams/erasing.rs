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
use crate::order::erases_through;
use crate::record::{Record, Stamp, requests};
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
        let mut all = requests(record.body);
        if all.any(|request| erases_through(request.id.client, request.payload).is_some()) {
            self.request = record.stamp.seq.0;
            self.is_new = true;
        }
    }
}

impl<R: WordsMut, W: Words> HostRegisters<R, W> {
    /// A record can arrive after a request that it has not seen, for example if its host was down.
    pub(super) fn note_if_old(&mut self, stamp: &Stamp) {
        let mut streams = self.streams.iter().zip(&stamp.seen);
        let is_late = streams.any(|(stream, seen)| *seen < stream.erasure.request);
        if is_late && !is_broken(Canary::KeepsLateRecords) {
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
            let most = self.reclaimable(writer);
            let upto =
                if is_broken(Canary::Unstable) { erasure.old } else { erasure.old.min(most) };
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
            if !is_broken(Canary::OnlyReclaims) {
                ring.clear_but(&self.read, stream.safe, stream.end() - stream.safe);
            }
        }
        // An idle host would otherwise leave the old bytes on its disk.
        self.must_sync();
    }
}

/// A way to break the rule. The simulator orders no erasure, so the unit test catches them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Canary {
    /// A record goes although no stable checkpoint covers it.
    Unstable,
    /// A reclaimed record keeps its bytes.
    OnlyReclaims,
    /// A record that arrives after the request stays, although it has not seen the request.
    KeepsLateRecords,
}

#[cfg(not(test))]
const fn is_broken(_: Canary) -> bool {
    false
}

#[cfg(test)]
fn is_broken(canary: Canary) -> bool {
    tests::BROKEN.get() == Some(canary)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;
    use std::sync::atomic::Ordering;

    use super::*;
    use crate::codec::Put;
    use crate::crypto::{ClusterId, DIGEST_BYTES, MAC_BYTES};
    use crate::ids::{Micros, Seq};
    use crate::layout::Geometry;
    use crate::limits::RegisterLimits;
    use crate::order::ERASE;
    use crate::record::PROPOSE;
    use crate::words::VecWords;

    thread_local! {
        pub(super) static BROKEN: Cell<Option<Canary>> = const { Cell::new(None) };
    }

    type Host = HostRegisters<Arc<VecWords>, Arc<VecWords>>;

    /// Appends the first record of `writer`: a PROPOSE with this request of client 0.
    fn propose(host: &mut Host, writer: u16, payload: &[u8]) {
        let mut body = vec![PROPOSE, 0, 1, 0];
        body.put_u32(1);
        [0, 1].into_iter().for_each(|term_and_batch| body.put_u64(term_and_batch));
        // One cited position precedes the request.
        body.extend([0; 10]);
        body.put_u32(0);
        body.put_u32(payload.len() as u32);
        body.extend([0; 16 + DIGEST_BYTES + MAC_BYTES]);
        body.extend(payload);
        let (writer, seen) = (ServerId(writer), Box::from([0; 3]));
        let stamp =
            Stamp { writer, seq: Seq(1), time: Micros(0), elapsed: 0, incarnation: 0, seen };
        let mut bytes = Vec::new();
        Record::encode(&stamp, &body, &mut bytes);
        host.append(&Record { stamp, body: &body }, &bytes).unwrap();
        host.expose();
    }

    /// Erases, and returns whether the file still has a word of these bytes.
    fn keeps(host: &mut Host, byte: u8) -> bool {
        host.erase_old_records();
        let word = u64::from_le_bytes([byte; 8]);
        (0..host.read.len()).any(|index| host.read.load(index, Ordering::Relaxed) == word)
    }

    #[test]
    fn s16_an_old_record_goes_once_a_stable_checkpoint_covers_it() {
        fn check() {
            let (ring_bytes, write_ring_bytes) = (1 << 12, 1 << 12);
            let limits = RegisterLimits { max_payload_bytes: 64, ring_bytes, write_ring_bytes };
            let geometry =
                Geometry { n: 3, server: ServerId(0), cluster: ClusterId([1; 32]), limits };
            let words = |bytes: u64| Arc::new(VecWords::new((bytes / 8) as usize));
            let (read, write) =
                (words(geometry.read_file_bytes()), words(geometry.write_file_bytes()));
            let host = &mut HostRegisters::create(geometry, read, write).unwrap();
            propose(host, 1, &[0xa1; 16]);
            propose(host, 0, &[ERASE, &[0; 8]].concat());
            assert!(keeps(host, 0xa1));
            host.set_stable(&[0, 1, 0]);
            assert!(!keeps(host, 0xa1));
            propose(host, 2, &[0xa2; 16]);
            host.set_stable(&[0, 1, 1]);
            assert!(!keeps(host, 0xa2));
        }
        check();
        for canary in [Canary::Unstable, Canary::OnlyReclaims, Canary::KeepsLateRecords] {
            BROKEN.set(Some(canary));
            assert!(std::panic::catch_unwind(check).is_err(), "{canary:?} survived");
        }
    }
}
