//! The order of the steps in both directions (O1 to O6, O8 to O11). It does no I/O of its own.
//!
//! A run that fails does what a second run would do: it connects anew, reads the record, and
//! settles what that has left open. [`alone`] is what a machine does if no run comes.

pub(super) mod alone;
#[cfg(test)]
mod tests;

use anyhow::{Error, Result};

use super::record::{Alone, Phase, Record, Side, Stage, Stored};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Direction {
    TakeOver,
    HandBack,
}

impl Direction {
    pub(super) fn goal(self) -> Side {
        match self {
            Direction::TakeOver => Side::FrontEnds,
            Direction::HandBack => Side::Etcd,
        }
    }
}

/// A step. One for the machines is done on all that answer, and fails unless it is done on all.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    /// Checks all machines, asks the operator, and fills in the record. It disturbs nobody.
    Plan(Direction),
    /// Begins the move in the cluster. A take-over also closes and empties the space.
    Begin(Direction),
    PrepareFrontEnds,
    /// Copies etcd while it takes writes.
    Copy,
    /// Raises the alarm, and copies the last changes.
    Freeze,
    StopEtcd,
    /// Completes the copy, and compares it with the disks of the stopped members.
    Confirm,
    /// Starts the front ends, but holds them back from serving.
    TryFrontEnds,
    /// Asks the cluster to decide for the other side. Fails unless it does.
    Commit(Direction),
    OpenSpace,
    StartFrontEnds,
    ResumeEtcd,
    Thaw,
    DiscardCopy,
    PrepareWayBack,
    StopFrontEnds,
    CloseSpace,
    Restore,
    DiscardRestored,
    StartRestored,
    /// Tells the operator's folder that the machines have no front ends.
    ForgetFrontEnds,
    /// Tells the cluster that no step is left. It undoes a move that no machine has recorded.
    Conclude,
}

/// etcd's machines and the cluster.
pub(super) trait World {
    /// Locks each machine anew, and reads its copy. A machine that fails here, or that anybody
    /// else locks afterwards, gets no step until the next call.
    fn connect(&mut self) -> Vec<Result<Stored>>;
    /// Fails if the record is about other machines or another cluster.
    fn recognise(&mut self, record: &Record) -> Result<()>;
    /// Replaces each machine's copy.
    fn store(&mut self, stored: &Stored) -> Vec<Result<()>>;
    fn act(&mut self, action: Action, record: &mut Record) -> Result<()>;
    /// Asks the cluster to undo the record's move. Returns the side of its first decision.
    fn undo(&mut self, record: &Record) -> Result<Side>;
}

/// How a run has failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// The record could not be read, or is about another move.
    Unread(Error),
    /// This run has not disturbed whoever serves.
    Refused(Error),
    /// The side that had the data before has been started again.
    Undone(Error),
    /// Another run has worked on the machines since, so this one has left them alone.
    Overtaken(Error),
    /// Steps are left. The side that has the data is unknown if the move may be undecided.
    Unsettled(Option<Side>, Error),
}

/// Moves the service, or finishes a move.
pub(super) fn run(world: &mut impl World, direction: Direction) -> Result<(), Failure> {
    let mut run = Run::begin(world).map_err(Failure::Unread)?;
    if let Err(why) = run.settle() {
        // A front end that cannot start must not bar the way back.
        if direction == Direction::TakeOver || run.side() != Some(Side::FrontEnds) {
            return Err(Failure::Unsettled(run.side(), why));
        }
    }
    if run.has_arrived(direction) {
        return Ok(());
    }
    run.act(Action::Plan(direction)).map_err(Failure::Refused)?;
    let Err(cause) = run.switch(direction).and_then(|()| run.settle()) else { return Ok(()) };
    let unsettled = |side, why: Error| {
        let cause = format!("{cause:#}");
        let is_same = cause == format!("{why:#}");
        Failure::Unsettled(side, if is_same { why } else { why.context(cause + "; after that") })
    };
    let known_run = run.known_run;
    let mut run = Run::begin(world).map_err(|why| unsettled(None, why))?;
    if run.known_run > known_run {
        return Err(Failure::Overtaken(cause));
    }
    run.settle().map_err(|why| unsettled(run.side(), why))?;
    if run.has_arrived(direction) { Ok(()) } else { Err(Failure::Undone(cause)) }
}

/// The answers, if they are from more than half of the machines.
fn majority<T>(results: Vec<Result<T>>) -> Result<Vec<T>> {
    if results.iter().flatten().count() * 2 > results.len() {
        return Ok(results.into_iter().flatten().collect());
    }
    all(results)
}

fn all<T>(results: Vec<Result<T>>) -> Result<Vec<T>> {
    results.into_iter().collect()
}

/// [`majority`] or [`all`].
type Enough = fn(Vec<Result<()>>) -> Result<Vec<()>>;

