//! Schedules and injects the faults of a plan. Each kind of fault recurs at random intervals around
//! its mean until the fault phase ends.

use rand::RngExt;
use shared_registers::ids::{ClientId, Micros, ServerId};

use crate::engine::{Event, Process, Sim};
use crate::recovery::Loss;
use crate::servers::Server;

/// A kind of scheduled fault. Faults of single messages are in `network`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A connection of the payload network breaks.
    Reset,
    /// The payload network is partitioned.
    Partition,
    /// A link of the trusted network breaks.
    LinkDown,
    /// A host agent, or a whole machine, dies.
    HostCrash,
    /// A host crashes, and its files are lost or damaged (R6).
    HostLoss,
    /// A guest dies, and its store is deleted.
    Wipe,
    /// Everything dies at once.
    All,
    /// A guest dies.
    GuestCrash,
    /// A process stops for a while.
    Pause,
    /// A guest stops for so long that it is left behind.
    Lag,
    /// A host's wall clock jumps.
    ClockJump,
    /// A client dies.
    ClientCrash(ClientId),
    /// Clocks that leases depend on change their rates.
    Slew,
    /// A host stops for a while after reading its clock.
    Stall,
    /// A host agent restarts at once.
    Restart,
    /// One host loses its power, with durability `disk` (R10).
    Power,
    /// A client is added, revoked or rotated (K1).
    ClientChange,
    /// A client renews a connection (E4).
    Renewal,
}

/// A pending timer, and whether it is early or late.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timer {
    pub(crate) at: Micros,
    fault: Option<&'static str>,
}

/// A host dies within this many stores of a step, at most.
pub(crate) const STORES_BEFORE_DEATH: u64 = 120;
/// About as many stores as it takes to admit a small frame.
const STORES_OF_ADMISSION: u64 = 48;

impl Server {
    /// Cancels the crashes that wait for a certain step of the host. Nothing starts a host again
    /// after the faults have ended, so a later crash would be one fault too many, and for ever.
    fn disarm_faults(&mut self) {
        self.dies_after = None;
        self.loses_proposal = None;
        self.read.revive();
    }
}

impl Sim {
    /// The mean interval and the maximum duration of a fault.
    pub(crate) fn fault_timing(&self, fault: Fault) -> Option<(Micros, Micros)> {
        let (payload, processes) = (&self.plan.payload, &self.plan.processes);
        let no_time = |every: Option<Micros>| every.map(|every| (every, Micros(0)));
        match fault {
            Fault::Reset => no_time(payload.reset_every),
            Fault::Partition => payload.partition_every,
            Fault::LinkDown => self.plan.trusted.down_every,
            Fault::HostCrash => processes.host_crash_every,
            Fault::HostLoss => self.plan.hosts.loss_every,
            Fault::Wipe => self.plan.hosts.wipe_every,
            Fault::All => self.plan.hosts.all_every,
            Fault::GuestCrash => processes.guest_crash_every,
            Fault::Pause => processes.pause_every,
            Fault::Lag => processes.lag_every,
            Fault::ClockJump => no_time(processes.clock_jump_every),
            Fault::ClientCrash(client) => no_time(self.plan.clients[client.index()].crash_every),
            Fault::Slew => no_time(self.plan.service?.slew_every),
            Fault::Stall => self.plan.service?.stall_every,
            Fault::Power => self.plan.hosts.power_every,
            Fault::ClientChange => self.plan.keys?.change_every,
            Fault::Renewal => no_time(Some(self.plan.keys?.renew_every)),
            Fault::Restart => no_time(self.plan.service?.restart_every),
        }
    }

