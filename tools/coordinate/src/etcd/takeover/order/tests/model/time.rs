//! The model's clock, and the timers of its machines (O9, O14).
//!
//! A step takes no time, unless it waits for a machine that has vanished or the command is stuck.
//! Programs try to write once a second. The command here never ends a wait early, so the bound on
//! an outage rests on the machines alone.

use super::{Broken, MACHINES, Model};
use crate::etcd::limits::LEAST_PAUSE_DEADLINE;
use crate::etcd::takeover::agent::MAX_SILENCE;
use crate::etcd::takeover::settler::GRACE;

pub(in super::super) const DEADLINE_S: u64 = LEAST_PAUSE_DEADLINE.as_secs();
pub(in super::super) const SILENCE_S: u64 = MAX_SILENCE.as_secs();
/// How long ssh waits for a machine that has vanished.
pub(super) const SSH_PATIENCE_S: u64 = 75;

/// The times that one machine keeps. A reboot drops them.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    deadline: Option<u64>,
    loss: Option<u64>,
    /// Since when no run has had the lock.
    free_since: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Clock {
    now: u64,
    /// When the command has last heard from all machines.
    all_heard: u64,
    /// For how many seconds nobody has served, although a majority could reach the cluster.
    outage: u64,
    longest_outage: u64,
}

impl Model {
    pub(in super::super) fn longest_outage(&self) -> u64 {
        self.clock.longest_outage
    }

    pub(super) fn limit_pause(&mut self, at: usize) {
        let (now, timers) = (self.clock.now, &mut self.machines[at].timers);
        (timers.deadline, timers.loss) = (Some(now + DEADLINE_S), Some(now + SILENCE_S));
    }

    /// A run claims the machine.
    pub(super) fn limit_later_run(&mut self, at: usize) {
        let is_limited = !self.breaks(Broken::O14LaterRun);
        let machine = &mut self.machines[at];
        if is_limited && machine.stored.may_be_paused() && machine.timers.deadline.is_none() {
            (machine.timers.deadline, machine.timers.loss) =
                (Some(self.clock.now + DEADLINE_S), None);
        }
    }

    pub(super) fn end_pause(&mut self, at: usize) {
        self.machines[at].timers.deadline = None;
    }

    pub(in super::super) fn reboot_all(&mut self) {
        for machine in &mut self.machines {
            (machine.timers, machine.holder) = (Timers::default(), 0);
        }
    }

    pub(in super::super) fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.clock.now += 1;
            self.send_pulses();
            let due: Vec<usize> = (0..MACHINES).filter(|at| self.is_timer_due(*at)).collect();
            // etcd's quorum takes a second round.
            due.iter().chain(&due).for_each(|at| self.run_timer(*at));

            let reaching = self.machines.iter().filter(|machine| !machine.is_down).count();
            let could_serve = !self.cluster_is_down && reaching * 2 > MACHINES;
            let is_out = !self.write(false) && could_serve;
            self.clock.outage = if is_out { self.clock.outage + 1 } else { 0 };
            self.clock.longest_outage = self.clock.longest_outage.max(self.clock.outage);
        }
    }

    fn send_pulses(&mut self) {
        let hears_all = self.machines.iter().all(|machine| !machine.has_vanished);
        if hears_all || self.breaks(Broken::O14Silence) {
            self.clock.all_heard = self.clock.now;
        }
        let lengthens = self.breaks(Broken::O14Deadline);
        let held: Vec<usize> = (0..MACHINES).filter(|at| self.is_held(*at)).collect();
        for at in held {
            let timers = &mut self.machines[at].timers;
            timers.loss = timers.loss.map(|_| self.clock.all_heard + SILENCE_S);
            timers.deadline = timers.deadline.map(|deadline| deadline + u64::from(lengthens));
        }
    }

    /// Whether a command that lives has the machine's lock, and sends it heartbeats.
    fn is_held(&self, at: usize) -> bool {
        self.has(at) && self.command.is_running && !self.command.is_killed
    }

    fn is_timer_due(&mut self, at: usize) -> bool {
        let (now, is_held) = (self.clock.now, self.is_held(at));
        let timers = &mut self.machines[at].timers;
        timers.free_since = if is_held { None } else { timers.free_since.or(Some(now)) };
        let end = timers.deadline.map(|deadline| deadline.min(timers.loss.unwrap_or(deadline)));
        end.is_some_and(|end| now >= end)
            || timers.free_since.is_some_and(|since| now >= since + GRACE.as_secs())
    }
}
