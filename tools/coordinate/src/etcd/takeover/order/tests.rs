//! Runs the real order against three modelled machines, with each kind of fault at each step.
//!
//! The model has no processes: whatever is enabled counts as running, as it would after a reboot.
//! Between any two steps, programs write wherever they can.

use anyhow::{bail, ensure};

use super::Direction::{HandBack, TakeOver};
use super::*;

const MACHINES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Fails,
    /// The step takes effect, but seems to fail.
    LosesAnswer,
    /// The command ends before the step.
    Killed,
    /// This machine answers no more in this run.
    Loses(usize),
    /// Somebody changes a user of etcd, which the alarm lets pass.
    ChangesUser,
}

const FAULTS: [Fault; 7] = [
    Fault::Fails,
    Fault::LosesAnswer,
    Fault::Killed,
    Fault::Loses(0),
    Fault::Loses(1),
    Fault::Loses(2),
    Fault::ChangesUser,
];

#[derive(Clone, Debug, Default)]
struct Machine {
    stored: Stored,
    is_locked: bool,
    is_down: bool,
    etcd_is_disabled: bool,
    has_front_end: bool,
    /// Indices into [`Model::etcds`].
    folder: usize,
    restored: Option<usize>,
}

/// The data of one etcd cluster. Data is the number of writes that it includes.
#[derive(Clone, Debug, Default)]
struct Etcd {
    data: u64,
    has_alarm: bool,
}

#[derive(Clone, Debug, Default)]
struct Model {
    machines: [Machine; MACHINES],
    etcds: Vec<Etcd>,
    space: Option<u64>,
    is_open: bool,
    answered: u64,
    steps: usize,
    fault: Option<(usize, Fault)>,
    is_killed: bool,
}

impl Model {
    /// The etcd cluster that has a quorum.
    fn quorum(&self) -> Option<usize> {
        let running = self.machines.iter().filter(|it| !it.etcd_is_disabled);
        let count = |folder| running.clone().filter(|it| it.folder == folder).count();
        (0..self.etcds.len()).find(|folder| count(*folder) * 2 > MACHINES)
    }

    /// Checks the invariants, and returns whether the write was answered.
    fn write(&mut self, passes_alarm: bool) -> bool {
        let any_etcd = self.machines.iter().any(|it| !it.etcd_is_disabled);
        let any_front_end = self.machines.iter().any(|it| it.has_front_end);
        assert!(!(any_etcd && (any_front_end || self.is_open)), "both may serve: {self:?}");
        let data = match self.quorum() {
            Some(at) if passes_alarm || !self.etcds[at].has_alarm => &mut self.etcds[at].data,
            // A request may be on its way when its front end stops.
            _ if self.is_open => self.space.as_mut().expect("an open space has data"),
            _ => return false,
        };
        assert_eq!(*data, self.answered, "a write is lost after {:?}", self.fault);
        *data += 1;
        self.answered += 1;
        any_etcd || any_front_end
    }

    fn step<T>(&mut self, effect: impl FnOnce(&mut Model) -> Result<T>) -> Result<T> {
        let fault = self.fault.filter(|(at, _)| *at == self.steps).map(|(_, fault)| fault);
        self.steps += 1;
        self.write(fault == Some(Fault::ChangesUser));
        self.is_killed |= fault == Some(Fault::Killed);
        if let Some(Fault::Loses(machine)) = fault {
            self.machines[machine].is_down = true;
        }
        ensure!(!self.is_killed && fault != Some(Fault::Fails), "failed");
        let result = effect(self);
        ensure!(fault != Some(Fault::LosesAnswer), "no answer");
        result
    }

    fn each<T>(&mut self, effect: impl Fn(&mut Machine) -> T) -> Vec<Result<T>> {
        let on = |machine: &mut Machine| {
            ensure!(machine.is_locked && !machine.is_down, "unreachable");
            Ok(effect(machine))
        };
        (0..MACHINES).map(|at| self.step(|model| on(&mut model.machines[at]))).collect()
    }

    fn all(&mut self, effect: impl Fn(&mut Machine)) -> Result<()> {
        self.each(effect).into_iter().collect()
    }

    fn change_data(&mut self, action: Action) -> Result<()> {
        match (action, self.quorum()) {
            (Action::ReserveSpace | Action::DiscardCopy, _) => self.space = None,
            (Action::OpenSpace, _) => self.is_open = true,
            (Action::CloseSpace, _) => self.is_open = false,
            (Action::ForgetFrontEnds, _) => {}
            (Action::Confirm, _) => {
                ensure!(self.space == Some(self.etcds[self.machines[0].folder].data), "differs");
            }
            (Action::Freeze, Some(at)) => self.etcds[at].has_alarm = true,
            (Action::Thaw, Some(at)) => self.etcds[at].has_alarm = false,
            (Action::Copy, Some(at)) => self.space = Some(self.etcds[at].data),
            _ => bail!("etcd has no quorum"),
        }
        Ok(())
    }

