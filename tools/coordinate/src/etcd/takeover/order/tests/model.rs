//! Three of etcd's machines and the cluster, with a fault at one step of a run.
//!
//! The model has no processes: whatever is enabled counts as running, as it would after a reboot.
//! Between any two steps, programs write wherever they can. A broken promise is a panic.

mod actions;
mod machine;
pub(super) mod time;

use anyhow::{Context, Result, ensure};

use self::time::{Clock, SSH_PATIENCE_S, Timers};
use crate::etcd::takeover::order::Direction::{self, HandBack, TakeOver};
use crate::etcd::takeover::order::{Action, Failure, Sign, World, run};
use crate::etcd::takeover::record::{Phase, Record, Rights, Side, Stage, Stored};

pub(super) const MACHINES: usize = 3;
/// The client that the operator shuts out of the space.
const FORMER_USER: u32 = 9;
/// How long a command is stuck.
const STUCK_S: u64 = 90;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    Fails,
    /// The step takes effect, but seems to fail.
    LosesAnswer,
    /// The command ends before the step.
    Killed,
    /// This machine answers no more in this run.
    Loses(usize),
    /// It also reaches neither its peers nor the cluster, and a step waits for it.
    Vanishes(usize),
    /// The command hangs before the step, but goes on sending heartbeats.
    Stuck,
    /// etcd ends on all machines, and cannot start again.
    EtcdBreaks,
    /// etcd can no longer start on this machine.
    MemberBreaks(usize),
    /// Somebody changes a user of etcd, which the alarm lets pass.
    ChangesUser,
    /// The cluster answers no more in this run.
    ClusterFails,
    /// The run sleeps before the step, while the timers of so many machines run out.
    SleepsPastTimers(usize),
    /// It sleeps while a colleague runs this command, and then that one.
    SleepsPastColleague(Direction, Direction),
}

