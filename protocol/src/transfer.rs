//! Fetches the snapshot of a stable checkpoint from other guests, over the payload network.
//!
//! A [`Fetch`] takes the checkpoint and the guests' answers. It produces messages to send, and
//! finally a verified [`Snapshot`]. A guest uses it when unread records were reclaimed (section 6).
//!
//! A manifest or part is requested by digest and arrives in [`Piece`](ToGuest::Piece)s. Each copy
//! comes from a single source, so a wrong digest identifies a lying source, which is excluded for a
//! while. A source that disconnects, times out or no longer has the part is replaced. Verified
//! parts are kept, even if the transfer restarts for a newer checkpoint.
//!
//! Each source sends a different part. When no part is unassigned, idle sources race for the
//! remaining ones. All sources race for the manifest, so a slow one cannot delay it.
//!
//! Memory is bounded by the sizes in the manifest, which `f + 1` claims vouch for, plus one part or
//! manifest per source.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{Micros, ServerId};
use shared_registers::record::Checkpoint;

use crate::canary::{Canary, broken};
use crate::limits::{GUEST_REMEMBERED, MAX_MANIFEST_BYTES, PIECE_BYTES, PIECES_IN_FLIGHT};
use crate::messages::ToGuest;
use crate::snapshot::{Entry, Manifest, Part, Snapshot};

/// Builds the answer to a [`ToGuest::Fetch`]. `found` holds the total size and the piece at offset
/// `from`.
pub fn answer(digest: Digest, from: u64, found: Option<(u64, Vec<u8>)>) -> ToGuest {
    match found {
        Some((total, bytes)) => ToGuest::Piece { digest, from, total, bytes: bytes.into() },
        None => ToGuest::Gone { digest },
    }
}

/// The settings of a [`Fetch`].
#[derive(Clone, Copy, Debug)]
pub struct FetchConfig {
    /// Which server it is for.
    pub me: ServerId,
    /// How many servers there are.
    pub n: usize,
    /// The cluster.
    pub cluster: ClusterId,
    /// The time-out for a snapshot source. After a time-out, other sources are used for the same
    /// length of time.
    pub silence: Micros,
}

/// How far a transfer is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Snapshot parts: available and total. Both are 0 until the manifest arrives.
    pub parts: (usize, usize),
    /// Snapshot bytes: available and total.
    pub bytes: (u64, u64),
    /// How often a source sent data that did not match its digest.
    pub lies: u64,
}

/// What one source is sending.
struct Download {
    digest: Digest,
    /// The part, or `None` for the manifest.
    entry: Option<Entry>,
    got: Vec<u8>,
    /// How long all of it is, once known.
    total: Option<u64>,
    /// Up to which byte it was asked for.
    asked: u64,
    /// When the source counts as silent.
    deadline: Micros,
}

impl Download {
    fn next_piece(&self) -> Option<u64> {
        let window = (self.got.len() + PIECE_BYTES * PIECES_IN_FLIGHT) as u64;
        // The first piece gives the manifest's size. An empty part also has one piece.
        let end = self.total.unwrap_or(0).max(1);
        (self.asked < window.min(end)).then_some(self.asked)
    }
}

/// A transfer.
pub struct Fetch {
    config: FetchConfig,
    wanted: Checkpoint,
    manifest: Option<(Bytes, Manifest)>,
    /// Verified parts, of this manifest or the one before.
    held: BTreeMap<Digest, Arc<Part>>,
    /// Parts of the manifest that are not held.
    missing: BTreeMap<Digest, Entry>,
    downloads: BTreeMap<ServerId, Download>,
    /// Sources that lied. `paused` holds those that are paused, and until when.
    liars: BTreeSet<ServerId>,
    paused: BTreeMap<ServerId, Micros>,
    /// When the liars are asked again, since their guests may have been replaced.
    pardon_at: Option<Micros>,
    /// All other servers, least recently asked first, so that each gets a turn.
    turns: VecDeque<ServerId>,
    lies: u64,
    /// A source answered `GONE`.
    gone: bool,
}

impl Fetch {
    /// A transfer of the snapshot that this stable checkpoint names.
    pub fn new(config: FetchConfig, wanted: Checkpoint) -> Fetch {
        // Not everyone turns to the same one first.
        let (me, n) = (usize::from(config.me.0), config.n);
        let turns = (1..n).map(|offset| ServerId(((me + offset) % n) as u16)).collect();
        Fetch {
            config,
            wanted,
            manifest: None,
            held: BTreeMap::new(),
            missing: BTreeMap::new(),
            downloads: BTreeMap::new(),
            liars: BTreeSet::new(),
            paused: BTreeMap::new(),
            pardon_at: None,
            turns,
            lies: 0,
            gone: false,
        }
    }

    /// The checkpoint whose snapshot it fetches.
    pub fn wanted(&self) -> &Checkpoint {
        &self.wanted
    }

    /// Adds parts that are already in memory, so that they are not fetched. Call this before any
    /// answer arrives.
    pub fn know(&mut self, parts: impl IntoIterator<Item = Arc<Part>>) {
        self.held.extend(parts.into_iter().map(|part| (part.entry().digest, part)));
    }

