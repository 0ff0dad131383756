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
        let mut content = self.without_sessions(cluster)?;
        let mut recorder = Recorder::default();
        recorder.on_cluster_restored(now);
        content.parts.extend(recorder.take_parts());
        Ok(Snapshot::initial(cluster, n, &content))
    }

    /// Turns the *last* state of a stopped cluster, as a [`Recorder`] has taken it, into the
    /// initial snapshot of `cluster`. The application is not told of a restore, and so goes on with
    /// its own numbers. From any earlier state, it would give out some of them a second time.
    pub fn carried_into(&self, cluster: &ClusterId) -> Result<Snapshot, Malformed> {
        let mut content = self.without_sessions(cluster)?;
        let mut recorder = Recorder::default();
        // The lanes end with the old cluster. Without these calls, the application would keep their
        // state for ever, and show it to a new lane with the same name.
        for part in self.parts.iter().filter(|part| part.entry.kind == Kind::Clients) {
            ledger::open_lanes_in(part)?.into_iter().for_each(|lane| recorder.on_lane_closed(lane));
        }
        if !content.parts.iter().any(|part| part.entry.kind == Kind::Backlog) {
            // The application has never been called. Without a backlog, a guest would ask it to
            // restore a state from no chunks, so it gets one call that changes nothing.
            recorder.advance(0);
        }
        content.parts.extend(recorder.take_parts());
        Ok(Snapshot::initial(cluster, self.checkpoint.cut.len(), &content))
    }

    /// The content for a cluster that no client follows. The kept replies must go in any case,
    /// because a [`Recorder`] has left those of the backlog's requests empty.
    fn without_sessions(&self, cluster: &ClusterId) -> Result<Content, Malformed> {
        self.rebound(cluster, |part| match part.entry.kind {
            Kind::Clients => ledger::without_replies(&part),
            _ => Ok(Some(part)),
        })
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

#[cfg(test)]
mod tests {
    use shared_registers::ids::{ClientId, OrderId};

    use super::*;
    use crate::lanes::{self, Control, FIRST_LANE, Token, recipient};
    use crate::ledger::Ledger;

    const OLD: ClusterId = ClusterId([1; 32]);

    /// The backlog of the snapshot that continues one with these parts.
    fn carried_backlog(parts: Vec<Arc<Part>>) -> Vec<u8> {
        let (delivered, first) = (OrderNumber(0), OrderNumber(1));
        let content = Content { delivered, time: Micros(0), skipped: 0, first, parts };
        let first = Snapshot::initial(&OLD, 3, &content).carried_into(&ClusterId([2; 32])).unwrap();
        let backlog = first.parts().iter().filter(|part| part.entry.kind == Kind::Backlog);
        backlog.flat_map(|part| part.head().to_vec()).collect()
    }

    fn calls(make: impl FnOnce(&mut Recorder)) -> Vec<Arc<Part>> {
        let mut recorder = Recorder::default();
        make(&mut recorder);
        recorder.take_parts()
    }

    #[test]
    fn a_carried_state_gains_only_the_end_of_its_open_lanes() {
        let mut ledger = Ledger::new(2);
        let switch = OrderId { client: ClientId(0), session: 1, count: 1 };
        ledger.deliver_control((switch, &lanes::switch(&OLD)), Micros(0), &OLD).unwrap();
        let id = OrderId { client: ClientId(1), session: FIRST_LANE + 7, count: 1 };
        let open = Control { token: Token::default(), window: 1 }.encode();
        ledger.deliver_control((id, &open), Micros(0), &OLD).unwrap();
        let parts = [ledger.parts(), calls(|recorder| recorder.advance(5))].concat();
        let expected = calls(|recorder| {
            recorder.advance(5);
            recorder.on_lane_closed(recipient(id.client, id.session));
        });
        assert_eq!(carried_backlog(parts), expected[0].head()[..]);
    }

    #[test]
    fn a_carried_state_without_any_call_gets_a_backlog() {
        assert_eq!(
            carried_backlog(Vec::new()),
            calls(|recorder| recorder.advance(0))[0].head()[..]
        );
    }
}