/// A rule that the model breaks on purpose.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Broken {
    /// The opening phase is not recorded before its steps.
    O1Record,
    /// A run writes without announcing its number.
    O2Number,
    O3NoStop,
    O4NoComparison,
    O5NoThaw,
    O6NoClosing,
    /// A take-over empties a space that is in use.
    O7Empties,
    /// A later decision replaces the first.
    O8Overwrites,
    /// Undoing a move also reverts the operator's changes of the rights.
    O8RevertsAll,
    /// The machines are not told that a commit may come.
    O9Unprepared,
    /// A machine that cannot learn the outcome takes it for undone.
    O9Guesses,
    /// A run goes on with a machine that another has locked.
    O10Machines,
    /// The cluster takes the steps of a move that is over.
    O10Space,
    /// The new side is not tried.
    O11Untried,
    /// A front end that somebody starts does not look at its machine.
    O12Unchecked,
    /// The last resort does not begin by asking every machine.
    O13Unasked,
    /// A machine reports that it has settled, whichever side it serves.
    O13Unreported,
    /// Heartbeats move the deadline on.
    O14Deadline,
    /// The machines do not learn that one of them is silent.
    O14Silence,
    /// A run that finds a pause gets no deadline.
    O14LaterRun,
    /// The space is reopened without a look at etcd's files.
    O15Uncompared,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum FrontEnd {
    #[default]
    Off,
    Held,
    Serves,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Machine {
    stored: Stored,
    /// The run that has locked it last, or 0 for its timer.
    holder: u64,
    pub(super) is_down: bool,
    has_vanished: bool,
    timers: Timers,
    etcd_is_disabled: bool,
    front_end: FrontEnd,
    /// Indices into [`Model::etcds`].
    folder: usize,
    restored: Option<usize>,
    /// The side that is misconfigured here.
    pub(super) cannot_start: Option<Side>,
}

/// The data of one etcd cluster. Data is the number of writes that it includes.
#[derive(Clone, Debug, Default)]
struct Etcd {
    data: u64,
    has_alarm: bool,
}

#[derive(Clone, Copy, Debug)]
struct Move {
    id: u64,
    direction: Direction,
    outcome: Option<Side>,
    /// Whether an undoing admits [`FORMER_USER`].
    if_undone: bool,
}

/// What one run knows and suffers.
#[derive(Clone, Debug, Default)]
struct Command {
    number: u64,
    steps: usize,
    fault: Option<(usize, Fault)>,
    is_running: bool,
    is_killed: bool,
    /// Whether ssh has given up on the machine that has vanished.
    has_waited: bool,
    /// The state at its waking, if a colleague has changed the machines meanwhile.
    overtaken_in: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    pub(super) machines: [Machine; MACHINES],
    etcds: Vec<Etcd>,
    space: Option<u64>,
    is_open: bool,
    /// Whether a front end has served since the space was opened.
    has_requests: bool,
    /// Whether the rights of the open space include [`FORMER_USER`], and whether they must not.
    admits_former_user: bool,
    has_shut_out: bool,
    /// Whether the operator has chosen a side without the cluster, whose space may be open.
    is_overruled: bool,
    /// Whether the operator has gone against the manual, so that no promise holds.
    pub(super) is_split: bool,
    /// Whether each machine has told the cluster that it follows the outcome.
    reports: [Option<bool>; MACHINES],
    etcd_is_broken: bool,
    clock: Clock,
    /// Whether runs leave the records of release 0.5.0, which name no move in the cluster.
    pub(super) skips_moves: bool,
    latest: Option<Move>,
    pub(super) cluster_is_down: bool,
    answered: u64,
    runs: u64,
    command: Command,
    pub(super) broken: Option<Broken>,
}

impl Model {
    pub(super) fn new(broken: Option<Broken>) -> Model {
        Model { etcds: vec![Etcd::default()], broken, ..Model::default() }
    }

    fn breaks(&self, rule: Broken) -> bool {
        self.broken == Some(rule)
    }

    pub(super) fn is_killed(&self) -> bool {
        self.command.is_killed
    }

    pub(super) fn steps(&self) -> usize {
        self.command.steps
    }

    /// The etcd cluster that has a quorum.
    fn quorum(&self) -> Option<usize> {
        let running = self.machines.iter().filter(|it| !it.etcd_is_disabled && !it.has_vanished);
        let count = |folder| running.clone().filter(|it| it.folder == folder).count();
        (0..self.etcds.len()).find(|folder| count(*folder) * 2 > MACHINES && !self.etcd_is_broken)
    }

    /// Checks the invariants, and returns whether the write was answered.
    pub(super) fn write(&mut self, passes_alarm: bool) -> bool {
        if self.is_split {
            return false;
        }
        let is_open = self.is_open && !self.is_overruled;
        assert!(!(is_open && self.admits_former_user && self.has_shut_out), "old rights are back");
        let any_etcd = self.machines.iter().any(|it| !it.etcd_is_disabled);
        let any_front_end = self.machines.iter().any(|it| it.front_end == FrontEnd::Serves);
        assert!(!(any_etcd && (any_front_end || is_open)), "both may serve: {self:?}");
        self.has_requests = is_open && (self.has_requests || any_front_end);
        let data = match self.quorum() {
            Some(at) if passes_alarm || !self.etcds[at].has_alarm => &mut self.etcds[at].data,
            // A request may be on its way when its front end stops.
            _ if self.has_requests => self.space.as_mut().expect("an open space has data"),
            _ => return false,
        };
        assert_eq!(*data, self.answered, "a write is lost after {:?}", self.command.fault);
        *data += 1;
        self.answered += 1;
        let is_reached = |it: &Machine| it.front_end == FrontEnd::Serves && !it.has_vanished;
        any_etcd || self.machines.iter().any(is_reached)
    }

    /// The operator changes the rights of the space, if its front ends have the data.
    pub(super) fn shut_out_a_user(&mut self) {
        if !self.is_open {
            return;
        }
        (self.admits_former_user, self.has_shut_out) = (false, true);
        let keeps_later_rights = !self.breaks(Broken::O8RevertsAll);
        self.latest.iter_mut().filter(|_| keeps_later_rights).for_each(|it| it.if_undone = false);
    }

    /// All that a run can change.
    pub(super) fn state(&self) -> String {
        let machine = |it: &Machine| {
            let Stored { last_run, version, alone, record, .. } = &it.stored;
            let stored = (*last_run, *version, *alone, record.phase, record.stage, record.move_id);
            let stored = (stored, record.token.is_empty(), record.rights.clone());
            (stored, it.etcd_is_disabled, it.front_end, it.folder, it.restored)
        };
        let alarms = Vec::from_iter(self.etcds.iter().map(|it| it.has_alarm));
        format!("{:?}", (self.machines.each_ref().map(machine), alarms, self.is_open, self.latest))
    }

    /// Equal for two models that go on in the same way.
    pub(super) fn key(&self) -> String {
        let is_current = |data| data == self.answered;
        let etcds = Vec::from_iter(self.etcds.iter().map(|it| is_current(it.data)));
        let rest = (etcds, self.space.map(is_current), self.is_killed(), self.etcd_is_broken);
        let timers = self.machines.each_ref().map(|machine| &machine.timers);
        format!("{}{rest:?}{timers:?}{}", self.state(), self.longest_outage())
    }

    fn suffer(&mut self, fault: Fault) {
        match fault {
            Fault::Killed => self.command.is_killed = true,
            Fault::Loses(machine) => self.machines[machine].is_down = true,
            Fault::Vanishes(at) => {
                (self.machines[at].is_down, self.machines[at].has_vanished) = (true, true)
            }
            Fault::Stuck => self.wait(STUCK_S),
            Fault::EtcdBreaks => self.etcd_is_broken = true,
            Fault::MemberBreaks(at) => self.machines[at].cannot_start = Some(Side::Etcd),
            Fault::ClusterFails => self.cluster_is_down = true,
            Fault::SleepsPastTimers(machines) => self.run_timers(machines),
            Fault::SleepsPastColleague(first, second) => {
                let last_run = |model: &Model| model.machines[0].stored.last_run;
                let (own, before) = (self.command.clone(), last_run(self));
                *self = self.after(first, None).0.after(second, None).0;
                // Before its first step, a run has seen nothing that could be outdated.
                let overtaken_in = (own.steps > 1 && last_run(self) > before).then(|| self.state());
                self.command = Command { overtaken_in, ..own };
            }
            Fault::Fails | Fault::LosesAnswer | Fault::ChangesUser => {}
        }
    }

    fn step<T>(&mut self, effect: impl FnOnce(&mut Model) -> Result<T>) -> Result<T> {
        let Command { fault, steps, .. } = self.command;
        let fault = fault.filter(|(at, _)| *at == steps).map(|(_, fault)| fault);
        self.command.steps += 1;
        self.write(fault == Some(Fault::ChangesUser));
        fault.into_iter().for_each(|fault| self.suffer(fault));
        ensure!(!self.command.is_killed && fault != Some(Fault::Fails), "failed");
        let result = effect(self);
        ensure!(fault != Some(Fault::LosesAnswer), "no answer");
        result
    }

    fn has(&self, machine: usize) -> bool {
        let Machine { holder, is_down, .. } = self.machines[machine];
        !is_down && (holder == self.command.number || self.breaks(Broken::O10Machines))
    }

    fn each<T>(&mut self, effect: impl Fn(&mut Model, usize) -> Result<T>) -> Vec<Result<T>> {
        let on = |model: &mut Model, at: usize| {
            if model.machines[at].has_vanished && !model.command.has_waited {
                model.command.has_waited = true;
                model.wait(SSH_PATIENCE_S);
            }
            ensure!(model.has(at), "unreachable");
            effect(model, at)
        };
        (0..MACHINES).map(|at| self.step(|model| on(model, at))).collect()
    }

    fn all(&mut self, effect: impl Fn(&mut Model, usize) -> Result<()>) -> Result<()> {
        self.each(effect).into_iter().collect()
    }

    fn ask_cluster<T>(&mut self, effect: impl FnOnce(&mut Model) -> Result<T>) -> Result<T> {
        self.step(|model| model.reach_cluster().and_then(|()| effect(model)))
    }

    fn reach_cluster(&self) -> Result<()> {
        ensure!(!self.cluster_is_down, "the cluster is down");
        Ok(())
    }

    /// The check of the cluster, and that of a machine before it disturbs whoever serves.
    fn check_undecided(&self, record: &Record) -> Result<()> {
        let Some(id) = record.move_id else { return Ok(()) };
        self.reach_cluster()?;
        let is_undecided = self.latest.is_some_and(|it| it.id == id && it.outcome.is_none());
        ensure!(is_undecided || self.breaks(Broken::O10Space), "overtaken");
        Ok(())
    }

    /// What the service does with `Commit` and `Undo`.
    fn decide(&mut self, id: Option<u64>, commits: bool) -> Option<Side> {
        let overwrites = self.breaks(Broken::O8Overwrites);
        let own = self.latest.as_mut().filter(|it| Some(it.id) == id)?;
        if own.outcome.is_none() || overwrites {
            self.is_open = commits == (own.direction == TakeOver);
            own.outcome = Some(if self.is_open { Side::FrontEnds } else { Side::Etcd });
            self.space = self.space.filter(|_| commits || own.direction == HandBack);
            match (commits, own.direction) {
                (false, HandBack) => self.admits_former_user = own.if_undone,
                // A take-over gives the rights of its plan.
                (true, TakeOver) => (self.admits_former_user, self.has_shut_out) = (true, false),
                _ => {}
            }
        }
        own.outcome
    }

    fn outcome_of(&self, record: &Record) -> Result<Option<Side>> {
        let own = self.latest.filter(|latest| Some(latest.id) == record.move_id);
        own.map(|own| own.outcome.context("undecided")).transpose()
    }

    /// Reads the latest move, and then makes sure that the run still has a machine.
    fn latest_while_locked(&mut self) -> Result<Option<u64>> {
        let latest = self.ask_cluster(|model| Ok(model.latest.map(|it| it.id)))?;
        ensure!(self.each(|_, _| Ok(())).iter().any(Result::is_ok), "no machine answers");
        Ok(latest)
    }

    fn begin(&mut self, direction: Direction, if_undone: Option<&Rights>) -> Result<Option<u64>> {
        if self.skips_moves {
            return Ok(None);
        }
        let after = self.latest_while_locked()?;
        self.ask_cluster(|model| Ok(model.decide(after, false)))?;
        self.ask_cluster(|model| {
            ensure!(model.latest.map(|it| it.id) == after, "overtaken");
            let id = after.unwrap_or(0) + 1;
            let present = model.admits_former_user;
            let if_undone = if_undone.map_or(present, |rights| rights.lets_write(FORMER_USER));
            model.latest = Some(Move { id, direction, outcome: None, if_undone });
            Ok(Some(id))
        })
    }

    fn start(&mut self, at: usize, side: Side) -> Result<()> {
        let machine = &mut self.machines[at];
        ensure!(machine.cannot_start != Some(side), "it does not start");
        match side {
            Side::Etcd => (machine.front_end, machine.etcd_is_disabled) = (FrontEnd::Off, false),
            Side::FrontEnds => machine.front_end = FrontEnd::Serves,
        }
        ensure!(side == Side::FrontEnds || !self.etcd_is_broken, "its unit has failed");
        Ok(())
    }

    fn start_restored(&mut self, at: usize) -> Result<()> {
        self.machines[at].folder = self.machines[at].restored.expect("it was restored");
        self.start(at, Side::Etcd)
    }

    fn set_alarm(&mut self, has_alarm: bool) -> Result<()> {
        let at = self.quorum().context("etcd has no quorum")?;
        self.etcds[at].has_alarm =
            has_alarm || (self.etcds[at].has_alarm && self.breaks(Broken::O5NoThaw));
        Ok(())
    }

    /// Somebody starts the unit of each front end, as an upgrade may.
    pub(super) fn start_front_ends_by_hand(&mut self) {
        for at in 0..MACHINES {
            let machine = &self.machines[at];
            let is_refused = machine.stored.own_record().side() != Some(Side::FrontEnds);
            if !is_refused || self.breaks(Broken::O12Unchecked) {
                self.machines[at].front_end = FrontEnd::Serves;
            }
        }
        self.write(false);
    }

    /// The state when a run ends. What has failed in it stays down.
    pub(super) fn at_end_of(
        &self,
        direction: Direction,
        fault: Option<(usize, Fault)>,
    ) -> (Model, Result<(), Failure>) {
        let mut model = Model { runs: self.runs + 1, ..self.clone() };
        model.command =
            Command { number: model.runs, fault, is_running: true, ..Command::default() };
        let result = run(&mut model, direction);
        model.command.is_running = false;
        (model, result)
    }

    /// The state after a run, with everything up again, and whether the run has succeeded.
    pub(super) fn after(
        &self,
        direction: Direction,
        fault: Option<(usize, Fault)>,
    ) -> (Model, bool) {
        let (mut model, result) = self.at_end_of(direction, fault);
        let has_slept = matches!(fault, Some((_, Fault::SleepsPastColleague(..))));
        match (&result, &model.command.overtaken_in) {
            (_, Some(state)) => assert_eq!(model.state(), *state, "an overtaken run has acted"),
            // The probe decides what such a run reports.
            _ if has_slept || model.etcd_is_broken => {}
            (Ok(()), _) => model.assert_served(direction.goal()),
            (Err(Failure::Undone(_)), _) if direction == TakeOver => {
                model.assert_served(Side::Etcd)
            }
            (Err(Failure::Undone(_)), _) => model.assert_served(Side::FrontEnds),
            (Err(_), _) => {}
        }
        for machine in &mut model.machines {
            (machine.is_down, machine.has_vanished) = (false, false);
        }
        model.cluster_is_down = false;
        (model, result.is_ok())
    }

    pub(super) fn assert_served(&mut self, side: Side) {
        for machine in &self.machines {
            let has_front_end = machine.front_end != FrontEnd::Off;
            assert_eq!(
                [has_front_end, machine.etcd_is_disabled],
                [side == Side::FrontEnds; 2],
                "{self:?}"
            );
        }
        assert!(self.write(false), "{self:?}");
    }

    pub(super) fn assert_one_side_serves_everywhere(&mut self) {
        self.assert_served(if self.machines[0].etcd_is_disabled {
            Side::FrontEnds
        } else {
            Side::Etcd
        });
    }
}

impl World for Model {
    /// The model takes the machines in one step, as a run that sleeps in between loses none.
    fn connect(&mut self) -> Vec<Result<Stored>> {
        let number = self.command.number;
        let _ = self.step(|model| {
            for at in 0..MACHINES {
                if !model.machines[at].is_down {
                    model.machines[at].holder = number;
                    model.limit_later_run(at);
                }
            }
            Ok(())
        });
        let copies = self.each(|model, at| Ok(model.machines[at].stored.clone()));
        for (machine, copy) in self.machines.iter_mut().zip(&copies) {
            if copy.is_err() && machine.holder == number {
                machine.holder = 0;
            }
        }
        copies
    }

    fn recognise(&mut self, _: &Record) -> Result<()> {
        Ok(())
    }

    fn store(&mut self, stored: &Stored) -> Vec<Result<()>> {
        let mut stored = stored.clone();
        if self.skips_moves {
            stored.record.stage = Stage::Open;
        }
        let Record { phase, stage, .. } = stored.record;
        let is_announcement = stored.version.0 != stored.last_run;
        let is_skipped = match self.broken {
            Some(Broken::O1Record) => {
                matches!(phase, Phase::Taking | Phase::Returning) && stage == Stage::Open
            }
            Some(Broken::O2Number) => is_announcement,
            Some(Broken::O9Unprepared) => {
                stage == Stage::Committing && stored.record.side().is_none()
            }
            _ => false,
        };
        self.each(|model, at| {
            for other in model.machines.iter().map(|machine| &machine.stored) {
                let is_same = other.record.phase == phase;
                assert!(is_same || other.version != stored.version, "one version has two records");
            }
            let own = &mut model.machines[at].stored;
            if !is_skipped {
                *own = own.replaced_by(stored.clone());
            }
            if phase.is_settled() {
                model.end_pause(at);
            }
            Ok(())
        })
    }

    fn act(&mut self, action: Action, record: &mut Record) -> Result<()> {
        self.take(action, record)
    }

    fn undo(&mut self, record: &Record) -> Result<Side> {
        self.ask_cluster(|model| model.decide(record.move_id, false).context("unknown"))
    }

    fn outcome(&mut self, record: &Record) -> Result<Option<Side>> {
        self.ask_cluster(|model| model.outcome_of(record))
    }

    fn failed_members(&mut self, _: &Record, sign: Sign) -> Option<usize> {
        let has_all = self.each(|_, _| Ok(())).iter().all(Result::is_ok);
        let all_fail = self.etcd_is_broken || (sign == Sign::Unhealthy && self.quorum().is_none());
        let is_down = |machine: &&Machine| machine.etcd_is_disabled || all_fail;
        has_all.then(|| self.machines.iter().filter(is_down).count())
    }
}
