//! A machine of the model that settles by itself (O9), and an operator who chooses its side (O13).

use anyhow::{Result, bail};

use super::{Broken, FrontEnd, MACHINES, Model};
use crate::etcd::takeover::order::alone::{self, Trouble};
use crate::etcd::takeover::record::{Alone, Phase, Record, Side, Stored};

impl Model {
    /// The timers of the first machines run out. etcd's quorum takes a second round.
    pub(in super::super) fn run_timers(&mut self, machines: usize) {
        (0..machines).chain(0..machines).for_each(|at| self.run_timer(at));
    }

    pub(super) fn run_timer(&mut self, at: usize) {
        let machine = &self.machines[at];
        if machine.stored.is_due() && !machine.is_down {
            let is_unknown = self.cluster_is_down && machine.stored.known_side().is_none();
            let guesses = is_unknown && self.breaks(Broken::O9Guesses);
            let _ = self.settle(at, guesses.then(|| machine.stored.record.side_before()));
        }
    }

    /// `difato etcd settle` on one machine.
    fn settle(&mut self, at: usize, by_hand: Option<Side>) -> Result<Option<Side>, Trouble> {
        let mut stored = self.machines[at].stored.clone();
        self.machines[at].holder = 0;
        self.end_pause(at);
        alone::settle(&mut Timer(self, at), &mut stored, by_hand)
    }

    /// Whether a machine starts neither side, and asks for an operator.
    pub(in super::super) fn needs_operator(&self) -> bool {
        let stored = self.machines.iter().map(|machine| &machine.stored);
        stored.into_iter().any(|own| own.is_due() && own.known_side().is_none())
    }

    /// The manual's last resort: ask every machine, and choose etcd only if none knows the outcome.
    pub(in super::super) fn follow_last_resort(&mut self) {
        let known = self.machines.iter().find_map(|machine| machine.stored.known_side());
        let side = known.filter(|_| !self.breaks(Broken::O13Unasked)).unwrap_or(Side::Etcd);
        self.is_overruled = known.is_none();
        self.choose_everywhere(side);
    }

    /// Whether no machine knows the outcome. The operator may then choose either side.
    pub(in super::super) fn knows_nothing(&self) -> bool {
        self.machines.iter().all(|machine| machine.stored.known_side().is_none())
    }

    pub(in super::super) fn choose_on(&mut self, at: usize, side: Side) {
        let _ = self.settle(at, Some(side));
    }

    /// Returns how many machines have refused. Each of those must have named the other side.
    pub(in super::super) fn choose_everywhere(&mut self, side: Side) -> usize {
        let mut refusals = 0;
        for at in (0..MACHINES).chain(0..MACHINES) {
            let before = self.state();
            let is_known = self.machines[at].stored.known_side() == Some(side.other());
            if let Err(Trouble::KnownOutcome(right)) = self.settle(at, Some(side)) {
                assert_eq!((right, self.state()), (side.other(), before));
                refusals += 1;
            } else {
                assert!(!is_known, "a choice against a known outcome was taken");
            }
        }
        refusals / 2
    }

    /// Whether the cluster has heard from machines of both sides.
    pub(in super::super) fn reports_split(&self) -> bool {
        [true, false].iter().all(|follows| self.reports.contains(&Some(*follows)))
    }
}

struct Timer<'a>(&'a mut Model, usize);

impl alone::Machine for Timer<'_> {
    fn save(&mut self, stored: &Stored) -> Result<()> {
        self.0.machines[self.1].stored = stored.clone();
        Ok(())
    }

    fn undo(&mut self, record: &Record) -> Result<Option<Side>> {
        self.0.reach_cluster()?;
        Ok(self.0.decide(record.move_id, false))
    }

    fn outcome(&mut self, record: &Record) -> Result<Option<Side>> {
        self.0.reach_cluster()?;
        self.0.outcome_of(record)
    }

    fn follow(&mut self, record: &Record, alone: Alone) -> Result<()> {
        let Timer(model, at) = self;
        if alone.corrects_choice {
            let machine = &mut model.machines[*at];
            (machine.etcd_is_disabled, machine.front_end) = (true, FrontEnd::Off);
        }
        let followed = match record.phase {
            Phase::Taking => model.start(*at, Side::Etcd).and_then(|()| model.set_alarm(false)),
            Phase::Switched | Phase::Returning => model.start(*at, Side::FrontEnds),
            Phase::Returned => model.start_restored(*at),
            Phase::Etcd | Phase::Serving | Phase::HandedBack => bail!("nothing is due"),
        };
        model.write(false);
        followed
    }

    fn report(&mut self, _: &Record, follows_outcome: bool) -> Result<()> {
        self.0.reach_cluster()?;
        self.0.reports[self.1] = Some(follows_outcome || self.0.breaks(Broken::O13Unreported));
        Ok(())
    }
}
