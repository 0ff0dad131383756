//! How one machine settles a move whose run has fallen silent or is out of time (O9, O13, O14). It
//! does no I/O of its own.

use anyhow::{Error, Result};

use crate::etcd::takeover::record::{Alone, Progress, Record, Side, Stored};

/// One of etcd's machines, which is locked.
pub(in crate::etcd::takeover) trait Machine {
    fn save(&mut self, stored: &Stored) -> Result<()>;
    /// Asks the cluster to undo the record's move. Returns the side of its first decision, or
    /// `None` if it no longer knows that move.
    fn undo(&mut self, record: &Record) -> Result<Option<Side>>;
    /// The same without undoing anything. Fails while the move is undecided.
    fn outcome(&mut self, record: &Record) -> Result<Option<Side>>;
    /// Takes this machine's steps of O5 for the record's phase.
    fn follow(&mut self, record: &Record, alone: Alone) -> Result<()>;
    /// Tells the cluster that those steps are done, and whether they follow its outcome.
    fn report(&mut self, record: &Record, follows_outcome: bool) -> Result<()>;
}

pub(in crate::etcd::takeover) enum Trouble {
    /// The move may have been committed, and the cluster does not tell.
    UnknownOutcome(Error),
    /// The operator's choice goes against the outcome, which is this side. Nothing was changed.
    KnownOutcome(Side),
    /// It goes against an earlier choice of this side. Nothing was changed.
    EarlierChoice(Side),
    Step(Error),
}

impl From<Error> for Trouble {
    fn from(error: Error) -> Trouble {
        Trouble::Step(error)
    }
}

/// It may be repeated. Returns the outcome of the move, which is `None` if only an operator has
/// chosen a side. The operator's choice, `by_hand`, never goes against a known outcome.
pub(in crate::etcd::takeover) fn settle(
    machine: &mut impl Machine,
    stored: &mut Stored,
    by_hand: Option<Side>,
) -> Result<Option<Side>, Trouble> {
    let mut record = stored.record.clone();
    let committed = Some(record.side_before().other());
    let (known, chosen) = (stored.known_side(), stored.chosen_side());
    let answer = if known == committed {
        // After a commit there is nothing to undo, and the steps need not wait for the cluster.
        Ok(known)
    } else if chosen == committed {
        // An undoing would give the space back to the side that the operator has not chosen.
        machine.outcome(&record)
    } else {
        machine.undo(&record)
    };
    let outcome = known.or(answer.as_ref().ok().copied().flatten());

    let is_new_choice = by_hand.is_some() && by_hand != chosen;
    let alone = match (stored.alone, outcome, by_hand) {
        (_, Some(right), Some(side)) if side != right => {
            return Err(Trouble::KnownOutcome(right));
        }
        (Some(earlier), None, _) if is_new_choice => {
            return Err(Trouble::EarlierChoice(earlier.side));
        }
        // Only the operator may take a choice back, because that drops the chosen side's writes.
        (Some(earlier), Some(right), _) if is_new_choice && earlier.side != right => {
            Alone { corrects_choice: true, ..Alone::first(right, false) }
        }
        (Some(earlier), ..) => earlier,
        (None, Some(side), _) => Alone::first(side, false),
        (None, None, Some(side)) => Alone::first(side, true),
        (None, None, None) => {
            let forgotten =
                || Error::msg("the cluster no longer knows this move, as after a restore");
            return Err(Trouble::UnknownOutcome(answer.err().unwrap_or_else(forgotten)));
        }
    };

    let mut note = |machine: &mut _, progress| {
        stored.alone = Some(Alone { progress, ..alone });
        Machine::save(machine, stored)
    };
    record.decide(alone.side);
    let follows_outcome = outcome.is_none_or(|right| right == alone.side);
    if alone.progress == Progress::Decided {
        note(machine, Progress::Decided)?;
        let followed = machine.follow(&record, alone);
        // The wrong side may answer although a step has failed, as etcd does without a quorum.
        if followed.is_err() && !follows_outcome {
            machine.report(&record, false)?;
        }
        followed?;
        note(machine, Progress::Followed)?;
    }
    answer?;
    machine.report(&record, follows_outcome)?;
    note(machine, Progress::Reported)?;
    Ok(outcome)
}
