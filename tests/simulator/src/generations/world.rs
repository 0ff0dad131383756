//! All generations and clients of a run, their time and their faults. Scenes call its methods, and
//! violations end up in its report.

use coordination::Revision;
use protocol::generation::SignedPlan;
use rand::RngExt;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::ClusterId;
use shared_registers::ids::{ClientId, Micros};

use super::checks::Checks;
use super::client::Client;
use super::cluster::{Generation, Server, Settings, Stage};
use crate::Report;
use crate::plan::ms;
use crate::stepped::Level;
use crate::stepped::journal::Journal;
use crate::stepped::network::FIRST_CONNECTION;
use crate::stepped::process::{Kind, Process};

/// The client that may seal.
pub(super) const OPERATOR: ClientId = ClientId(0);
/// A client that no process uses.
pub(super) const STRANGER: ClientId = ClientId(3);
/// The step of time while there are no faults.
const CALM_STEP: Micros = Micros::from_ms(25);

pub(super) struct World {
    pub(super) rng: ChaCha8Rng,
    /// One for each signed plan, whether it ever starts or not.
    pub(super) generations: Vec<Generation>,
    /// The last generation to which a host has switched.
    pub(super) present: usize,
    pub(super) clients: Vec<Client>,
    /// The bytes of all plans. Anybody can offer them to a client.
    pub(super) offers: Vec<Vec<u8>>,
    /// No faults happen.
    pub(super) is_calm: bool,
    /// A power failure with durability `process` has hit a generation that was not sealed.
    pub(super) may_have_lost: bool,
    /// The revision of the last write to the watched key, once it is answered.
    pub(super) last_change: Option<Revision>,
    pub(super) checks: Checks,
    /// Numbers machines, processes, sessions and connections.
    serial: u32,
    settings: Settings,
    verbose: bool,
    journal: Journal,
}

impl World {
    pub(super) fn new(
        seed: u64,
        n: usize,
        level: Level,
        mut rng: ChaCha8Rng,
        verbose: bool,
    ) -> World {
        let settings = Settings {
            level,
            durable: rng.random_bool(0.5),
            checkpoint_weight: [2_000, 8_000, 32_000][rng.random_range(0..3)],
            tick: rng.random_bool(0.5).then(|| ms(&mut rng, 30, 300)),
            syncs: [0.005, 0.1][rng.random_range(0..2)],
        };
        if verbose {
            println!("{settings:?}");
        }
        let mut world = World {
            rng,
            generations: Vec::new(),
            present: 0,
            clients: Vec::new(),
            offers: Vec::new(),
            is_calm: false,
            may_have_lost: false,
            last_change: None,
            checks: Checks::default(),
            serial: FIRST_CONNECTION as u32,
            settings,
            verbose,
            journal: Journal::new("generations", seed).at_level(level),
        };
        let machines = Vec::from_iter((0..n).map(|_| world.new_number()));
        world.add_generation(None, &machines);
        world
    }

    pub(super) fn now(&self) -> Micros {
        self.generations[0].guests.now()
    }

    /// A number that no machine, process, session or connection has had.
    pub(super) fn new_number(&mut self) -> u32 {
        self.serial += 1;
        self.serial
    }

    /// Half of the generations have `f` liars. Returns the index.
    pub(super) fn add_generation(&mut self, signed: Option<SignedPlan>, machines: &[u32]) -> usize {
        let liars = if self.rng.random_bool(0.5) { machines.len() / 2 } else { 0 };
        let mut lies = Vec::from_iter((0..machines.len()).map(|i| i < liars));
        lies.shuffle(&mut self.rng);
        let servers = machines.iter().zip(lies).map(|(at, lies)| Server::new(*at, lies)).collect();
        let now = self.generations.first().map(|first| first.guests.hosts.now);
        self.generations.push(Generation::new(signed, servers, self.settings, now));
        self.generations.len() - 1
    }

    pub(super) fn generation_of(&self, id: ClusterId) -> Option<usize> {
        self.generations.iter().position(|generation| generation.id == id)
    }

    pub(super) fn count(&mut self, what: &str) {
        if self.verbose {
            println!("{:>7} ms  {what}", self.now().0 / 1000);
        }
        self.journal.count(self.now(), what);
    }

    /// Counts a state that lasts for many turns.
    pub(super) fn count_once(&mut self, what: &str) {
        if !self.journal.report.faults.contains_key(what) {
            self.count(what);
        }
    }

    /// Records the first violation.
    pub(super) fn fail(&mut self, why: String) {
        self.journal.fail(self.now(), &why);
    }

    pub(super) fn has_failed(&self) -> bool {
        self.journal.has_failed()
    }

