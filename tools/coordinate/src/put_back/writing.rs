//! Carries a plan out. Each entry gets a write of its own, on the condition that it is still as the
//! plan has seen it.
//!
//! So each entry also gets its own revision. Kubernetes takes a revision for one change, and a
//! watch that resumed in the middle of a shared one would miss the rest.

use std::collections::BTreeSet;

use anyhow::Result;
use cluster_tools::error::{Exit, bad_input};
use coordination_client::batch::{Compare, Subject, Test};
use coordination_client::calls::Position;
use coordination_client::{Batch, Error, Key, Put, Range, Refusal, Space};
use futures_util::future::join_all;

use super::plan::{Plan, Write};
use crate::exit_code;
use crate::print::counted;
use crate::progress::Progress;

/// The most writes that are on their way at once.
const WRITES_IN_FLIGHT: usize = 256;
/// Their bytes, unless one alone is larger. A slow link carries that much before a deadline.
const BYTES_IN_FLIGHT: u64 = 1 << 20;

pub(super) struct Outcome {
    pub(super) written: u64,
    /// The keys that have changed since the plan was made, and were left as they are.
    pub(super) overtaken: Vec<Key>,
}

pub(super) async fn carry_out(space: &Space, range: &Range, mut plan: Plan) -> Result<Outcome> {
    let changed = changed_since(space, range, &plan).await?;
    let overtaken = plan.writes.extract_if(.., |write| changed.contains(&write.key));
    let mut outcome = Outcome { written: 0, overtaken: overtaken.map(|it| it.key).collect() };
    let progress = Progress::new();
    progress.begin("putting back", plan.writes.len() as u64);
    let mut rest = &plan.writes[..];
    while !rest.is_empty() {
        let some;
        (some, rest) = rest.split_at(next_round(rest));
        let mut failure = None;
        let answers = join_all(some.iter().map(|write| space.batch(conditional(write)))).await;
        for (write, answer) in some.iter().zip(answers) {
            match answer {
                Ok(done) if done.outcome.passed => outcome.written += 1,
                Ok(_) => outcome.overtaken.push(write.key.clone()),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        if let Some(error) = failure {
            progress.end();
            let written = counted(outcome.written, "entry");
            let text = format!("stopped after {written}, and goes on if you run it again: {error}");
            return Err(Exit::with(exit_code(&error), text));
        }
        progress.set((plan.writes.len() - rest.len()) as u64);
    }
    progress.end();
    Ok(outcome)
}

/// The operator may have taken hours to answer. A write's condition would not notice a key that
/// was created and deleted meanwhile, nor a space that was.
async fn changed_since(space: &Space, range: &Range, plan: &Plan) -> Result<BTreeSet<Key>> {
    let now = space.info().await?;
    if now.id != plan.space.id {
        return Err(bad_input(format!(
            "nothing was changed, because space {} was replaced since the plan; run this again",
            now.name
        )));
    }
    let planned = BTreeSet::from_iter(plan.writes.iter().map(|write| &write.key));
    let (mut keys, mut from) = (BTreeSet::new(), Position::after(plan.space.revision));
    while from.revision <= now.revision {
        let page = match space.changes(range.clone(), from, false).await {
            // The conditions still protect every value.
            Err(Error::Refused(Refusal::TooOld { oldest })) if oldest > from.revision => {
                from = Position { revision: oldest, index: 0 };
                continue;
            }
            page => page?,
        };
        keys.extend(
            page.events.into_iter().map(|event| event.key).filter(|key| planned.contains(key)),
        );
        from = page.next;
    }
    Ok(keys)
}

/// How many of these writes go together. It is at least one.
fn next_round(writes: &[Write]) -> usize {
    let mut bytes = 0;
    let fitting = writes.iter().take(WRITES_IN_FLIGHT).take_while(|write| {
        bytes += write.cost();
        bytes <= BYTES_IN_FLIGHT
    });
    fitting.count().max(1)
}

fn conditional(write: &Write) -> Batch {
    let is_as_planned = match &write.replaces {
        Some(present) => Test::new(&write.key, Compare::Equal, Subject::Changed(present.changed)),
        None => Test::absent(&write.key),
    };
    let put = Put { content: Some(write.content.clone()), ..Put::new(write.key.clone(), "") };
    Batch::default().when(is_as_planned).then(put)
}
