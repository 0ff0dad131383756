//! Chooses a rival's faulty servers, injects the plan's recurring faults, and ends them.
//!
//! A faulty server is erratic, or runs as twins, or both. Twins are two correct processes with one
//! key that each talk to one side of the cluster, so together they propose and vote twice.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::seq::SliceRandom;
use rivals::crypto::Keys;
use rivals::erratic::Erratic;
use shared_registers::ids::{Micros, ServerId};

use super::Rival;
use super::network::{Cut, Endpoint};
use super::servers::Process;
use super::world::{Task, World};
use crate::history::Event;
use crate::plan::PayloadPlan;

#[derive(Clone, Copy)]
enum Kind {
    Partition,
    Reset,
    /// Many links fail for about an epoch, so that only some servers learn of a quorum.
    Flicker,
    /// One server's messages are lost for some epochs, while it still hears the others.
    Mute,
    Crash,
    CrashOfAll,
    Pause,
    ClockJump,
}

/// A recurring fault, with its mean interval and its longest duration.
#[derive(Clone, Copy)]
pub(super) struct Fault(Kind, Micros, Micros);

impl World {
    pub(super) fn plan_faults(&mut self, rival: Rival) {
        self.break_in(rival);
        let (network, servers, config) = (self.plan.payload, self.plan.processes, self.config);
        let timings = [
            (Kind::Partition, network.partition_every),
            (Kind::Reset, network.reset_every.map(|every| (every, Micros::from_ms(150)))),
            (Kind::Flicker, self.rng.random_bool(0.4).then_some((config.delta, config.epochs(1)))),
            (Kind::Mute, self.rng.random_bool(0.3).then_some((config.epochs(4), config.epochs(6)))),
            (Kind::Crash, servers.guest_crash_every),
            // A server that is back within the epoch could vote in it again.
            (Kind::Crash, self.rng.random_bool(0.4).then_some((config.epochs(8), Micros(2_000)))),
            (Kind::CrashOfAll, self.plan.hosts.all_every),
            (Kind::Pause, servers.pause_every),
            (Kind::ClockJump, servers.clock_jump_every.map(|every| (every, config.epochs(2)))),
        ];
        for (kind, timing) in timings {
            if let Some((every, most)) = timing {
                self.schedule(Fault(kind, every, most));
            }
        }
    }

    fn break_in(&mut self, rival: Rival) {
        let (f, forks) = (self.plan.f, rival == Rival::Bft2fForks);
        let count = match rival {
            Rival::Streamlet => 0,
            Rival::Bft2fForks => self.rng.random_range(f + 1..=2 * f),
            _ => self.plan.guests.iter().flatten().count(),
        };
        let mut servers: Vec<usize> = (0..self.processes.len()).collect();
        // The first primary is faulty more often than the others.
        let fixed = usize::from(self.rng.random_bool(0.5));
        servers[fixed..].shuffle(&mut self.rng);
        // Wrong replies are most dangerous when all faulty servers send them.
        let erratic_twins = if self.rng.random_bool(0.35) { 1000 } else { 100 };
        for (rank, index) in servers.into_iter().enumerate() {
            let (id, side, faulty) = (index as u16, rank % 2 == 0, rank < count);
            let twin =
                faulty && self.happens(if forks { 900 } else { 500 }, "faulty server: twins");
            if faulty
                && self.happens(if twin { erratic_twins } else { 1000 }, "faulty server: erratic")
            {
                let keys = Keys::simulated(self.config, id);
                self.processes[index].erratic = Some(Erratic::new(keys, self.rng.random()));
            }
            let first = &mut self.processes[index];
            (first.faulty, first.twin, first.side) = (faulty, twin, side);
            if twin {
                let mut second = Process::new(id);
                (second.faulty, second.twin, second.side) = (true, true, !side);
                second.erratic = first.erratic.clone();
                self.processes.push(second);
            }
        }
        if forks && self.happens(700, "payload: partition between the twins' sides") {
            self.cut(self.plan.duration, |world, from, to| match (from, to) {
                (Endpoint::Process(a), Endpoint::Process(b)) => {
                    world.processes[a].side != world.processes[b].side
                }
                _ => false,
            });
        }
    }

