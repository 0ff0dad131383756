//! Obtains a snapshot for a guest whose unread records were reclaimed.
//!
//! It [scans](Wanted) the remaining records for the newest stable checkpoint. It loads parts from
//! the local store, fetches the rest from other guests, and returns the snapshot (P6, section 6).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::record::Checkpoint;
use shared_registers::words::{Words, WordsMut};

use super::reading::Read;
use super::registers::{GuestRegisters, Next};
use super::wanted::Wanted;
use super::{Action, Config, Counters, Note};
use crate::limits::LOADED_AT_ONCE;
use crate::messages::ToGuest;
use crate::snapshot::{Entry, Part, Snapshot};
use crate::transfer::{FetchConfig, Progress};

/// The state of a guest that needs a snapshot.
pub(super) struct CatchUp {
    n: usize,
    wanted: Wanted,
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
    pub(super) fn new<R: Words, W: WordsMut>(
        config: &Config,
        known: Vec<Arc<Part>>,
        stable: Option<Checkpoint>,
        registers: &mut GuestRegisters<R, W>,
    ) -> CatchUp {
        registers.rewind_all();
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

    /// Scans up to `most` records, then asks for missing snapshot data.
    pub(super) fn turn<R: Words, W: WordsMut>(
        &mut self,
        now: Micros,
        most: usize,
        registers: &mut GuestRegisters<R, W>,
        out: &mut Vec<Action>,
    ) -> Read {
        let mut read = self.scan(most, registers);
        self.looked |= !read.more;
        if !read.more && self.wanted.needs_rescan(now, |writer| registers.first(writer)) {
            registers.rewind_all();
            read.more = true;
        }
        if self.looked
            && let Some(stable) = self.wanted.choose(|writer| registers.first(writer))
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
        read
    }

    /// Passes up to `most` records to [`Wanted`].
    fn scan<R: Words, W: WordsMut>(
        &mut self,
        most: usize,
        registers: &mut GuestRegisters<R, W>,
    ) -> Read {
        let mut damaged = None;
        let Ok(more) = self.wanted.scan(most, |wanted, writer| -> Result<_, Infallible> {
            match registers.next(writer) {
                Next::Nothing => return Ok(false),
                // The record was reclaimed during the copy.
                Next::Reclaimed => {
                    registers.rewind(writer);
                    return Ok(true);
                }
                Next::Damaged => {
                    damaged = Some(writer);
                    return Ok(false);
                }
                Next::Record(record) => wanted.on_record(&record),
            }
            registers.advance(writer);
            Ok(true)
        });
        Read { more, damaged }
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
    /// Moves all stream cursors to the cut.
    pub(super) fn take_snapshot<R: Words, W: WordsMut>(
        &mut self,
        registers: &mut GuestRegisters<R, W>,
    ) -> Option<Snapshot> {
        if !self.wanted.has_usable_snapshot(|writer| registers.first(writer)) {
            return None;
        }
        let snapshot = self.wanted.fetch()?.snapshot()?;
        for (writer, read) in ServerId::all(self.n).zip(&snapshot.checkpoint().cut) {
            if registers.seek(writer, Seq(*read)).is_err() {
                // It was reclaimed just now.
                registers.rewind_all();
                self.looked = false;
                return None;
            }
        }
        Some(snapshot)
    }

    /// When the next timer expires.
    pub(super) fn next_deadline(&self) -> Option<Micros> {
        self.wanted.next_deadline()
    }

    /// The progress and last source of the snapshot transfer, if there is one.
    pub(super) fn progress(&self) -> Option<(Progress, Option<ServerId>)> {
        Some((self.wanted.fetch()?.progress(), self.source))
    }
}
