//! Checks that a replica restored from a snapshot reaches the same conclusions as one that read
//! every record (section 6). Tests and simulators pass in whole streams, and get a [`Difference`]
//! if the two disagree.
//!
//! A [`FullReading`] reads all records without their claims, so it never prunes. It keeps every
//! claimable snapshot. [`FullReading::compare`] starts from one of them, or from the beginning, and
//! reads the remaining records in another order. It compares the effect of each record, commits,
//! deliveries, the state of each term, the next term's base, and all later checkpoint digests.

use std::collections::BTreeMap;
use std::sync::Arc;

use shared_registers::ids::{Batch, Micros, ServerId, Term};
use shared_registers::record::{Accept, Body, Record};

use crate::application::Application;
use crate::bodies::{EncodeBody, echoed};
use crate::reader::{Reader, RecordEffect, Start};
use crate::replica::{Config, Input, Replica};
use crate::snapshot::{Content, Manifest, Snapshot};

/// Streams: per server, its records from the first on, as hosts encode them.
pub type Streams = [Vec<Vec<u8>>];

/// Makes the application again.
pub type MakeApplication<'a> = &'a dyn Fn() -> Box<dyn Application>;

/// Picks an index below its argument. This decides the order in which records are read.
pub type Choose<'a> = &'a mut dyn FnMut(usize) -> usize;

/// Where the two disagree.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("started from {from:?}: {what}")]
pub struct Difference {
    /// The checkpoint's term and batch; `None` if it read everything, pruning as it went.
    pub from: Option<(Term, Batch)>,
    /// What they disagree on.
    pub what: String,
}

/// What was compared and found equal.
#[derive(Clone, Copy, Debug, Default)]
pub struct Compared {
    /// Verdicts on records.
    pub verdicts: usize,
    /// Digests of checkpoints.
    pub checkpoints: usize,
}

/// The reference: a replica that has read every record.
pub struct FullReading<'a> {
    config: Config,
    application: MakeApplication<'a>,
    streams: &'a Streams,
    replica: Replica,
    verdicts: Vec<Vec<RecordEffect>>,
    snapshots: BTreeMap<(Term, Batch), Arc<Snapshot>>,
}

/// Whether claims are read. They decide what is pruned, and must decide nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimsAre {
    /// They are left out: nothing becomes stable.
    LeftOut,
    /// They are read.
    Read,
}