    fn schedule(&mut self, fault: Fault) {
        let delay = self.up_to(Micros(2 * fault.1.0));
        self.at(self.now.plus(delay), Task::Inject(fault));
    }

    pub(super) fn inject(&mut self, fault: Fault) {
        if self.healed.is_some() {
            return;
        }
        self.schedule(fault);
        let (time, victim) = (self.up_to(fault.2), self.rng.random_range(0..self.processes.len()));
        let mut endpoints = self.endpoints();
        endpoints.shuffle(&mut self.rng);
        let name = match fault.0 {
            Kind::Partition => {
                endpoints.retain(|_| self.rng.random_bool(0.5));
                let both = self.rng.random_bool(0.5);
                let inside = |endpoint: Endpoint| endpoints.contains(&endpoint);
                self.cut(time, |_, from, to| inside(from) != inside(to) && (both || inside(from)));
                if both { "payload: partition" } else { "payload: one-way partition" }
            }
            Kind::Reset => {
                let ends = [Endpoint::Process(victim), endpoints[0]];
                self.cut(time, |_, from, to| ends.contains(&from) && ends.contains(&to));
                "payload: broken connection"
            }
            Kind::Flicker => {
                self.cut(time, |world, _, _| world.rng.random_bool(0.4));
                "payload: flickering links"
            }
            Kind::Mute => {
                self.cut(time, |_, from, _| from == Endpoint::Process(victim));
                "payload: mute server"
            }
            Kind::Crash => {
                self.crash(victim, time);
                "server crash"
            }
            Kind::CrashOfAll => {
                (0..self.processes.len()).for_each(|process| self.crash(process, time));
                "crash of all servers"
            }
            Kind::Pause => {
                self.processes[victim].paused_until = self.now.plus(time);
                "server pause"
            }
            Kind::ClockJump => {
                self.processes[victim].skew = time;
                "clock jump"
            }
        };
        self.count(name);
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        let clients = (0..self.config.clients).map(Endpoint::Client);
        (0..self.processes.len()).map(Endpoint::Process).chain(clients).collect()
    }

    fn cut(&mut self, time: Micros, blocks: impl Fn(&mut World, Endpoint, Endpoint) -> bool) {
        let (all, mut pairs) = (self.endpoints(), BTreeSet::new());
        for &from in &all {
            pairs.extend(all.iter().filter(|to| blocks(self, from, **to)).map(|to| (from, *to)));
        }
        self.cuts.retain(|cut| self.now < cut.until);
        self.cuts.push(Cut { pairs, until: self.now.plus(time) });
    }

    fn crash(&mut self, process: usize, time: Micros) {
        if self.processes[process].server.take().is_some() {
            self.at(self.now.plus(time), Task::Start(process));
        }
    }

    /// Ends the faults. Liars go on lying, and others may die for good: up to `f` in all.
    pub(super) fn heal(&mut self) {
        self.plan.payload = PayloadPlan::calm();
        self.cuts.clear();
        for index in 0..self.processes.len() {
            let process = &mut self.processes[index];
            (process.paused_until, process.skew) = (Micros(0), Micros(0));
            self.start(index);
            self.serve(index, None);
        }
        if self.plan.processes.stay_down {
            for _ in self.liars()..self.config.f {
                let victim = self.rng.random_range(0..self.processes.len());
                self.processes[victim].server = None;
                self.count("server dead for good");
            }
        }
        self.healed = Some(self.now);
        let correct = self.correct().map(|process| ServerId(process.id)).collect();
        self.history.push(self.now, Event::Healed { correct });
    }
}
