//! Turns the bytes of a manifest and its parts into a snapshot. A decoder says what they mean, and
//! this process compares that with their digests.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use guest_replica::decoder::{Budget, Decoder, Failure};
use protocol::application::{Bytes, Malformed};
use protocol::limits::{MAX_PARTS, MAX_SNAPSHOT_BYTES};
use protocol::snapshot::{Content, Entry, Kind, Manifest, Part, Snapshot};
use shared_registers::cluster::Cluster;
use shared_registers::crypto::ClusterId;
use shared_registers::ids::{Batch, Term};
use shared_registers::record::Checkpoint;

use super::wire::{self, Question};
use crate::state::limits::ANSWER_BYTES;

/// What a manifest says.
pub(crate) struct Outline {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) entries: Vec<Entry>,
    /// It has no parts.
    content: Content,
    manifest: Bytes,
}

impl Outline {
    /// The size of all parts.
    pub(crate) fn bytes(&self) -> u64 {
        self.entries.iter().map(|entry| entry.size).sum()
    }

    /// The snapshot, if these are all of its parts.
    pub(crate) fn with(&self, parts: Vec<Arc<Part>>) -> Result<Snapshot, Malformed> {
        let content = Content { parts, ..self.content };
        Snapshot::matching(self.checkpoint.clone(), self.manifest.clone(), content)
    }

    fn is_true(&self) -> bool {
        let parts = self.entries.iter().map(|entry| Arc::new(Part::placeholder(*entry)));
        self.bytes() <= MAX_SNAPSHOT_BYTES && self.with(parts.collect()).is_ok()
    }
}

pub(crate) struct Verifier {
    cluster: ClusterId,
    n: usize,
    /// It starts at the first question.
    pub(super) decoder: Option<Decoder>,
}

impl Verifier {
    pub(crate) fn new(cluster: &Cluster) -> Verifier {
        Verifier { cluster: cluster.id(), n: cluster.n(), decoder: None }
    }

    fn decoder(&mut self) -> Result<&mut Decoder, Failure> {
        let decoder =
            self.decoder.take().map_or_else(|| super::start(super::SNAPSHOT, None, 0), Ok);
        Ok(self.decoder.insert(decoder?))
    }

    /// `None` if the manifest is malformed.
    pub(crate) fn outline(&mut self, manifest: Bytes) -> Result<Option<Outline>, Failure> {
        let n = self.n;
        self.decoder()?.ask(Budget::new(manifest.len() as u64, ANSWER_BYTES), |channel| {
            Question::Outline { n }.send(channel)?;
            channel.send_bytes(&manifest)?;
            if !channel.flag()? {
                return Ok(None);
            }
            let checkpoint = Checkpoint {
                term: Term(channel.number()?),
                batch: Batch(channel.number()?),
                digest: Manifest::digest(&manifest),
                cut: (0..n).map(|_| channel.number()).collect::<io::Result<_>>()?,
            };
            let content = wire::numbers(channel)?;
            let entries = (0..channel.count(MAX_PARTS)?).map(|_| wire::entry(channel));
            let entries = entries.collect::<io::Result<_>>()?;
            let outline = Outline { checkpoint, entries, content, manifest };
            if outline.is_true() { Ok(Some(outline)) } else { Err(ErrorKind::InvalidData.into()) }
        })
    }

    /// `None` if these are not the bytes of that part.
    pub(crate) fn part(
        &mut self,
        entry: &Entry,
        bytes: Bytes,
    ) -> Result<Option<Arc<Part>>, Failure> {
        let part = match entry.kind {
            // The digest covers all of their bytes.
            Kind::Application | Kind::Backlog => Some(Part::new(entry.kind, bytes, Vec::new())),
            Kind::History | Kind::Clients => self.split(entry, bytes)?,
        };
        Ok(part.filter(|part| part.entry() == *entry).map(Arc::new))
    }

    fn split(&mut self, entry: &Entry, bytes: Bytes) -> Result<Option<Part>, Failure> {
        let question = Question::Verify { cluster: self.cluster.0 };
        self.decoder()?.ask(Budget::new(entry.size, ANSWER_BYTES + entry.size), |channel| {
            question.send(channel)?;
            wire::send_entry(channel, entry)?;
            channel.send_bytes(&bytes)?;
            channel.flag()?.then(|| wire::split(channel, entry.kind, bytes)).transpose()
        })
    }
}
