//! Chooses the snapshot for a guest whose unread records were reclaimed.
//!
//! The input is the remaining records, whose claims show which checkpoint is stable. The output is
//! a [`Fetch`] of the newest stable snapshot (section 6).
//!
//! Claims are counted lowest first ([`Claims::count_lowest`]). The scan therefore pauses a
//! stream at a claim until every other stream has reached a claim or its end.
//!
//! The cluster keeps running. When a newer checkpoint becomes stable, the transfer switches to it,
//! because servers discard the older one. Parts that the guest already has are not fetched again.

use std::sync::Arc;

use shared_registers::checkpoint::Claims;
use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::record::{Accept, Body, Checkpoint, Record, Stamp};

use crate::snapshot::Part;
use crate::transfer::{Fetch, FetchConfig};

/// What a guest without a replica looks for.
pub(super) struct Wanted {
    config: FetchConfig,
    /// The claims counted in the remaining records.
    claims: Claims,
    /// By writer, the claim that was found last, if it is not counted yet.
    found: Vec<Option<(Stamp, Checkpoint)>>,
    fetch: Option<Fetch>,
    /// When to rescan, if there is neither a running transfer nor a usable snapshot.
    rescan_at: Option<Micros>,
    /// Parts of a snapshot that are known already.
    known: Vec<Arc<Part>>,
}

impl Wanted {
    /// `known` holds snapshot parts that are already in memory. `stable` is the last known stable
    /// checkpoint.
    pub(super) fn new(
        config: FetchConfig,
        known: Vec<Arc<Part>>,
        stable: Option<Checkpoint>,
    ) -> Wanted {
        let (claims, found) = (Claims::new(config.n, stable), vec![None; config.n]);
        Wanted { config, claims, found, fetch: None, rescan_at: None, known }
    }

    /// Whether this stream waits at a claim that is not counted yet.
    pub(super) fn is_paused(&self, writer: ServerId) -> bool {
        self.found[writer.index()].is_some()
    }

    /// Counts the lowest claim found. Every stream must be paused or at its end.
    pub(super) fn count_lowest(&mut self) {
        self.claims.count_lowest(&mut self.found);
    }

    /// Looks at the next record of a stream.
    pub(super) fn on_record(&mut self, record: &Record<'_>) {
        let body = Body::decode(record.body, self.config.n);
        if let Ok(Body::Accept(Accept { checkpoint: Some(claim), .. })) = body
            && self.claims.says_something(&record.stamp, &claim)
        {
            self.found[record.stamp.writer.index()] = Some((record.stamp.clone(), claim));
        }
    }

    /// Switches to the newest stable checkpoint, unless a usable snapshot is complete or records
    /// after the new cut are reclaimed. `first` gives a stream's reclaimed record count. Returns
    /// the checkpoint if it changed.
    pub(super) fn choose(&mut self, first: impl Fn(ServerId) -> Seq) -> Option<&Checkpoint> {
        let stable = self.claims.stable()?;
        let known = self.fetch.as_ref().is_some_and(|fetch| fetch.wanted() == stable);
        if known || self.has_usable_snapshot(&first) || is_reclaimed(stable, &first) {
            return None;
        }
        match &mut self.fetch {
            Some(fetch) => fetch.restart(stable.clone()),
            None => {
                let mut fetch = Fetch::new(self.config, stable.clone());
                fetch.know(std::mem::take(&mut self.known));
                self.fetch = Some(fetch);
            }
        }
        Some(stable)
    }

    /// Returns whether the caller must scan all streams again from the start. Call
    /// this after a complete scan.
    ///
    /// If a source discarded the wanted snapshot, or the host reclaimed records after it, a newer
    /// checkpoint is stable. The scan may have missed it: a compromised guest can displace its own
    /// claim before the last matching claim arrives. That can recur, so the scan repeats
    /// periodically until it succeeds.
    pub(super) fn needs_rescan(&mut self, now: Micros, first: impl Fn(ServerId) -> Seq) -> bool {
        let fetched = self.fetch.as_ref().map(Fetch::is_complete);
        let idle = fetched != Some(false) && !self.has_usable_snapshot(first);
        let due = idle && self.rescan_at.map_or(fetched.is_some(), |at| now >= at);
        if !idle {
            self.rescan_at = None;
        } else if due || self.rescan_at.is_none() {
            self.rescan_at = Some(now.plus(self.config.silence));
        }
        let again = self.fetch.as_mut().is_some_and(Fetch::take_gone) || due;
        if again {
            self.claims = Claims::new(self.config.n, self.claims.stable().cloned());
            self.found.fill(None);
        }
        again
    }

    /// When the next timer expires.
    pub(super) fn next_deadline(&self) -> Option<Micros> {
        let fetch = self.fetch.as_ref().and_then(Fetch::next_deadline);
        fetch.into_iter().chain(self.rescan_at).min()
    }

