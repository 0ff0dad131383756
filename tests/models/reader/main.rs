//! Searches all states of small instances of the real reader and ledger, with stateright. Then it
//! breaks one rule at a time, and the same search must fail. See `docs/internals/models.md`.
//!
//! With the name of a canary as its argument, it prints the steps that expose that canary.

mod delivery;
mod guests;
mod promises;
mod reading;
mod search;
mod streams;

use std::fmt::Debug;
use std::hash::Hash;
use std::process::ExitCode;

use protocol::canary::Canary;
use stateright::{Checker, HasDiscoveries, Model};

use crate::delivery::Delivery;
use crate::promises::Promise;
use crate::search::{
    ABANDONED, ABANDONED_ECHOES, ECHOES, FLAWED, FLAWED_ECHOES, STABLE, STABLE_ECHOES, Scene,
    Search, VALID,
};

/// Each canary of the reader, the promise that it must violate, and the search that shows it.
const READER_CANARIES: &[(Canary, Promise, Scene)] = &[
    (Canary::V0Seen, Promise::ReadersAgree, VALID),
    (Canary::V1Vote, Promise::CommitsLast, FLAWED),
    (Canary::V1Propose, Promise::ValidRecordsCount, FLAWED),
    (Canary::V1Jump, Promise::ValidRecordsCount, FLAWED),
    (Canary::V2EvidenceCount, Promise::CommitsLast, FLAWED),
    (Canary::V2EvidenceWriters, Promise::CommitsLast, FLAWED),
    (Canary::V2EvidenceSeen, Promise::ReadersAgree, FLAWED),
    (Canary::V2EvidenceTerm, Promise::CommitsLast, FLAWED),
    (Canary::V2Consecutive, Promise::ReadersAgree, FLAWED),
    (Canary::V2Window, Promise::ValidRecordsCount, FLAWED),
    (Canary::V2Reopened, Promise::ReadersAgree, FLAWED),
    (Canary::V3Unseen, Promise::ReadersAgree, FLAWED),
    (Canary::V3Chain, Promise::ValidRecordsCount, FLAWED),
    (Canary::V3Falling, Promise::CommitsLast, STABLE),
    (Canary::V3Propose, Promise::VotesCommit, VALID),
    (Canary::V3Opening, Promise::VotesCommit, VALID),
    (Canary::B1Lowest, Promise::CommitsLast, VALID),
    (Canary::B1BatchOnly, Promise::CommitsLast, ABANDONED),
    (Canary::B1OwnVotes, Promise::CommitsLast, VALID),
    (Canary::C1Quorum, Promise::CommitsLast, VALID),
    (Canary::S6Cut, Promise::StartsAgree, VALID),
    (Canary::S6LastChange, Promise::StartsAgree, VALID),
    (Canary::S6NextDead, Promise::StartsAgree, FLAWED),
    (Canary::S6Votes, Promise::StartsAgree, VALID),
    (Canary::S6Quorum, Promise::ClaimsStabilise, FLAWED),
    (Canary::S6Seen, Promise::ClaimsStabilise, FLAWED),
    (Canary::Y4AnySegment, Promise::CommitsLast, FLAWED_ECHOES),
    (Canary::Y4PresentSegment, Promise::ReadersAgree, ECHOES),
    (Canary::Y4ByPosition, Promise::ValidRecordsCount, FLAWED_ECHOES),
    (Canary::Y5EchoesCommit, Promise::VotesCommit, ECHOES),
    (Canary::Y6OldBase, Promise::MarksCount, ECHOES),
    (Canary::Y7Unsynced, Promise::DisksSuffice, ECHOES),
    (Canary::Y7Unmarked, Promise::DisksSuffice, ECHOES),
    (Canary::Y7AnyTerm, Promise::DisksSuffice, ECHOES),
];

const LEDGER_CANARIES: &[(Canary, &str)] = &[
    (Canary::C2Repeated, delivery::ONCE),
    (Canary::C2Early, delivery::IN_ORDER),
    (Canary::C2Skipped, delivery::NO_GAPS),
];