    /// Restarts for a newer stable checkpoint, keeping the verified parts.
    pub fn restart(&mut self, wanted: Checkpoint) {
        if wanted == self.wanted {
            return;
        }
        self.wanted = wanted;
        self.manifest = None;
        self.missing.clear();
        self.downloads.clear();
        self.paused.clear();
        self.gone = false;
    }

    /// Appends the fetches that are due. Call this at [`Self::next_deadline`] and after every
    /// [`Self::on_message`].
    pub fn poll(&mut self, now: Micros, out: &mut Vec<(ServerId, ToGuest)>) {
        self.pause_silent_sources(now);
        self.pardon_liars(now);
        if self.turns.iter().all(|server| self.liars.contains(server)) {
            // All sources have lied, yet one has the snapshot. They may have been restarted clean
            // since.
            let until = now.plus(self.config.silence);
            self.liars.clear();
            self.paused = self.turns.iter().map(|server| (*server, until)).collect();
        }
        for source in self.turns.clone() {
            if !self.liars.contains(&source) && self.assign_download(now, source) {
                self.turns.retain(|other| *other != source);
                self.turns.push_back(source);
            }
        }
        for (source, download) in &mut self.downloads {
            while let Some(from) = download.next_piece() {
                download.asked = from + PIECE_BYTES as u64;
                out.push((*source, ToGuest::Fetch { digest: download.digest, from }));
            }
        }
    }

    fn pardon_liars(&mut self, now: Micros) {
        if self.pardon_at.take_if(|at| now >= *at).is_some() && !broken(Canary::U17ShunsSource) {
            self.liars.clear();
        }
        if !self.liars.is_empty() {
            self.pardon_at.get_or_insert(now.plus(GUEST_REMEMBERED));
        }
    }

    fn pause_silent_sources(&mut self, now: Micros) {
        let (silence, paused) = (self.config.silence, &mut self.paused);
        paused.retain(|_, until| now < *until);
        self.downloads.retain(|source, download| {
            if now >= download.deadline {
                paused.insert(*source, now.plus(silence));
            }
            now < download.deadline
        });
    }

    /// Assigns a download to an idle source. Returns whether there was one.
    fn assign_download(&mut self, now: Micros, source: ServerId) -> bool {
        if self.downloads.contains_key(&source) || self.paused.contains_key(&source) {
            return false;
        }
        let sent = |digest: &Digest| {
            let of = |download: &&Download| download.digest == *digest;
            self.downloads
                .values()
                .filter(of)
                .map(|download| download.got.len())
                .collect::<Vec<_>>()
        };
        let (digest, entry) = if self.manifest.is_none() {
            // All sources race for the manifest. It is small, and there is no time estimate yet.
            (self.wanted.digest, None)
        } else {
            let free = self.missing.values().find(|entry| sent(&entry.digest).is_empty());
            // All parts are assigned. Race for the one with the fewest sources, then the most bytes
            // left. Deliberately slow sources thus cannot delay the transfer.
            let raced = || {
                let left = |entry: &&Entry| {
                    let sent = sent(&entry.digest);
                    let most = sent.iter().max().copied().unwrap_or(0) as u64;
                    (Reverse(sent.len()), entry.size.saturating_sub(most))
                };
                self.missing.values().max_by_key(left)
            };
            let Some(entry) = free.or_else(raced) else { return false };
            (entry.digest, Some(*entry))
        };
        let (total, deadline) = (entry.map(|entry| entry.size), now.plus(self.config.silence));
        // The buffer becomes the part, so spare room in it would stay allocated.
        let got = Vec::with_capacity(total.unwrap_or(0) as usize);
        let download = Download { digest, entry, got, total, asked: 0, deadline };
        self.downloads.insert(source, download);
        true
    }

    /// When [`Self::poll`] must be called even if nothing comes before.
    pub fn next_deadline(&self) -> Option<Micros> {
        if self.is_complete() {
            return None;
        }
        let downloads = self.downloads.values().map(|download| download.deadline);
        downloads.chain(self.paused.values().copied()).min()
    }

    /// The connection to a snapshot source was lost. Its outstanding answers will not arrive.
    pub fn on_lost(&mut self, now: Micros, source: ServerId) {
        if self.downloads.remove(&source).is_some() {
            self.paused.insert(source, now.plus(self.config.silence));
        }
    }

    /// Handles another guest's answer. Unsolicited answers are ignored.
    pub fn on_message(&mut self, now: Micros, source: ServerId, message: ToGuest) {
        match message {
            ToGuest::Piece { digest, from, total, bytes } => {
                self.on_piece(now, source, digest, (from, total), &bytes);
            }
            ToGuest::Gone { digest } => {
                if self.downloads.get(&source).is_some_and(|download| download.digest == digest) {
                    self.gone = true;
                    self.on_lost(now, source);
                }
            }
            ToGuest::Forward(_) | ToGuest::Fetch { .. } => {}
        }
    }

