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
    /// The rounds since the store last had a part.
    empty_rounds: u32,
}

impl Loading {
    /// Asks for some MiB of the parts that are left. A round without a find doubles the next one.
    /// Otherwise a large snapshot is outdated before an empty store has been asked for all of it.
    fn ask_for_round(&mut self, out: &mut Vec<Action>) {
        let mut room = LOADED_AT_ONCE.saturating_mul(2u64.saturating_pow(self.empty_rounds));
        self.empty_rounds = self.empty_rounds.saturating_add(1);
        while room > 0
            && let Some(entry) = self.left.as_mut().and_then(Vec::pop)
        {
            room = room.saturating_sub(entry.size);
            self.awaited.insert(entry.digest, Some(entry));
            out.push(Action::Load { digest: entry.digest, size: Some(entry.size) });
        }
    }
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
                *loading = Loading { awaited, ..Loading::default() };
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
        loading.left.get_or_insert_with(|| fetch.missing().copied().collect());
        loading.ask_for_round(out);
    }

    /// Handles the result of an [`Action::Load`].
    pub(super) fn on_loaded(
        &mut self,
        digest: Digest,
        bytes: Option<Bytes>,
        out: &mut Vec<Action>,
    ) {
        let Some(loading) = &mut self.loading else { return };
        let Some(entry) = loading.awaited.remove(&digest) else {
            return; // Another snapshot is wanted by now.
        };
        if bytes.is_some() {
            loading.empty_rounds = 0;
        } else if loading.awaited.is_empty() && loading.left.is_some() {
            // Without an action, the guest would sleep before the next round.
            loading.ask_for_round(out);
        }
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

    /// Whether no other guest had to send anything.
    pub(super) fn is_from_store(&self) -> bool {
        self.loading.is_some() && self.source.is_none()
    }

    pub(super) fn manifest(&self) -> Option<&[u8]> {
        self.wanted.fetch()?.manifest()
    }
}

fn rewind_all(n: usize, out: &mut Vec<Action>) {
    out.extend(ServerId::all(n).map(|writer| Action::Port(Command::Rewind(writer))));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::Kind;

    #[test]
    fn an_empty_store_is_asked_for_8_gib_in_a_few_rounds() {
        let part = |number: u32| {
            let digest = Digest::of(&[&number.to_le_bytes()]);
            Entry { kind: Kind::Application, size: 1 << 20, digest }
        };
        let mut loading =
            Loading { left: Some((0..8192).map(part).collect()), ..Loading::default() };
        let mut asked = Vec::new();
        loading.ask_for_round(&mut asked);
        assert_eq!(asked.len() as u64, LOADED_AT_ONCE >> 20);
        (0..10).for_each(|_| loading.ask_for_round(&mut asked));
        assert_eq!(asked.len(), 8192);
    }
}
