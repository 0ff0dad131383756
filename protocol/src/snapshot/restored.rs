//! Builds the snapshot from which a restored cluster starts. The state of the old cluster goes in.
//! Nothing of its terms, batches and streams is kept.

use std::sync::Arc;

use shared_registers::codec::Malformed;
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{Batch, Micros, OrderNumber, Seq, Term};
use shared_registers::order;

use super::{Content, Kind, Manifest, Part, Recorder, Snapshot};
use crate::application::Application;
use crate::history::{History, Kept};
use crate::ledger;
use crate::reader::{Base, Mark, Start, WriterStart};

impl Snapshot {
    /// A snapshot of `content` before the first batch of a cluster of `n` servers. Its cut covers
    /// one record of each stream. Those records never exist, so every guest needs the snapshot.
    pub fn initial(cluster: &ClusterId, n: usize, content: &Content) -> Snapshot {
        let chain = Digest::of(&[&cluster.0]);
        let beginning = (Batch(0), Mark { seq: Seq(0), chain, history: 0 });
        let start = Start {
            term: Term(0),
            opening: Seq(0),
            base: Base { batch: Batch(0), parent: None, chain },
            batch: beginning,
            floor: beginning,
            kept: Vec::new(),
            next_dead: false,
            writers: vec![WriterStart { read: Seq(1), change: None, vote: None }; n],
        };
        Snapshot::new(&start, content)
    }

    /// Turns the snapshot of a backup into the initial one of `cluster`, which is restored at
    /// `now`. Kept replies and lanes are dropped, because no session outlives its cluster.
    pub fn restored_as(&self, cluster: &ClusterId, now: Micros) -> Result<Snapshot, Malformed> {
        self.restored_on(self.checkpoint.cut.len(), cluster, now)
    }

    /// [`Self::restored_as`], for a cluster of `n` servers.
    pub fn restored_on(
        &self,
        n: usize,
        cluster: &ClusterId,
        now: Micros,
    ) -> Result<Snapshot, Malformed> {
        let mut content = self.rebound(cluster, |part| match part.entry.kind {
            Kind::Clients => ledger::without_replies(&part),
            _ => Ok(Some(part)),
        })?;
        let mut recorder = Recorder::default();
        recorder.on_cluster_restored(now);
        content.parts.extend(recorder.take_parts());
        Ok(Snapshot::initial(cluster, n, &content))
    }

    /// The content for another cluster. `keep` decides on the parts that are not history.
    pub(super) fn rebound(
        &self,
        cluster: &ClusterId,
        keep: impl Fn(Arc<Part>) -> Result<Option<Arc<Part>>, Malformed>,
    ) -> Result<Content, Malformed> {
        let manifest = Manifest::decode(&self.manifest, &self.checkpoint)?;
        let (history, rest): (Vec<_>, Vec<_>) =
            self.parts.iter().cloned().partition(|part| part.entry.kind == Kind::History);
        let mut parts = rebind_history(&manifest, &history, cluster, manifest.delivered)?;
        for part in rest {
            parts.extend(keep(part)?);
        }
        let Manifest { delivered, time, skipped, first, .. } = manifest;
        Ok(Content { delivered, time, skipped, first, parts })
    }
}

/// The history up to `last`. Listeners verify the digest of each message, and that digest covers
/// the cluster id.
pub(super) fn rebind_history(
    manifest: &Manifest,
    parts: &[Arc<Part>],
    cluster: &ClusterId,
    last: OrderNumber,
) -> Result<Vec<Arc<Part>>, Malformed> {
    let (unlimited, first) = ((usize::MAX, usize::MAX), manifest.first);
    let old = History::restore(unlimited, first, manifest.delivered, parts)?;
    let mut new = History::restore(unlimited, first, OrderNumber(first.0 - 1), &[])?;
    for number in first.0..=last.0 {
        let kept = old.get(OrderNumber(number)).ok_or(Malformed)?;
        new.push(Kept { digest: order::digest(cluster, kept.id, &kept.payload), ..kept.clone() });
    }
    Ok(new.parts().collect())
}
