//! The order of the steps in both directions (O1 to O6). It does no I/O of its own.
//!
//! A run that fails does what a second run would do: it connects anew, reads the record, and
//! settles what that has left open.

#[cfg(test)]
mod tests;

use anyhow::{Error, Result};

use super::record::{Phase, Record, Stored};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Direction {
    TakeOver,
    HandBack,
}

/// A step. One for the machines is done on all that answer, and fails unless it is done on all.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    /// Checks all machines, asks the operator, and fills in the record. It changes nothing.
    Plan(Direction),
    /// Closes the space, and deletes an outdated copy in it.
    ReserveSpace,
    PrepareFrontEnds,
    Freeze,
    Copy,
    StopEtcd,
    /// Compares the copy with the disks of the stopped members.
    Confirm,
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
}

/// etcd's machines and the cluster.
pub(super) trait World {
    /// Locks each machine anew, and reads its copy. A machine that fails here, or whose lock is
    /// lost, gets no step until the next call.
    fn connect(&mut self) -> Vec<Result<Stored>>;
    /// Fails if the record is about other machines or another cluster.
    fn recognise(&mut self, record: &Record) -> Result<()>;
    /// Replaces each machine's copy.
    fn store(&mut self, stored: &Stored) -> Vec<Result<()>>;
    fn act(&mut self, action: Action, record: &mut Record) -> Result<()>;
}

/// How a run has failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// The record could not be read, or is about another move.
    Unread(Error),
    /// This run has not disturbed whoever serves.
    Refused(Error),
    /// Whoever served before serves again.
    Undone(Error),
    /// It takes another run. The phase is unknown if too few machines answer.
    Unsettled(Option<Phase>, Error),
}

/// Moves the service, or finishes a move.
pub(super) fn run(world: &mut impl World, direction: Direction) -> Result<(), Failure> {
    let mut run = Run::begin(world).map_err(Failure::Unread)?;
    if let Err(why) = run.settle() {
        // A front end that cannot start must not bar the way back.
        let is_in_space = matches!(run.phase(), Phase::Switched | Phase::Returning);
        if direction == Direction::TakeOver || !is_in_space {
            return Err(Failure::Unsettled(Some(run.phase()), why));
        }
    }
    if run.has_arrived(direction) {
        return Ok(());
    }
    run.act(Action::Plan(direction)).map_err(Failure::Refused)?;
    let Err(cause) = run.switch(direction).and_then(|()| run.settle()) else { return Ok(()) };
    let unsettled = |phase, why: Error| {
        let cause = format!("{cause:#}");
        let is_same = cause == format!("{why:#}");
        Failure::Unsettled(phase, if is_same { why } else { why.context(cause + "; after that") })
    };
    let mut run = Run::begin(world).map_err(|why| unsettled(None, why))?;
    run.settle().map_err(|why| unsettled(Some(run.phase()), why))?;
    if run.has_arrived(direction) { Ok(()) } else { Err(Failure::Undone(cause)) }
}

/// The answers, if they are from more than half of the machines.
fn majority<T>(results: Vec<Result<T>>) -> Result<Vec<T>> {
    if results.iter().flatten().count() * 2 > results.len() {
        return Ok(results.into_iter().flatten().collect());
    }
    results.into_iter().collect()
}

struct Run<'a, W> {
    world: &'a mut W,
    /// The newest copy, with this run's number as `last_run`.
    stored: Stored,
    /// The record with what the steps have added since it was stored.
    record: Record,
}

impl<'a, W: World> Run<'a, W> {
    fn begin(world: &'a mut W) -> Result<Self> {
        let copies = majority(world.connect())?;
        let last_run = copies.iter().map(|copy| copy.last_run).max().unwrap_or(0);
        let newest = copies.into_iter().max_by_key(|copy| copy.version).unwrap_or_default();
        world.recognise(&newest.record)?;
        let record = newest.record.clone();
        Ok(Run { world, stored: Stored { last_run: last_run.saturating_add(1), ..newest }, record })
    }

    fn phase(&self) -> Phase {
        self.stored.record.phase
    }

    fn has_arrived(&self, direction: Direction) -> bool {
        match direction {
            Direction::TakeOver => self.phase() == Phase::Serving,
            Direction::HandBack => self.phase().is_left_to_etcd(),
        }
    }

    fn has_written(&self) -> bool {
        self.stored.version.0 == self.stored.last_run
    }

    /// O2: a majority learns the run's number first, so that no two runs write with the same.
    fn write(&mut self, phase: Phase) -> Result<()> {
        if !self.has_written() {
            majority(self.world.store(&self.stored))?;
        }
        self.record.phase = phase;
        self.stored.record = self.record.clone();
        self.stored.version = (self.stored.last_run, self.stored.version.1.saturating_add(1));
        majority(self.world.store(&self.stored)).map(drop)
    }

    fn act(&mut self, action: Action) -> Result<()> {
        self.world.act(action, &mut self.record)
    }

    /// O3, O6: all steps up to the record from which the other side has the data.
    fn switch(&mut self, direction: Direction) -> Result<()> {
        match direction {
            Direction::TakeOver => {
                self.act(Action::ReserveSpace)?;
                self.write(Phase::Taking)?;
                self.act(Action::PrepareFrontEnds)?;
                self.act(Action::Freeze)?;
                self.act(Action::Copy)?;
                self.act(Action::StopEtcd)?;
                self.act(Action::Confirm)?;
                self.write(Phase::Switched)
            }
            Direction::HandBack => {
                self.write(Phase::Returning)?;
                self.act(Action::PrepareWayBack)?;
                self.act(Action::StopFrontEnds)?;
                self.act(Action::CloseSpace)?;
                self.act(Action::Restore)?;
                self.write(Phase::Returned)
            }
        }
    }

    /// O5: lets the side serve that has the data.
    fn settle(&mut self) -> Result<()> {
        use Action::*;
        let (actions, settled): (&[Action], _) = match self.phase() {
            Phase::Etcd | Phase::Serving | Phase::HandedBack => return Ok(()),
            Phase::Taking => (&[ResumeEtcd, Thaw, DiscardCopy, ForgetFrontEnds], Phase::Etcd),
            Phase::Switched => (&[StartFrontEnds], Phase::Serving),
            Phase::Returning => (&[StartFrontEnds, DiscardRestored], Phase::Serving),
            Phase::Returned => (&[StartRestored, ForgetFrontEnds], Phase::HandedBack),
        };
        // O2: a machine that does not answer may have a later phase. This write overrules it.
        if !self.has_written() {
            self.write(self.phase())?;
        }
        if settled == Phase::Serving {
            self.act(OpenSpace)?;
        }
        // One machine that is down must not keep the others from serving.
        let results = Vec::from_iter(actions.iter().map(|action| self.act(*action)));
        results.into_iter().collect::<Result<()>>()?;
        self.write(settled)
    }
}
