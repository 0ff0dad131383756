//! How one machine settles a move whose run has fallen silent (O9). It does no I/O of its own.

use anyhow::{Error, Result};

use crate::etcd::takeover::record::{Alone, Progress, Record, Side, Stored};

/// One of etcd's machines, which is locked.
pub(in crate::etcd::takeover) trait Machine {
    fn save(&mut self, stored: &Stored) -> Result<()>;
    /// Asks the cluster to undo the record's move. Returns the side of its first decision, or
    /// `None` if it no longer knows that move.
    fn undo(&mut self, record: &Record) -> Result<Option<Side>>;
    /// Takes this machine's steps of O5 for the record's phase.
    fn follow(&mut self, record: &Record) -> Result<()>;
    /// Tells the cluster that those steps are done.
    fn report(&mut self, record: &Record) -> Result<()>;
}

pub(in crate::etcd::takeover) enum Trouble {
    /// The move may have been committed, and the cluster does not tell.
    UnknownOutcome(Error),
    Step(Error),
}

impl From<Error> for Trouble {
    fn from(error: Error) -> Trouble {
        Trouble::Step(error)
    }
}

/// It may be repeated. The operator's choice, `by_hand`, counts only if the outcome is unknown.
pub(in crate::etcd::takeover) fn settle(
    machine: &mut impl Machine,
    stored: &mut Stored,
    by_hand: Option<Side>,
) -> Result<Side, Trouble> {
    let mut record = stored.record.clone();
    let known = stored.alone.map(|alone| alone.side).or(record.side());
    // After a commit there is nothing to undo, and the steps need not wait for the cluster.
    let answer = match known.filter(|side| *side != record.side_before()) {
        Some(side) => Ok(Some(side)),
        None => machine.undo(&record),
    };
    let decided = known.or(answer.as_ref().ok().copied().flatten());
    let Some(side) = decided.or(by_hand) else {
        let forgotten = || Error::msg("the cluster no longer knows this move, as after a restore");
        return Err(Trouble::UnknownOutcome(answer.err().unwrap_or_else(forgotten)));
    };
    let first = Alone { side, is_by_hand: decided.is_none(), progress: Progress::Decided };
    let alone = stored.alone.unwrap_or(first);
    let mut note = |machine: &mut _, progress| {
        stored.alone = Some(Alone { progress, ..alone });
        Machine::save(machine, stored)
    };
    record.decide(side);
    if alone.progress == Progress::Decided {
        note(machine, Progress::Decided)?;
        machine.follow(&record)?;
        note(machine, Progress::Followed)?;
    }
    answer?;
    machine.report(&record)?;
    note(machine, Progress::Reported)?;
    Ok(side)
}