    fn after(&self, direction: Direction, fault: Option<(usize, Fault)>) -> (Model, bool) {
        let mut model = Model { steps: 0, fault, is_killed: false, ..self.clone() };
        let result = run(&mut model, direction);
        match result {
            Ok(()) => model.assert_served(direction == TakeOver),
            Err(Failure::Undone(_)) => model.assert_served(direction == HandBack),
            Err(_) => {}
        }
        model.machines.iter_mut().for_each(|machine| machine.is_down = false);
        (model, result.is_ok())
    }

    fn assert_served(&mut self, by_front_ends: bool) {
        for machine in &self.machines {
            assert_eq!([machine.has_front_end, machine.etcd_is_disabled], [by_front_ends; 2]);
        }
        assert!(self.write(false), "{self:?}");
    }

    /// The outcomes of a run with one of these faults at one of its steps.
    fn after_each(&self, direction: Direction, faults: &[Fault]) -> Vec<Model> {
        let steps = 0..self.after(direction, None).0.steps;
        let cases = steps.flat_map(|step| faults.iter().map(move |fault| (step, *fault)));
        cases.map(|case| self.after(direction, Some(case)).0).collect()
    }

    fn without(&self, machine: usize) -> Model {
        let mut model = self.clone();
        model.machines[machine].is_down = true;
        model
    }

    fn assert_both_commands_succeed(&self) {
        assert!(self.after(TakeOver, None).1 && self.after(HandBack, None).1, "{self:?}");
    }
}

impl World for Model {
    fn connect(&mut self) -> Vec<Result<Stored>> {
        self.machines.iter_mut().for_each(|machine| machine.is_locked = true);
        let copies = self.each(|machine| machine.stored.clone());
        for (machine, copy) in self.machines.iter_mut().zip(&copies) {
            machine.is_locked = copy.is_ok();
        }
        copies
    }

    fn recognise(&mut self, _: &Record) -> Result<()> {
        Ok(())
    }

    fn store(&mut self, stored: &Stored) -> Vec<Result<()>> {
        for other in self.machines.iter().map(|machine| &machine.stored) {
            let is_same = other.record.phase == stored.record.phase;
            assert!(is_same || other.version != stored.version, "one version has two records");
        }
        self.each(|machine| machine.stored = stored.clone())
    }

    fn act(&mut self, action: Action, _: &mut Record) -> Result<()> {
        match action {
            Action::Plan(_) | Action::PrepareFrontEnds | Action::PrepareWayBack => self.all(|_| {}),
            Action::StopEtcd => self.all(|it| it.etcd_is_disabled = true),
            Action::ResumeEtcd => self.all(|it| it.etcd_is_disabled = false),
            Action::StartFrontEnds => self.all(|it| it.has_front_end = true),
            Action::StopFrontEnds => self.all(|it| it.has_front_end = false),
            Action::Restore => {
                let folder = self.etcds.len();
                self.etcds.push(Etcd { data: self.space.unwrap(), has_alarm: false });
                self.all(|it| it.restored = Some(folder))
            }
            Action::DiscardRestored => self.all(|it| it.restored = None),
            Action::StartRestored => self.all(|it| {
                it.folder = it.restored.unwrap();
                it.etcd_is_disabled = false;
            }),
            _ => self.step(|model| model.change_data(action)),
        }
    }
}

/// A take-over, its way back, and a take-over after that, each with the state before it.
fn moves() -> [(Model, Direction); 3] {
    let first = Model { etcds: vec![Etcd::default()], ..Model::default() };
    let taken = first.after(TakeOver, None).0;
    let back = taken.after(HandBack, None).0;
    [(first, TakeOver), (taken, HandBack), (back, TakeOver)]
}

#[test]
fn o5_a_run_that_fails_at_any_step_leaves_one_side_serving() {
    for (start, direction) in moves() {
        for mut model in start.after_each(direction, &FAULTS) {
            assert!(model.is_killed || model.write(false), "{model:?}");
            model.assert_both_commands_succeed();
        }
    }
}

#[test]
fn o5_a_second_run_of_either_command_may_fail_at_any_step_too() {
    for (start, direction) in moves() {
        for killed in start.after_each(direction, &[Fault::Killed]) {
            for second in [TakeOver, HandBack] {
                let outcomes = killed.after_each(second, &FAULTS);
                outcomes.iter().for_each(Model::assert_both_commands_succeed);
            }
        }
    }
}

#[test]
fn o2_runs_that_reach_different_majorities_agree() {
    for (start, direction) in moves() {
        for killed in start.after_each(direction, &[Fault::Killed]) {
            let second = |down| killed.without(down).after_each(direction, &[Fault::Killed]);
            for twice in (0..MACHINES).flat_map(second) {
                for down in 0..MACHINES {
                    let mut model = twice.without(down).after(direction, None).0;
                    assert!(model.write(false), "two machines are enough: {model:?}");
                    model.assert_both_commands_succeed();
                }
            }
        }
    }
}