    pub(crate) fn plan_faults(&mut self) {
        let mut faults = vec![
            Fault::Reset,
            Fault::Partition,
            Fault::LinkDown,
            Fault::HostCrash,
            Fault::GuestCrash,
            Fault::Pause,
            Fault::Lag,
            Fault::ClockJump,
            Fault::HostLoss,
            Fault::Wipe,
            Fault::All,
            Fault::Slew,
            Fault::Stall,
            Fault::Restart,
            Fault::Power,
            Fault::ClientChange,
            Fault::Renewal,
        ];
        faults.extend(self.crowd.ids().map(Fault::ClientCrash));
        for fault in faults {
            self.plan_fault(fault);
        }
    }

    fn plan_fault(&mut self, fault: Fault) {
        if let Some((every, _)) = self.fault_timing(fault) {
            let delay = self.draw_duration((Micros(0), Micros(2 * every.0)));
            self.after(delay, Event::Fault(fault));
        }
    }

    pub(crate) fn inject(&mut self, fault: Fault) {
        if self.healed {
            return;
        }
        let most = self.fault_timing(fault).map_or(Micros(0), |(_, most)| most);
        let time = self.draw_duration((Micros(100), most));
        let n = self.plan.n as u16;
        let server = ServerId(self.rng.random_range(0..n));
        match fault {
            Fault::Reset => {
                let clients = self.plan.clients.len() as u32;
                let client = ClientId(self.rng.random_range(0..clients));
                if self.break_connection(client, server) {
                    self.count("payload: broken connection");
                }
            }
            Fault::Partition => self.start_partition(time),
            Fault::LinkDown => {
                let other = ServerId((server.0 + self.rng.random_range(1..n)) % n);
                if self.break_link(server, other, time) {
                    self.count("trusted: broken link");
                }
            }
            Fault::HostCrash => self.inject_host_crash(server, time, None),
            Fault::HostLoss => {
                let loss = self.draw_loss();
                match self.rng.random_bool(0.4) {
                    true => self.spread_to_one(server, time, loss),
                    false => self.inject_host_crash(server, time, Some(loss)),
                }
            }
            Fault::GuestCrash => {
                if self.may_fail(server) && self.servers[server.index()].guest.is_some() {
                    self.count("guest crash");
                    self.stop_guest(server);
                    self.after(time, Event::GuestStart(server));
                }
            }
            Fault::Wipe => self.wipe_guest(server, time),
            // Wait for the next reply, because the latest reply is the one most at risk.
            Fault::All if self.plan.hosts.blackouts && self.plan.hosts.durable && !self.strikes => {
                self.strikes = true;
            }
            Fault::All => self.kill_all(most),
            Fault::Pause => self.inject_pause(server, time),
            Fault::Lag => {
                self.pause(Process::Guest(server), time);
                if self.rng.random_bool(0.3) {
                    self.pause(Process::Host(server), time);
                }
            }
            Fault::ClockJump => {
                self.count("host clock jump");
                let (back, jump) = (self.rng.random_bool(0.5), self.rng.random_range(1..5_000_000));
                let wall = &mut self.servers[server.index()].wall;
                wall.0 = if back { wall.0 - jump } else { wall.0 + jump };
            }
            Fault::ClientCrash(client) => self.crash_client(client),
            Fault::Slew => self.slew_clocks(server),
            Fault::Stall => self.stall_host(server, time),
            Fault::Restart => self.restart_host(server),
            Fault::Power => self.cut_power(server, time),
            Fault::ClientChange => self.change_clients(most),
            Fault::Renewal => self.renew_a_connection(server),
        }
        self.plan_fault(fault);
    }

    /// Whether a server may fail now: with it, at most `f` are faulty.
    pub(crate) fn may_fail(&self, server: ServerId) -> bool {
        let faulty = |s: ServerId| {
            let entry = &self.servers[s.index()];
            self.is_byzantine(s)
                || entry.host.is_none()
                || entry.guest.is_none()
                || entry.dies_after.is_some()
                || entry.is_behind()
                || entry.has_forgotten()
        };
        let others = ServerId::all(self.plan.n).filter(|s| *s != server && faulty(*s));
        others.count() < self.plan.f
    }

