//! The order of the steps in both directions (O1 to O6, O8 to O15). It does no I/O of its own.
//!
//! A run that fails does what a second run would do: it connects anew, reads the record, and
//! settles what that has left open. [`alone`] is what a machine does if no run comes.

pub(super) mod alone;
#[cfg(test)]
mod tests;

use anyhow::{Error, Result, bail, ensure};

use super::record::{Phase, Record, Side, Stage, Stored};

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

/// The three kinds of move.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Route {
    FromRunningEtcd,
    /// O15: after a hand-back whose etcd has failed.
    FromFiles,
    ToEtcd,
}

impl Route {
    pub(super) fn direction(self) -> Direction {
        if self == Route::ToEtcd { Direction::HandBack } else { Direction::TakeOver }
    }
}

/// A step. One for the machines is done on all that answer, and fails unless it is done on all.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    /// Checks all machines, asks the operator, and fills in the record. It disturbs nobody.
    Plan(Route),
    /// Begins the move in the cluster. A take-over also closes the space, and one from a running
    /// etcd empties it.
    Begin(Route),
    PrepareFrontEnds,
    /// Copies etcd while it takes writes.
    Copy,
    /// Gives each machine the deadline of the pause.
    LimitPause,
    /// Raises the alarm, and copies the last changes.
    Freeze,
    StopEtcd,
    /// Completes the copy, and compares it with the disks of the stopped members.
    Confirm,
    StopFailedEtcd,
    /// Makes the space hold what the files of the stopped members do.
    AdoptFiles,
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

/// What counts as the failure of a member.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Sign {
    /// No etcd runs on its machine.
    Stopped,
    /// It does not pass the probe.
    Unhealthy,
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
    /// The same without deciding anything. `None` if the cluster no longer knows the move. Fails
    /// while the move is undecided.
    fn outcome(&mut self, record: &Record) -> Result<Option<Side>>;
    /// O15: on how many of the record's machines etcd has failed. `None` unless the run has them
    /// all, and can take over from their files.
    fn failed_members(&mut self, record: &Record, sign: Sign) -> Option<usize>;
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
    let settled = run.settle();
    let route = match direction {
        Direction::TakeOver if run.has_etcd_failed() => Route::FromFiles,
        Direction::TakeOver => Route::FromRunningEtcd,
        Direction::HandBack => Route::ToEtcd,
    };
    // A side that cannot start must not bar the move away from it.
    let leaves_failed_side = match route {
        Route::FromRunningEtcd => false,
        Route::FromFiles => true,
        Route::ToEtcd => run.side() == Some(Side::FrontEnds),
    };
    if let Some(why) = settled.err().filter(|_| !leaves_failed_side) {
        return Err(Failure::Unsettled(run.side(), why));
    }
    if run.has_arrived(direction) {
        return Ok(());
    }
    run.act(Action::Plan(route)).map_err(Failure::Refused)?;
    let Err(cause) = run.switch(route).and_then(|()| run.settle()) else { return Ok(()) };
    let unsettled = |side, why: Error| {
        let (cause, why) = (format!("{cause:#}"), format!("{why:#}"));
        // A log's lines may differ between two failures of one step.
        let is_same = cause.lines().next() == why.lines().next();
        let text = if is_same { why } else { format!("{cause}\nafter that, {why}") };
        Failure::Unsettled(side, Error::msg(text))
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

/// O13: fails if a side that was chosen by hand may not be the one that serves everywhere. A run
/// would otherwise stop one of two sides, and drop its writes.
///
/// `copies` are those with the record's move. Returns whether the choice stands in for an outcome.
fn check_choices(
    world: &mut impl World,
    record: &Record,
    copies: &[&Stored],
    machines: usize,
) -> Result<bool> {
    let chosen = copies.iter().find_map(|copy| copy.chosen_side());
    let Some(chosen) = chosen.filter(|_| !record.phase.is_settled()) else { return Ok(false) };
    let count = |side| {
        let has_side = |copy: &&&Stored| copy.chosen_side().or(copy.known_side()) == Some(side);
        copies.iter().filter(has_side).count()
    };
    if count(chosen.other()) > 0 {
        bail!(
            "etcd's machines follow different sides, so both may have taken writes; see \
             docs/tasks/moving-from-etcd.md#if-both-sides-serve"
        );
    }
    if copies.iter().any(|copy| copy.known_side() == Some(chosen)) {
        return Ok(false);
    }
    if count(chosen) == machines {
        return adopt_choice(world, record, chosen);
    }
    ensure!(
        world.outcome(record).is_ok_and(|outcome| outcome == Some(chosen)),
        "a side was chosen by hand, but not all of etcd's machines are known to have it; run `sudo \
         difato etcd settle` on each, and see \
         docs/tasks/moving-from-etcd.md#if-the-cluster-fails-at-the-commit"
    );
    Ok(false)
}

/// Makes the cluster agree with the side that all machines have, if it has not decided yet. Returns
/// whether the choice must stand in for the outcome.
fn adopt_choice(world: &mut impl World, record: &Record, chosen: Side) -> Result<bool> {
    if chosen == record.side_before() {
        return Ok(true);
    }
    let direction = if chosen == Side::Etcd { Direction::HandBack } else { Direction::TakeOver };
    if world.act(Action::Commit(direction), &mut record.clone()).is_ok() {
        return Ok(false);
    }
    ensure!(
        chosen == Side::Etcd || world.outcome(record)? != Some(Side::Etcd),
        "the front ends were chosen by hand, but the cluster has undone the take-over and dropped \
         its copy; run `sudo difato etcd settle --serve etcd` on each of etcd's machines"
    );
    Ok(true)
}

/// [`majority`] or [`all`].
type Enough = fn(Vec<Result<()>>) -> Result<Vec<()>>;

struct Run<'a, W> {
    world: &'a mut W,
    machines: usize,
    /// The newest copy, with this run's number as `last_run`.
    stored: Stored,
    /// The record with what the steps have added since it was stored.
    record: Record,
    /// The highest run number that this run has read or stored.
    known_run: u64,
    /// The outcome of the record's move, if machines have followed one by themselves.
    followed: Option<Side>,
    /// Whether that is only the operator's choice, with which the cluster may not agree.
    is_by_hand: bool,
}