    fn on_piece(
        &mut self,
        now: Micros,
        source: ServerId,
        digest: Digest,
        (from, total): (u64, u64),
        bytes: &[u8],
    ) {
        let Some(download) = self.downloads.get_mut(&source) else { return };
        if download.digest != digest || from != download.got.len() as u64 || from >= download.asked
        {
            return; // Of an earlier try.
        }
        let known = download.total.unwrap_or(total);
        let expected = (PIECE_BYTES as u64).min(known.saturating_sub(from));
        let bound = download.entry.map_or(MAX_MANIFEST_BYTES, |entry| entry.size);
        // Require full-size pieces, so that a source cannot drag out a part for ever.
        if total != known || known > bound || bytes.len() as u64 != expected {
            return self.exclude_source(source);
        }
        download.total = Some(known);
        download.got.extend_from_slice(bytes);
        download.deadline = now.plus(self.config.silence);
        if download.got.len() as u64 == known
            && let Some(download) = self.downloads.remove(&source)
        {
            let bytes = Bytes::from(download.got);
            match download.entry {
                Some(entry) => self.on_part(source, entry, bytes),
                None => self.on_manifest(source, bytes),
            }
        }
    }

    fn on_manifest(&mut self, source: ServerId, bytes: Bytes) {
        if !self.offer_manifest(bytes) {
            self.exclude_source(source);
        }
    }

    /// Offers a manifest from elsewhere, such as the local store. Returns whether it is the wanted
    /// one.
    pub(crate) fn offer_manifest(&mut self, bytes: Bytes) -> bool {
        let Ok(manifest) = Manifest::decode(&bytes, &self.wanted) else { return false };
        let named: BTreeMap<_, _> =
            manifest.parts.iter().map(|entry| (entry.digest, *entry)).collect();
        self.held.retain(|digest, part| named.get(digest) == Some(&part.entry()));
        let missing = named.into_iter().filter(|(digest, _)| !self.held.contains_key(digest));
        self.missing = missing.collect();
        self.manifest = Some((bytes, manifest));
        self.downloads.clear(); // Sources that raced for the manifest are free for parts.
        true
    }

    /// Whether a source has answered `GONE` since the last call.
    pub(crate) fn take_gone(&mut self) -> bool {
        std::mem::take(&mut self.gone)
    }

    /// The manifest's bytes, once it is there.
    pub fn manifest(&self) -> Option<&[u8]> {
        self.manifest.as_ref().map(|(bytes, _)| &bytes[..])
    }

    /// Whether the manifest is there.
    pub(crate) fn has_manifest(&self) -> bool {
        self.manifest.is_some()
    }

    /// The parts that are still to come; none before the manifest is there.
    pub fn missing(&self) -> impl Iterator<Item = &Entry> {
        self.missing.values()
    }

    fn on_part(&mut self, source: ServerId, entry: Entry, bytes: Bytes) {
        if !self.offer_part(entry, bytes) {
            self.exclude_source(source);
        }
    }

    /// Takes a part from somewhere else, as [`Self::offer_manifest`] does.
    pub(crate) fn offer_part(&mut self, entry: Entry, bytes: Bytes) -> bool {
        let Ok(part) = Part::verified(entry, bytes, &self.config.cluster) else { return false };
        if self.missing.remove(&entry.digest).is_some() {
            self.held.insert(entry.digest, Arc::new(part));
        }
        // Sources that raced for this part are free for another.
        self.downloads.retain(|_, download| download.digest != entry.digest);
        true
    }

    fn exclude_source(&mut self, source: ServerId) {
        self.downloads.remove(&source);
        self.liars.insert(source);
        self.lies += 1;
    }

    /// Whether everything is there.
    pub fn is_complete(&self) -> bool {
        self.manifest.is_some() && self.missing.is_empty()
    }

    /// The snapshot, once everything is there.
    pub fn snapshot(&self) -> Option<Snapshot> {
        let (bytes, manifest) = self.manifest.as_ref().filter(|_| self.is_complete())?;
        let parts = manifest.parts.iter().map(|entry| self.held.get(&entry.digest).cloned());
        let parts = parts.collect::<Option<Vec<_>>>()?;
        Snapshot::assemble(self.wanted.clone(), bytes.clone(), parts).ok()
    }

    /// How often a source sent data that did not match its digest.
    pub fn lies(&self) -> u64 {
        self.lies
    }

    /// How far it is.
    pub fn progress(&self) -> Progress {
        let Some((_, manifest)) = &self.manifest else {
            return Progress { lies: self.lies, ..Progress::default() };
        };
        let done = manifest.parts.iter().filter(|entry| self.held.contains_key(&entry.digest));
        let done = done.fold((0, 0), |(parts, bytes), entry| (parts + 1, bytes + entry.size));
        let all = manifest.parts.iter().map(|entry| entry.size).sum();
        Progress { parts: (done.0, manifest.parts.len()), bytes: (done.1, all), lies: self.lies }
    }
}

#[cfg(test)]
mod tests;