/// The bound of the ledger's search.
const REQUESTS: usize = 6;

struct Outcome {
    states: usize,
    violation: Option<Violation>,
}

struct Violation {
    what: String,
    steps: Vec<String>,
}

/// Searches on one thread, without a limit on depth or time, until the first violation.
fn explore<M>(model: M, explain: fn(&M, &M::State) -> Option<String>) -> Outcome
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq,
{
    let checker = model.checker().finish_when(HasDiscoveries::Any).spawn_dfs().join();
    let violation = checker.discoveries().into_iter().next().map(|(name, path)| Violation {
        what: explain(checker.model(), path.last_state())
            .unwrap_or_else(|| format!("{name} does not hold")),
        steps: path.into_actions().iter().map(|step| format!("    {step:?}")).collect(),
    });
    assert!(violation.is_some() || checker.is_done(), "the search has ended early");
    Outcome { states: checker.unique_state_count(), violation }
}

fn must_hold(name: &str, outcome: &Outcome) -> bool {
    match &outcome.violation {
        None => println!("ok      {name}: holds in {} states", outcome.states),
        Some(Violation { what, steps }) => println!("FAILED  {name}: {what}\n{}", steps.join("\n")),
    }
    outcome.violation.is_none()
}

fn rules_hold() -> bool {
    let extra = usize::from(std::env::var_os("CI_LONG").is_some_and(|value| !value.is_empty()));
    let mut passed = true;
    for mut scene in
        [VALID, FLAWED, ABANDONED, STABLE, ECHOES, FLAWED_ECHOES, ABANDONED_ECHOES, STABLE_ECHOES]
    {
        scene.records += extra;
        let name = format!("reader, {}, {} records", scene.name, scene.records);
        passed &= must_hold(&name, &explore(Search { scene, broken: None }, Search::violation));
    }
    let requests = REQUESTS + extra;
    let outcome = explore(Delivery { requests, broken: None }, |_, _| None);
    passed & must_hold(&format!("ledger, {requests} requests"), &outcome)
}

/// Searches with a broken rule. Returns `None` for a canary that no table lists.
fn explore_broken(canary: Canary) -> Option<Outcome> {
    if let Some(&(_, promise, scene)) = READER_CANARIES.iter().find(|row| row.0 == canary) {
        let search = Search { scene, broken: Some((canary, promise)) };
        return Some(explore(search, Search::violation));
    }
    let row = LEDGER_CANARIES.iter().find(|row| row.0 == canary)?;
    Some(explore(Delivery { requests: REQUESTS, broken: Some(*row) }, |_, _| None))
}

/// The canaries that must be exposed. A new one of section 4 must, even before a table lists it.
fn covered() -> impl Iterator<Item = Canary> {
    let is_unlisted = |canary: &Canary| {
        matches!(format!("{canary:?}").as_bytes(), [b'V' | b'B' | b'C', b'0'..=b'9', ..])
            && READER_CANARIES.iter().all(|row| row.0 != *canary)
    };
    let listed = READER_CANARIES.iter().map(|row| row.0);
    listed.chain(Canary::BY_SEED.iter().copied().filter(is_unlisted))
}

fn must_fail(canary: Canary) -> Option<Violation> {
    // A broken reader panics in many states.
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let violation = explore_broken(canary).and_then(|outcome| outcome.violation);
    std::panic::set_hook(hook);
    match &violation {
        Some(violation) => println!("ok      {canary:?}: {}", violation.what),
        None => println!("FAILED  {canary:?}: no search shows the expected violation"),
    }
    violation
}

fn main() -> ExitCode {
    let mut canaries = covered();
    let passed = match std::env::args().nth(1) {
        None => {
            let holds = rules_hold();
            let missed = canaries.map(must_fail).filter(Option::is_none).count();
            holds && missed == 0
        }
        Some(name) => {
            let Some(canary) = canaries.find(|canary| format!("{canary:?}") == name) else {
                eprintln!("no search covers a canary named {name}");
                return ExitCode::FAILURE;
            };
            must_fail(canary).inspect(|found| println!("{}", found.steps.join("\n"))).is_some()
        }
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
