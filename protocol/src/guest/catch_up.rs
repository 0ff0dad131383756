//! Obtains a snapshot for a guest whose unread records were reclaimed.
//!
//! It [scans](Wanted) the remaining records for the newest stable checkpoint. It loads parts from
//! the local store, fetches the rest from other guests, and returns the snapshot (P6, section 6).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::record::Checkpoint;

use super::wanted::Wanted;
use super::{Action, Command, Config, Counters, Note};
use crate::limits::LOADED_AT_ONCE;
use crate::messages::ToGuest;
use crate::snapshot::{Entry, Part, Snapshot};
use crate::transfer::{FetchConfig, Progress};

/// The state of a guest that needs a snapshot.
pub(super) struct CatchUp {
    n: usize,
    pub(super) wanted: Wanted,
    /// Everything that is left was looked at once.
    looked: bool,
    /// None if there is no store.
    loading: Option<Loading>,
    /// The server that last sent data.
    source: Option<ServerId>,
    lies: u64,
}

/// What the local store is asked for, before others are.
#[derive(Default)]
struct Loading {
    /// Not answered yet: the manifest, or parts.
    awaited: BTreeMap<Digest, Option<Entry>>,
    /// The parts that remain to be requested. `None` until the manifest is loaded.
    left: Option<Vec<Entry>>,
}

impl CatchUp {
    /// `known` holds snapshot parts that are already in memory. `stable` is the last known stable
    /// checkpoint.
    pub(super) fn new(
        config: &Config,
        known: Vec<Arc<Part>>,
        stable: Option<Checkpoint>,
        out: &mut Vec<Action>,
    ) -> CatchUp {
        rewind_all(config.replica.n, out);
        let (replica, silence) = (&config.replica, config.silence);
        let fetch = FetchConfig { me: replica.me, n: replica.n, cluster: replica.cluster, silence };
        CatchUp {
            n: replica.n,
            wanted: Wanted::new(fetch, known, stable),
            looked: false,
            loading: config.stores.then(Loading::default),
            source: None,
            lies: 0,
        }
    }

    /// Asks for missing snapshot data after a series of records. Returns whether there is more to
    /// scan.
    pub(super) fn on_scanned(
        &mut self,
        now: Micros,
        mut more: bool,
        reclaimed: &[Seq],
        out: &mut Vec<Action>,
    ) -> bool {
        let first = |writer: ServerId| reclaimed[writer.index()];
        self.looked |= !more;
        if !more && self.wanted.needs_rescan(now, first) {
            rewind_all(self.n, out);
            more = true;
        }
        if self.looked
            && let Some(stable) = self.wanted.choose(first)
        {
            out.push(Action::Note(Note::Wants(Box::new(stable.clone()))));
            if let Some(loading) = &mut self.loading {
                let awaited = BTreeMap::from([(stable.digest, None)]);
                *loading = Loading { awaited, left: None };
                out.push(Action::Load { digest: stable.digest, size: None });
            }
        }
        self.load(out);
        self.ask(now, out);
        more
    }

    /// Asks the local store for parts, some MiB at a time.
    fn load(&mut self, out: &mut Vec<Action>) {
        let (Some(fetch), Some(loading)) = (self.wanted.fetch(), &mut self.loading) else { return };
        if !loading.awaited.is_empty() || !fetch.has_manifest() {
            return;
        }
        let left = loading.left.get_or_insert_with(|| fetch.missing().copied().collect());
        let mut bytes = 0;
        while bytes < LOADED_AT_ONCE
            && let Some(entry) = left.pop()
        {
            bytes += entry.size;
            loading.awaited.insert(entry.digest, Some(entry));
            out.push(Action::Load { digest: entry.digest, size: Some(entry.size) });
        }
    }

    /// Handles the result of an [`Action::Load`].
    pub(super) fn on_loaded(
        &mut self,
        digest: Digest,
        bytes: Option<Bytes>,
        out: &mut Vec<Action>,
    ) {
        let Some(entry) = self.loading.as_mut().and_then(|l| l.awaited.remove(&digest)) else {
            return; // Another snapshot is wanted by now.
        };
        if let (Some(fetch), Some(found)) = (self.wanted.fetch_mut(), bytes) {
            let bytes = found.len() as u64;
            let whole = match entry {
                Some(entry) => fetch.offer_part(entry, found),
                None => fetch.offer_manifest(found),
            };
            out.push(Action::Checked { digest, bytes, whole });
        }
    }

    /// Asks others for what is not here.
    fn ask(&mut self, now: Micros, out: &mut Vec<Action>) {
        if self.loading.as_ref().is_some_and(|loading| !loading.awaited.is_empty()) {
            return;
        }
        let Some(fetch) = self.wanted.fetch_mut() else { return };
        let mut questions = Vec::new();
        fetch.poll(now, &mut questions);
        out.extend(questions.into_iter().map(|(source, question)| Action::Ask(source, question)));
    }

    /// Another guest's answer.
    pub(super) fn on_answer(
        &mut self,
        now: Micros,
        source: ServerId,
        answer: ToGuest,
        counters: &mut Counters,
    ) {
        let Some(fetch) = self.wanted.fetch_mut() else { return };
        if let ToGuest::Piece { bytes, .. } = &answer {
            self.source = Some(source);
            counters.snapshot_bytes_fetched += bytes.len() as u64;
        }
        fetch.on_message(now, source, answer);
        let lies = fetch.lies();
        counters.snapshot_lies += lies - std::mem::replace(&mut self.lies, lies);
    }

    /// The connection to another guest is gone.
    pub(super) fn on_lost(&mut self, now: Micros, source: ServerId) {
        if let Some(fetch) = self.wanted.fetch_mut() {
            fetch.on_lost(now, source);
        }
    }

    /// Returns the snapshot once it is complete and the records after its cut are still available.
    pub(super) fn snapshot(&self, reclaimed: &[Seq]) -> Option<Snapshot> {
        let usable = self.wanted.has_usable_snapshot(|writer| reclaimed[writer.index()]);
        self.wanted.fetch().filter(|_| usable)?.snapshot()
    }

    /// The progress and last source of the snapshot transfer, if there is one.
    pub(super) fn progress(&self) -> Option<(Progress, Option<ServerId>)> {
        Some((self.wanted.fetch()?.progress(), self.source))
    }

    pub(super) fn manifest(&self) -> Option<&[u8]> {
        self.wanted.fetch()?.manifest()
    }
}

fn rewind_all(n: usize, out: &mut Vec<Action>) {
    out.extend(ServerId::all(n).map(|writer| Action::Port(Command::Rewind(writer))));
}
