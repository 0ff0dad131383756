//! The model for stateright: where a search of the reader starts, and how far it goes.

use std::panic::{AssertUnwindSafe, catch_unwind};

use protocol::canary::{self, Canary};
use shared_registers::ids::{Batch, Term};
use stateright::{Model, Property};

use crate::guests::next_records;
use crate::promises::Promise;
use crate::reading::Reading;
use crate::streams::{Entry, Flaw, Kind, Streams};

/// Picks a valid record of this writer.
type Step = (u16, fn(Kind) -> bool);

/// The bounds of one search.
#[derive(Clone, Copy)]
pub(crate) struct Scene {
    pub(crate) name: &'static str,
    /// The records that all its states begin with.
    prefix: &'static [Step],
    /// The most records in all streams together.
    pub(crate) records: usize,
    /// The most records with a flaw. One proposal in a dead term comes on top, and so do
    /// the ECHOs of a flawed proposal.
    flaws: usize,
    /// Whether the hosts mark proposals and send them ahead. One of these may be lost.
    marks: bool,
}

const PROPOSES: fn(Kind) -> bool = |kind| matches!(kind, Kind::Propose { .. });
const LEAVES: fn(Kind) -> bool = |kind| kind == Kind::Change(Term(0));
const VOTES: fn(Kind) -> bool = |kind| matches!(kind, Kind::Vote { upto: Batch(2), .. });
const CLAIMS: fn(Kind) -> bool = |kind| matches!(kind, Kind::Claim { .. });

pub(crate) const VALID: Scene =
    Scene { name: "valid records", prefix: &[], records: 8, flaws: 0, marks: false };
pub(crate) const FLAWED: Scene =
    Scene { name: "one flaw", prefix: &[], records: 6, flaws: 1, marks: false };
/// Both backups have left term 0, in which two batches lack their votes.
pub(crate) const ABANDONED: Scene = Scene {
    name: "after two open batches",
    prefix: &[(0, PROPOSES), (0, PROPOSES), (1, LEAVES), (2, LEAVES)],
    records: 9,
    flaws: 1,
    marks: false,
};
/// The checkpoint at batch 2 is stable.
pub(crate) const STABLE: Scene = Scene {
    name: "after a stable checkpoint",
    prefix: &[(0, PROPOSES), (0, PROPOSES), (1, VOTES), (0, CLAIMS), (1, CLAIMS)],
    records: 10,
    flaws: 1,
    marks: false,
};

pub(crate) const ECHOES: Scene = Scene { name: "echoes", records: 6, marks: true, ..VALID };
pub(crate) const FLAWED_ECHOES: Scene =
    Scene { name: "echoes and one flaw", records: 5, marks: true, ..FLAWED };
pub(crate) const ABANDONED_ECHOES: Scene =
    Scene { name: "echoes after two open batches", records: 8, marks: true, ..ABANDONED };
pub(crate) const STABLE_ECHOES: Scene =
    Scene { name: "echoes after a stable checkpoint", records: 9, marks: true, ..STABLE };

pub(crate) struct Search {
    pub(crate) scene: Scene,
    /// The rule that the reader breaks, and the only promise that is checked then.
    pub(crate) broken: Option<(Canary, Promise)>,
}

impl Search {
    /// Reads the streams, and passes the result to `then`. Returns `None` if that panics.
    fn read<T>(&self, streams: &Streams, then: impl FnOnce(Reading) -> T) -> Option<T> {
        let read = AssertUnwindSafe(|| then(Reading::full(streams)));
        canary::with(self.broken.map(|(canary, _)| canary), || catch_unwind(read).ok())
    }

    /// What is wrong in this state. A panic is not the failure that a canary must show.
    pub(crate) fn violation(&self, streams: &Streams) -> Option<String> {
        let promises = match &self.broken {
            Some((_, promise)) => std::slice::from_ref(promise),
            None => &Promise::ALL,
        };
        match self.read(streams, |full| promises.iter().find(|it| !it.holds(streams, &full))) {
            Some(violated) => violated.map(|promise| format!("{promise:?} does not hold")),
            None => self.broken.is_none().then(|| "the reader panics".to_owned()),
        }
    }
}

impl Model for Search {
    type State = Streams;
    type Action = Entry;

    fn init_states(&self) -> Vec<Streams> {
        let mut streams = Streams::default();
        for (writer, is_wanted) in self.scene.prefix {
            let next = next_records(&streams, &Reading::full(&streams).reader, self.scene.marks);
            let mut valid =
                next.into_iter().filter(|it| it.writer.0 == *writer && it.flaw.is_none());
            streams.push(valid.find(|it| is_wanted(it.kind)).expect("the prefix is possible"));
        }
        vec![streams]
    }

    fn actions(&self, streams: &Streams, actions: &mut Vec<Entry>) {
        if streams.entries().count() >= self.scene.records {
            return;
        }
        let all = streams.entries().chain(&streams.lost);
        let flaws = all.filter(|it| !matches!(it.flaw, None | Some(Flaw::Carried))).count();
        let is_allowed = |entry: &Entry| match entry.flaw {
            None | Some(Flaw::Carried) => true,
            Some(Flaw::DeadTerm) => flaws <= self.scene.flaws,
            Some(_) => flaws < self.scene.flaws,
        };
        let next = self.read(streams, |full| next_records(streams, &full.reader, self.scene.marks));
        assert!(next.is_some() || self.broken.is_some(), "a panic has cut the search short");
        actions.extend(next.into_iter().flatten().filter(is_allowed));
    }

    fn next_state(&self, streams: &Streams, entry: Entry) -> Option<Streams> {
        let mut streams = streams.clone();
        streams.push(entry);
        Some(streams)
    }

    /// One property for all promises, so that they share a reading.
    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("promises", |search: &Self, state| search.violation(state).is_none())]
    }
}