impl<'a, W: World> Run<'a, W> {
    fn begin(world: &'a mut W) -> Result<Self> {
        let answers = world.connect();
        let machines = answers.len();
        let copies = majority(answers)?;
        let known_run = copies.iter().map(|copy| copy.last_run).max().unwrap_or(0);
        let newest = copies.iter().max_by_key(|copy| copy.version).cloned().unwrap_or_default();
        let record = newest.record.clone();
        world.recognise(&record)?;
        let of_move: Vec<&Stored> =
            copies.iter().filter(|copy| copy.record.move_id == record.move_id).collect();
        let followed = of_move.iter().find_map(|copy| copy.alone).map(|alone| alone.side);
        let is_by_hand = check_choices(world, &record, &of_move, machines)?;
        let stored = Stored { last_run: known_run.saturating_add(1), alone: None, ..newest };
        Ok(Run { world, machines, stored, record, known_run, followed, is_by_hand })
    }

    /// O15: once a hand-back is complete, etcd may have changed in any way. A probe can then fail
    /// for lack of a certificate, so only an etcd that cannot have a quorum counts as failed.
    fn has_etcd_failed(&mut self) -> bool {
        if !self.stored.record.has_restored_etcd() {
            return false;
        }
        let (sign, needed) = match self.phase().is_settled() {
            true => (Sign::Stopped, self.machines.div_ceil(2)),
            false => (Sign::Unhealthy, 1),
        };
        self.world.failed_members(&self.record, sign).is_some_and(|failed| failed >= needed)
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
    fn switch(&mut self, route: Route) -> Result<()> {
        use Action::*;
        let (moving, actions, moved): (_, &[Action], _) = match route {
            Route::FromRunningEtcd => (
                Phase::Taking,
                &[PrepareFrontEnds, Copy, LimitPause, Freeze, StopEtcd, Confirm, TryFrontEnds],
                Phase::Switched,
            ),
            Route::FromFiles => (
                Phase::Taking,
                &[PrepareFrontEnds, LimitPause, StopFailedEtcd, AdoptFiles, TryFrontEnds],
                Phase::Switched,
            ),
            Route::ToEtcd => (
                Phase::Returning,
                &[PrepareWayBack, LimitPause, StopFrontEnds, CloseSpace, Restore],
                Phase::Returned,
            ),
        };
        self.act(Begin(route))?;
        self.record.stage = Stage::Open;
        self.write(moving, all)?;
        actions.iter().try_for_each(|action| self.act(*action))?;
        // O9: from here on, no machine undoes the move without asking the cluster.
        self.record.stage = Stage::Committing;
        self.write(moving, all)?;
        self.act(Commit(route.direction()))?;
        self.write(moved, majority)
    }

    /// O8: learns the outcome of a move that may have been committed.
    fn decide(&mut self) -> Result<()> {
        let side = match self.followed {
            Some(side) => side,
            None => self.world.undo(&self.record)?,
        };
        // The cluster may not agree with an operator's choice, so the record alone counts.
        if self.is_by_hand {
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