struct Run<'a, W> {
    world: &'a mut W,
    /// The newest copy, with this run's number as `last_run`.
    stored: Stored,
    /// The record with what the steps have added since it was stored.
    record: Record,
    /// The highest run number that this run has read or stored.
    known_run: u64,
    /// What some machine has done about the record's move by itself.
    alone: Option<Alone>,
}

impl<'a, W: World> Run<'a, W> {
    fn begin(world: &'a mut W) -> Result<Self> {
        let copies = majority(world.connect())?;
        let known_run = copies.iter().map(|copy| copy.last_run).max().unwrap_or(0);
        let newest = copies.iter().max_by_key(|copy| copy.version).cloned().unwrap_or_default();
        let record = newest.record.clone();
        world.recognise(&record)?;
        let of_move = copies.iter().filter(|copy| copy.record.move_id == record.move_id);
        let alone = of_move.filter_map(|copy| copy.alone).max_by_key(|it| it.is_by_hand);
        let stored = Stored { last_run: known_run.saturating_add(1), alone: None, ..newest };
        Ok(Run { world, stored, record, known_run, alone })
    }

    fn phase(&self) -> Phase {
        self.stored.record.phase
    }

    fn side(&self) -> Option<Side> {
        self.stored.record.side()
    }

    fn has_arrived(&self, direction: Direction) -> bool {
        self.phase().is_settled() && self.side() == Some(direction.goal())
    }

    fn has_written(&self) -> bool {
        self.stored.version.0 == self.stored.last_run
    }

    fn store(&mut self, enough: Enough) -> Result<()> {
        let results = self.world.store(&self.stored);
        if results.iter().any(Result::is_ok) {
            self.known_run = self.stored.last_run;
        }
        enough(results).map(drop)
    }

    /// O2: a majority learns the run's number first, so that no two runs write with the same.
    fn write(&mut self, phase: Phase, enough: Enough) -> Result<()> {
        if !self.has_written() {
            self.store(majority)?;
        }
        self.record.phase = phase;
        self.stored.record = self.record.clone();
        self.stored.version = (self.stored.last_run, self.stored.version.1.saturating_add(1));
        self.store(enough)
    }

    fn act(&mut self, action: Action) -> Result<()> {
        self.world.act(action, &mut self.record)
    }

    /// O3, O6: all steps up to the record from which the other side has the data.
    fn switch(&mut self, direction: Direction) -> Result<()> {
        use Action::*;
        let (moving, actions, moved): (_, &[Action], _) = match direction {
            Direction::TakeOver => (
                Phase::Taking,
                &[PrepareFrontEnds, Copy, Freeze, StopEtcd, Confirm, TryFrontEnds],
                Phase::Switched,
            ),
            Direction::HandBack => (
                Phase::Returning,
                &[PrepareWayBack, StopFrontEnds, CloseSpace, Restore],
                Phase::Returned,
            ),
        };
        self.act(Begin(direction))?;
        self.record.stage = Stage::Open;
        self.write(moving, all)?;
        actions.iter().try_for_each(|action| self.act(*action))?;
        if self.record.move_id.is_some() {
            // O9: from here on, no machine undoes the move without asking the cluster.
            self.record.stage = Stage::Committing;
            self.write(moving, all)?;
            self.act(Commit(direction))?;
        }
        self.write(moved, majority)
    }

    /// O8: learns the outcome of a move that may have been committed.
    fn decide(&mut self) -> Result<()> {
        let side = match self.alone {
            Some(alone) => alone.side,
            None => self.world.undo(&self.record)?,
        };
        // The cluster may not agree with an operator's choice, so the record alone counts.
        if self.alone.is_some_and(|alone| alone.is_by_hand) {
            self.record.move_id = None;
        }
        self.record.decide(side);
        self.write(self.record.phase, majority)
    }

    /// O5: lets the side serve that has the data.
    fn settle(&mut self) -> Result<()> {
        use Action::*;
        if self.side().is_none() {
            self.decide()?;
        }
        let (actions, settled): (&[Action], _) = match self.phase() {
            Phase::Etcd | Phase::Serving | Phase::HandedBack => return self.act(Conclude),
            Phase::Taking => (&[ResumeEtcd, Thaw, DiscardCopy, ForgetFrontEnds], Phase::Etcd),
            Phase::Switched => (&[StartFrontEnds], Phase::Serving),
            Phase::Returning => (&[StartFrontEnds, DiscardRestored], Phase::Serving),
            Phase::Returned => (&[StartRestored, ForgetFrontEnds], Phase::HandedBack),
        };
        // O2: a machine that does not answer may have a later phase. This write overrules it.
        if !self.has_written() {
            self.write(self.phase(), majority)?;
        }
        if settled == Phase::Serving {
            self.act(OpenSpace)?;
        }
        // One machine that is down must not keep the others from serving.
        all(Vec::from_iter(actions.iter().map(|action| self.act(*action))))?;
        self.write(settled, majority)?;
        self.act(Conclude)
    }
}