    /// Whether the snapshot is complete and the records after its cut are available.
    pub(super) fn has_usable_snapshot(&self, first: impl Fn(ServerId) -> Seq) -> bool {
        let fetch = self.fetch.as_ref().filter(|fetch| fetch.is_complete());
        fetch.is_some_and(|fetch| !is_reclaimed(fetch.wanted(), first))
    }

    /// The transfer, once it is known what to fetch.
    pub(super) fn fetch(&self) -> Option<&Fetch> {
        self.fetch.as_ref()
    }

    /// Mutable access to the transfer.
    pub(super) fn fetch_mut(&mut self) -> Option<&mut Fetch> {
        self.fetch.as_mut()
    }
}

/// Whether the first records after a checkpoint's cut are reclaimed.
fn is_reclaimed(checkpoint: &Checkpoint, first: impl Fn(ServerId) -> Seq) -> bool {
    let mut cuts = ServerId::all(checkpoint.cut.len()).zip(&checkpoint.cut);
    cuts.any(|(writer, cut)| first(writer).0 > *cut)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bodies::EncodeBody;
    use shared_registers::crypto::{ClusterId, Digest};
    use shared_registers::ids::{Batch, Term};
    use shared_registers::limits::CLAIMS_HELD;

    use crate::messages::ToGuest;
    use crate::snapshot::Snapshot;

    fn checkpoint(batch: u64, cut: u64) -> Checkpoint {
        let (term, batch, digest) = (Term(0), Batch(batch), Digest([batch as u8; 32]));
        Checkpoint { term, batch, digest, cut: vec![cut; 3] }
    }

    /// A record of `writer`, which claims this, if anything, and has seen its cut.
    fn on_record(wanted: &mut Wanted, writer: ServerId, claim: Option<&Checkpoint>) {
        let mut body = Vec::new();
        let checkpoint = claim.cloned();
        Body::Accept(Accept { term: Term(0), vote: None, checkpoint }).encode(&mut body);
        let (seq, seen) = (Seq(100), Box::from([99; 3]));
        let stamp = Stamp { writer, seq, time: Micros(0), elapsed: 0, incarnation: 0, seen };
        wanted.on_record(&Record { stamp, body: &body });
    }

    fn claim(wanted: &mut Wanted, writer: u16, claim: &Checkpoint) {
        on_record(wanted, ServerId(writer), Some(claim));
        let Wanted { claims, found, .. } = wanted;
        assert!(claims.count_lowest(found).is_some() && claims.count_lowest(found).is_none());
    }

    /// Shows `wanted` all records of these streams, as it asks for them.
    fn scan(wanted: &mut Wanted, streams: [Vec<Option<Checkpoint>>; 2]) {
        let mut streams = streams.map(Vec::into_iter);
        loop {
            for (writer, stream) in ServerId::all(2).zip(&mut streams) {
                while !wanted.is_paused(writer)
                    && let Some(claim) = stream.next()
                {
                    on_record(wanted, writer, claim.as_ref());
                }
            }
            if !ServerId::all(2).any(|writer| wanted.is_paused(writer)) {
                return;
            }
            wanted.count_lowest();
        }
    }

    /// A scan by stream, or by equal record counts, misses a stable checkpoint when a compromised
    /// guest makes later claims (simulator seed 583).
    #[test]
    fn a_writers_later_claims_do_not_hide_what_is_stable() {
        let (me, n, cluster) = (ServerId(2), 3, ClusterId([1; 32]));
        let config = FetchConfig { me, n, cluster, silence: Micros(1) };
        let stable = checkpoint(3, 3);
        for before in [0, 100, 2000] {
            let mut wanted = Wanted::new(config, vec![], None);
            // Server 0's stream has one claim after the other; server 1's has one, far behind.
            let dense = (3..40).map(|batch| Some(checkpoint(batch, batch)));
            let deep = std::iter::repeat_n(None, before).chain([Some(stable.clone())]);
            scan(&mut wanted, [dense.collect(), deep.collect()]);
            assert_eq!(wanted.choose(|_| Seq(0)), Some(&stable), "behind {before} records");
        }
    }

    /// Found by the simulator (seed 174570492): the others were at rest and kept the newest
    /// snapshot only, so that one that had missed it waited for ever.
    #[test]
    fn it_looks_again_when_what_it_wants_is_gone() {
        let (me, n, cluster) = (ServerId(2), 3, ClusterId([1; 32]));
        let config = FetchConfig { me, n, cluster, silence: Micros(1) };
        let (old, new) = (checkpoint(3, 3), checkpoint(10, 10));
        let mut wanted = Wanted::new(config, vec![], Some(old.clone()));
        assert!(!wanted.needs_rescan(Micros(0), |_| Seq(0)), "nothing is wanted");
        assert_eq!(wanted.choose(|_| Seq(0)), Some(&old));
        // Server 0 claims what is true, and then so much else that this is forgotten.
        let others = 11..12 + CLAIMS_HELD as u64;
        let flood = [new.clone()].into_iter().chain(others.map(|at| checkpoint(at, at)));
        let streams = [flood.map(Some).collect(), vec![Some(new.clone())]];
        scan(&mut wanted, [streams[0].clone(), vec![]]);
        scan(&mut wanted, [vec![], streams[1].clone()]);
        assert_eq!(wanted.choose(|_| Seq(0)), None, "one claim at a time");
        assert!(!wanted.needs_rescan(Micros(0), |_| Seq(0)), "nobody has said that it is gone");
        let mut asked = Vec::new();
        let fetch = wanted.fetch_mut().unwrap();
        fetch.poll(Micros(0), &mut asked);
        fetch.on_message(Micros(0), ServerId(1), ToGuest::Gone { digest: new.digest });
        assert!(!wanted.needs_rescan(Micros(0), |_| Seq(0)), "that was not asked for");
        let fetch = wanted.fetch_mut().unwrap();
        fetch.on_message(Micros(0), ServerId(1), ToGuest::Gone { digest: old.digest });
        assert!(
            wanted.needs_rescan(Micros(0), |_| Seq(0))
                && !wanted.needs_rescan(Micros(0), |_| Seq(0))
        );
        scan(&mut wanted, streams);
        assert_eq!(wanted.choose(|_| Seq(0)), Some(&new));
    }

    /// Found by the simulator (seed 60001427): the claims of others came after so many false ones
    /// that none was found stable, and nothing more was written.
    #[test]
    fn as_long_as_it_finds_nothing_it_looks_again_now_and_then() {
        let config =
            FetchConfig { me: ServerId(2), n: 3, cluster: ClusterId([1; 32]), silence: Micros(5) };
        let (mut wanted, first) = (Wanted::new(config, vec![], None), |_| Seq(1));
        let looks = [0, 4, 5, 6, 9, 10].map(|now| wanted.needs_rescan(Micros(now), first));
        assert_eq!(looks, [false, false, true, false, false, true]);
        assert_eq!(wanted.next_deadline(), Some(Micros(15)));
    }

    #[test]
    fn it_looks_again_at_once_when_what_lies_behind_its_snapshot_is_reclaimed() {
        let config =
            FetchConfig { me: ServerId(2), n: 3, cluster: ClusterId([1; 32]), silence: Micros(1) };
        let snapshot = Snapshot::of_chunks(3, 5, [vec![1; 10]]);
        let mut wanted = Wanted::new(config, vec![], Some(snapshot.checkpoint().clone()));
        assert!(wanted.choose(|_| Seq(5)).is_some());
        let fetch = wanted.fetch_mut().unwrap();
        assert!(fetch.offer_manifest(snapshot.manifest().clone()));
        for entry in fetch.missing().copied().collect::<Vec<_>>() {
            let (_, bytes) = snapshot.read_at(&entry.digest, 0, usize::MAX).unwrap();
            assert!(fetch.offer_part(entry, bytes.into()));
        }
        assert!(
            wanted.has_usable_snapshot(|_| Seq(5)) && !wanted.needs_rescan(Micros(0), |_| Seq(5))
        );
        assert!(
            wanted.needs_rescan(Micros(0), |_| Seq(6))
                && !wanted.needs_rescan(Micros(0), |_| Seq(6))
        );
    }

    #[test]
    fn it_turns_to_what_is_stable_and_newest_unless_that_is_reclaimed_further() {
        let (me, n, cluster) = (ServerId(2), 3, ClusterId([1; 32]));
        let config = FetchConfig { me, n, cluster, silence: Micros(1) };
        let mut wanted = Wanted::new(config, vec![], None);
        let (old, new) = (checkpoint(3, 5), checkpoint(9, 20));
        let first = |count| move |_| Seq(count);
        claim(&mut wanted, 0, &old);
        assert_eq!(wanted.choose(first(5)), None, "one claim");
        claim(&mut wanted, 1, &old);
        assert_eq!(wanted.choose(first(6)), None, "what lies behind its cut is reclaimed");
        assert_eq!(wanted.choose(first(5)), Some(&old));
        assert_eq!(wanted.choose(first(5)), None, "it is at it");
        claim(&mut wanted, 0, &new);
        claim(&mut wanted, 1, &new);
        assert_eq!(wanted.choose(first(5)), Some(&new));
        assert_eq!(wanted.fetch().map(Fetch::wanted), Some(&new));
        assert!(!wanted.has_usable_snapshot(first(5)), "nothing has come");
    }
}