/// Feeds all remaining readable records to the replica, and calls `tell` after each.
fn read_remaining(
    replica: &mut Replica,
    streams: &Streams,
    claims: ClaimsAre,
    choose: Choose<'_>,
    mut tell: impl FnMut(&mut Replica, &Record<'_>),
) {
    let n = streams.len();
    loop {
        let next = |writer: ServerId| {
            let read = replica.reader().read_count(writer).0 as usize;
            let record = Record::decode(streams[writer.index()].get(read)?, n).ok()?;
            replica.can_read(&record.stamp).then_some(record)
        };
        let ready: Vec<_> = ServerId::all(n).filter_map(next).collect();
        if ready.is_empty() {
            return;
        }
        let record = ready[choose(ready.len()) % ready.len()].clone();
        let stripped = (claims == ClaimsAre::LeftOut).then(|| without_claim(record.body, n));
        let body = stripped.as_deref().unwrap_or(record.body);
        let given = Record { stamp: record.stamp.clone(), body };
        replica.step(Micros(0), Input::Record(given), &mut Vec::new());
        tell(replica, &record);
    }
}

fn without_claim(body: &[u8], n: usize) -> Vec<u8> {
    let mut out = Vec::new();
    match Body::decode(body, n) {
        Ok(Body::Accept(accept)) if accept.vote.is_some() => {
            Body::Accept(Accept { checkpoint: None, ..accept }).encode(&mut out);
        }
        // An ACCEPT with only a claim becomes an empty body.
        Ok(Body::Accept(_)) => {}
        Ok(_) | Err(_) => out.extend_from_slice(body),
    }
    out
}

/// Whether the checkpoint has settled a record's effect. A reader that starts at `start` may then
/// judge the record differently.
fn settled(start: &Start, record: &Record<'_>) -> bool {
    let n = start.writers.len();
    if let Some(Ok(Body::Propose(carried))) = echoed(record).map(|it| Body::decode(it.body, n)) {
        return (carried.term, carried.batch) < (start.term, start.floor.0);
    }
    match Body::decode(record.body, n) {
        Ok(Body::Propose(propose)) => propose.term < start.term,
        Ok(Body::Accept(Accept { term, vote: Some(vote), .. })) => {
            term < start.term || term == start.term && vote.upto < start.floor.0
        }
        _ => false,
    }
}

impl<'a> FullReading<'a> {
    /// Reads everything, in the order that `choose` says.
    pub fn new(
        config: Config,
        application: MakeApplication<'a>,
        streams: &'a Streams,
        choose: Choose<'_>,
    ) -> FullReading<'a> {
        let mut replica = Replica::new(config.clone(), application());
        let mut verdicts = vec![Vec::new(); streams.len()];
        let mut snapshots = BTreeMap::new();
        read_remaining(&mut replica, streams, ClaimsAre::LeftOut, choose, |replica, record| {
            verdicts[record.stamp.writer.index()].push(replica.reader().said());
            if let Some(snapshot) = replica.claimable_snapshot() {
                let checkpoint = snapshot.checkpoint();
                snapshots.insert((checkpoint.term, checkpoint.batch), snapshot);
            }
        });
        FullReading { config, application, streams, replica, verdicts, snapshots }
    }

    /// Every snapshot that could be claimed on the way.
    pub fn snapshots(&self) -> impl Iterator<Item = &Arc<Snapshot>> {
        self.snapshots.values()
    }

    /// The reference replica.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Compares the reference with a replica that starts from `snapshot`, or from the first record.
    /// `choose` may pick another reading order.
    pub fn compare(
        &mut self,
        snapshot: Option<&Snapshot>,
        claims: ClaimsAre,
        choose: Choose<'_>,
    ) -> Result<Compared, Difference> {
        let at = snapshot.map(|s| (s.checkpoint().term, s.checkpoint().batch));
        let differs = |what: String| Difference { from: at, what };
        let (mut other, start) = match snapshot {
            None => (Replica::new(self.config.clone(), (self.application)()), None),
            Some(snapshot) => {
                let (checkpoint, manifest) = (snapshot.checkpoint(), snapshot.manifest());
                let read = Manifest::decode(manifest, checkpoint);
                let start = read.map_err(|_| differs("its manifest is malformed".into()))?.start;
                (self.start(snapshot).map_err(differs)?, Some(start))
            }
        };
        let mut compared = Compared::default();
        let mut wrong = None;
        let (verdicts, snapshots) = (&self.verdicts, &self.snapshots);
        read_remaining(&mut other, self.streams, claims, choose, |other, record| {
            let stamp = &record.stamp;
            let (said, expected) =
                (other.reader().said(), verdicts[stamp.writer.index()][stamp.seq.0 as usize - 1]);
            let pruned = claims == ClaimsAre::Read;
            let ours = start.as_ref().is_none_or(|start| !settled(start, record)) && !pruned;
            if ours && said != expected {
                let at = (stamp.writer, stamp.seq);
                wrong.get_or_insert(format!(
                    "record {at:?} has the effect {said:?}, not {expected:?}"
                ));
            }
            compared.verdicts += usize::from(ours);
            let Some(mine) = other.claimable_snapshot() else { return };
            let at = (mine.checkpoint().term, mine.checkpoint().batch);
            if let Some(theirs) = snapshots.get(&at) {
                compared.checkpoints += 1;
                if mine.checkpoint() != theirs.checkpoint() {
                    let [mine, theirs] = [mine, theirs.clone()]
                        .map(|s| Manifest::decode(s.manifest(), s.checkpoint()));
                    wrong.get_or_insert(format!("it has {mine:?},\nnot {theirs:?}"));
                }
            }
        });
        if let Some(what) = wrong {
            return Err(differs(what));
        }
        self.compare_conclusions(&mut other, claims).map_err(differs)?;
        Ok(compared)
    }

    fn start(&self, snapshot: &Snapshot) -> Result<Replica, String> {
        let (checkpoint, manifest) = (snapshot.checkpoint().clone(), snapshot.manifest().clone());
        let copy = Snapshot::assemble(checkpoint, manifest, snapshot.parts().to_vec());
        let copy = copy.map_err(|_| "the snapshot is malformed".to_owned())?;
        Replica::from_snapshot(self.config.clone(), (self.application)(), copy)
            .map_err(|_| "the snapshot cannot be restored".to_owned())
    }

    /// Compares what both conclude now that everything is read.
    fn compare_conclusions(
        &mut self,
        other: &mut Replica,
        claims: ClaimsAre,
    ) -> Result<(), String> {
        let (mine, theirs) = (other.reader(), self.replica.reader());
        for writer in ServerId::all(self.config.n) {
            let read = (mine.read_count(writer), mine.segment(writer));
            if read != (theirs.read_count(writer), theirs.segment(writer)) {
                return Err(format!("reading ended at {read:?} in stream {writer}"));
            }
        }
        let so_far = |reader: &Reader| (reader.taken(), reader.committed(), reader.entered());
        if so_far(mine) != so_far(theirs) {
            return Err(format!("{:?}, not {:?}", so_far(mine), so_far(theirs)));
        }
        // P3, P4: the current term, and the terms that may follow it.
        for term in (mine.oldest().0..=mine.entered().0 + 1).map(Term) {
            let (mine, theirs) = (term_summary(mine, term), term_summary(theirs, term));
            if mine != theirs {
                return Err(format!("term {term}: {mine:?}, not {theirs:?}"));
            }
        }
        if claims == ClaimsAre::LeftOut {
            let [mine, theirs] = [&mut *other, &mut self.replica]
                .map(|replica| replica.claimable_snapshot().map(|s| s.checkpoint().clone()));
            if mine.is_some() && mine != theirs {
                return Err(format!("it would claim {mine:?}, not {theirs:?}"));
            }
        }
        let (mine, theirs) = (delivered(&other.content()), delivered(&self.replica.content()));
        if mine != theirs {
            return Err(format!("delivered: {mine:?}, not {theirs:?}"));
        }
        Ok(())
    }
}

/// A reader's conclusions about a term, and about how the next term may open.
fn term_summary(reader: &Reader, term: Term) -> impl PartialEq + std::fmt::Debug {
    let state = reader.term(term).map(|state| {
        let committed = state.committed();
        (
            state.is_open(),
            state.is_dead(),
            state.base(),
            state.last(),
            *state.last_mark(),
            committed,
        )
    });
    let evidence = reader.evidence_for(term.next());
    let base = evidence.as_ref().and_then(|cited| reader.base_of(term.next(), cited));
    (state, evidence, base)
}

fn delivered(content: &Content) -> impl PartialEq + std::fmt::Debug + use<> {
    let entries: Vec<_> = content.parts.iter().map(|part| part.entry().digest).collect();
    (content.delivered, content.time, content.skipped, content.first, entries)
}