    /// The state of the present generation's guests, for the message of a failure.
    pub(super) fn describe(&self) -> String {
        let guests = &self.generations[self.present].guests;
        let describe = |i| {
            let (it, waits) = (guests.report(i), guests.hosts.waits(i));
            (i, it.term, it.delivered, it.stable, it.catching_up.is_some(), waits)
        };
        let all = Vec::from_iter(guests.live().map(describe));
        format!("generation {} has {all:?}", self.present)
    }

    pub(super) fn into_report(self) -> Report {
        let now = self.now();
        let ends = self.generations.iter().filter_map(|Generation { guests, .. }| {
            guests.live().map(|i| guests.report(i)).max_by_key(|status| status.delivered)
        });
        self.journal.finish(now, ends)
    }

    /// Lets all servers and clients work, and then a few milliseconds pass.
    pub(super) fn turn(&mut self) {
        self.journal.report.steps += 1;
        for at in 0..self.generations.len() {
            if !self.generations[at].in_stage(Stage::Running).is_empty() {
                let false_claims = self.generations[at].turn(&mut self.rng, self.is_calm);
                (0..false_claims).for_each(|_| self.count("false claim of a sealed snapshot"));
                self.close_dropped_lines(at);
                self.check_generation(at);
                self.queue_answers(at);
            }
        }
        for index in 0..self.clients.len() {
            self.run_client(index);
            self.check_client(index);
        }
        let time = if self.is_calm { CALM_STEP } else { ms(&mut self.rng, 1, 8) };
        self.generations.iter_mut().for_each(|generation| generation.guests.hosts.pass(time));
    }

    /// Starts a process. It has the `cluster.toml` of the first generation.
    pub(super) fn start(&mut self, key: ClientId, kind: Kind) {
        let (number, first) = (self.new_number() as usize, &self.generations[0]);
        let (n, time) = (first.n(), (self.now(), first.guests.hosts.now.wall.0));
        let cluster = (n, self.rng.random_bool(0.1));
        let process = Process::new((number, key, kind), cluster, time, &mut self.rng);
        self.clients.push(Client::new(process, n));
    }

    pub(super) fn stop(&mut self, index: usize) {
        self.count("process crashed");
        self.clients.remove(index);
    }

    pub(super) fn cut_off(&mut self, index: usize) {
        self.count("process cut off");
        let (now, client) = (self.now(), &mut self.clients[index]);
        client.back_at = now.plus(ms(&mut self.rng, 0, 2_000));
        (0..client.lines.len()).for_each(|server| client.disconnect(now, server));
    }

    pub(super) fn read(&mut self, index: usize) {
        let (now, written) = (self.now(), self.checks.last_write());
        self.clients[index].read(now, written);
    }

    /// Injects a fault into the present generation, or into the one before while that runs.
    pub(super) fn harm_servers(&mut self) {
        let is_before =
            |it: &Generation| it.sealed.as_ref().is_some_and(|sealed| sealed.next == self.present);
        let before = self.generations.iter().position(is_before);
        let at = before.filter(|_| self.rng.random_bool(0.5)).unwrap_or(self.present);
        let (now, generation) = (self.now(), &mut self.generations[at]);
        let (n, running) = (generation.n(), generation.in_stage(Stage::Running));
        let (i, back_at) = (self.rng.random_range(0..n), now.plus(ms(&mut self.rng, 0, 500)));
        if !generation.has_guest(i) {
            return;
        }
        let is_whole =
            |i: &usize| generation.has_host(*i) && generation.guests.hosts.waits(*i).is_none();
        let is_alone = n > 1 && running.iter().all(is_whole);
        let written = [0.0, 0.5][self.rng.random_range(0..2)];
        generation.servers[i].back_at = back_at;
        let what = match self.rng.random_range(0..12) {
            0 => return self.blackout(at, written),
            1 | 2 if is_alone => {
                generation.cut_power(i, written, &mut self.rng);
                "power failure of one machine"
            }
            3..6 => {
                generation.guests.kill_host(i);
                "host crashed"
            }
            6..8 => {
                (0..n).for_each(|other| generation.guests.hosts.cut(i, other));
                generation.linked_at = back_at;
                "host cut off"
            }
            _ => {
                generation.guests.kill_guest(i);
                "guest restarted"
            }
        };
        self.count(what);
    }

    /// Cuts the power of all machines of a generation.
    pub(super) fn blackout(&mut self, at: usize, written: f64) {
        let (now, generation) = (self.now(), &mut self.generations[at]);
        for i in generation.in_stage(Stage::Running) {
            generation.cut_power(i, written, &mut self.rng);
            generation.servers[i].back_at = now.plus(ms(&mut self.rng, 0, 100));
        }
        if generation.sealed.is_some() {
            return self.count("power failure of a sealed generation");
        }
        self.count("power failure of a generation that is not sealed");
        if !self.settings.durable {
            self.may_have_lost = true;
            self.excuse_loss();
        }
    }
}