    fn inject_host_crash(&mut self, server: ServerId, time: Micros, loss: Option<Loss>) {
        if !self.may_fail(server) || self.servers[server.index()].host.is_none() {
            return;
        }
        self.servers[server.index()].loss = loss;
        if self.draw_chance(self.plan.processes.mid_step) {
            // Most steps handle peer frames. Only a crash on a guest's frame reaches the gap
            // between admitting and consuming a frame (R3).
            let admitting = self.rng.random_bool(0.5);
            let most = if admitting { STORES_OF_ADMISSION } else { STORES_BEFORE_DEATH };
            let stores = self.rng.random_range(0..most);
            let entry = &mut self.servers[server.index()];
            (entry.dies_after, entry.dies_admitting) = (Some(stores), admitting);
        } else {
            self.count("host crash");
            self.crash_host(server);
            self.after(time, Event::HostStart(server));
            self.restart_guest_after_loss(server, time);
            if self.draw_chance(self.plan.hosts.retired) {
                self.after(Micros(time.0 / 2), Event::Retire(server));
            }
        }
        if self.draw_chance(self.plan.processes.with_guest) {
            self.stop_guest(server);
            self.after(time.plus(Micros(50_000)), Event::GuestStart(server));
        }
    }

    fn inject_pause(&mut self, server: ServerId, time: Micros) {
        let (host, guest) = (self.rng.random_bool(0.6), self.rng.random_bool(0.6));
        if host {
            self.pause(Process::Host(server), time);
        }
        if guest {
            self.pause(Process::Guest(server), time);
        }
    }

    /// Returns a timer for `at`, possibly early or late. The timer may be replaced or its process
    /// may crash, so the fault [counts](Self::count_timer_fault) only when the timer fires.
    pub(crate) fn skewed(&mut self, at: Micros) -> Timer {
        let plan = self.plan.processes;
        let (mut skewed, mut fault) = (at, None);
        if self.draw_chance(plan.early_timers) {
            let left = at.since(self.now);
            skewed = self.now.plus(self.draw_duration((Micros(0), left)));
            fault = Some("timer early");
        } else if self.draw_chance(plan.late_timers.0) {
            skewed = at.plus(self.draw_duration((Micros(0), plan.late_timers.1)));
            fault = Some("timer late");
        }
        // An overdue timer fires slightly later, so that virtual time advances.
        let soon = self.now.plus(Micros(if self.plan.queries.is_some() { 500 } else { 10 }));
        let [due, skewed] = [at, skewed].map(|at| at.max(soon));
        Timer { at: skewed, fault: fault.filter(|_| skewed != due) }
    }

    /// Counts the fault of a timer that has fired early or late.
    pub(crate) fn count_timer_fault(&mut self, timer: Timer) {
        if let Some(fault) = timer.fault {
            self.count(fault);
        }
    }

    /// Ends the fault phase. The networks become reliable, processes restart, and lying clients
    /// stop. Byzantine guests stay Byzantine, and crashed hosts stay down if the plan says so.
    pub(crate) fn heal(&mut self) {
        self.healed = true;
        self.tickets.healed_at = Some(self.now);
        self.plan.payload = crate::plan::PayloadPlan::calm();
        self.plan.trusted = crate::plan::TrustedPlan::calm();
        self.plan.processes.early_timers = 0;
        self.plan.processes.late_timers.0 = 0;
        self.end_all_partitions();
        // First of all, because resuming and starting hosts makes other hosts take steps.
        self.servers.iter_mut().for_each(Server::disarm_faults);
        self.resume_all();
        for server in ServerId::all(self.plan.n) {
            self.return_retired(server);
            let entry = &mut self.servers[server.index()];
            if entry.host.is_some() {
                entry.loss = None;
                self.start_guest(server);
            } else if self.plan.processes.stay_down && !entry.crashed_with_all {
                self.count("host stays down");
                self.stop_guest(server);
            } else {
                self.start_host(server, true);
                self.start_guest(server);
            }
        }
        if self.servers.iter().any(Server::recovers) {
            // A recovering host waits for all others, so the operator retires those that stay down.
            ServerId::all(self.plan.n).for_each(|server| self.retire(server));
        }
        self.reconnect_all_links();
        for client in self.crowd.ids() {
            if !self.crowd.runs(client) && !self.plan.clients[client.index()].stays_down {
                self.start_client(client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use shared_registers::layout::read;

    use super::*;

    fn counted(sim: &Sim, kind: &str) -> u64 {
        sim.fault_counts().get(kind).copied().unwrap_or(0)
    }

    #[test]
    fn a_timer_counts_when_it_goes_off_and_only_if_that_is_early_or_late() {
        let mut sim = Sim::calm(1);
        let at = sim.now.plus(Micros(1_000_000));
        sim.plan.processes.early_timers = 1000;
        let early = sim.skewed(at);
        assert!(early.at < at && counted(&sim, "timer early") == 0);
        sim.count_timer_fault(early);
        assert_eq!(counted(&sim, "timer early"), 1);
        let due = sim.skewed(sim.now);
        sim.count_timer_fault(due);
        assert_eq!(counted(&sim, "timer early"), 1, "it was due already");
        sim.plan.processes.early_timers = 0;
        sim.plan.processes.late_timers = (1000, Micros(1_000_000));
        let late = sim.skewed(at);
        assert!(late.at > at && counted(&sim, "timer late") == 0);
        sim.count_timer_fault(late);
        assert_eq!(counted(&sim, "timer late"), 1);
    }

    #[test]
    fn a_pause_counts_once_and_only_of_a_process_that_lives() {
        let mut sim = Sim::calm(1);
        sim.crash_host(ServerId(0));
        for host in [ServerId(0), ServerId(1)] {
            sim.pause(Process::Host(host), Micros(200_000));
        }
        while sim.now < Micros(100_000) {
            sim.step();
        }
        assert_eq!(counted(&sim, "host pause"), 1);
    }

    #[test]
    fn no_armed_fault_strikes_after_the_faults_have_ended() {
        type Arm = fn(&mut Sim);
        let faults: [(&str, Arm); 4] = [
            ("host crash in mid-step", |sim| sim.servers[0].dies_after = Some(0)),
            ("power failure during a change of the sync mode", |sim| {
                sim.servers[0].read.kill_at_word(read::CONSUMED_CRCS, 0);
            }),
            ("power failure between sending ahead and syncing", |sim| {
                sim.servers[0].loses_proposal = Some((Micros(u64::MAX), Micros(1_000)));
            }),
            ("power failure everywhere", |sim| sim.strikes = true),
        ];
        for (kind, arm) in faults {
            for heals in [false, true] {
                let mut sim = Sim::calm_of(1, 1, |plan| {
                    (plan.hosts.durable, plan.hosts.blackouts) = (true, true);
                    (plan.hosts.always_first, plan.hosts.sending_ahead) = (u32::MAX, u32::MAX);
                    plan.hosts.marks_from = Some(Micros(0));
                });
                sim.run_until(Micros::from_ms(500));
                arm(&mut sim);
                if heals {
                    sim.heal();
                }
                sim.probe();
                sim.run_until(Micros::from_ms(1_000));
                assert_eq!(counted(&sim, kind), u64::from(!heals), "{kind}");
            }
        }
    }

    #[test]
    fn a_host_that_dies_between_two_steps_does_not_die_in_one() {
        for (stores, kind) in [(0, "host crash in mid-step"), (1_000_000, "host crash")] {
            let mut sim = Sim::calm(1);
            (sim.servers[0].dies_after, sim.servers[0].dies_admitting) = (Some(stores), true);
            while sim.servers[0].dies_after.is_some() {
                sim.step();
            }
            assert_eq!((counted(&sim, kind), sim.fault_counts().len()), (1, 1), "{kind}");
        }
    }
}
