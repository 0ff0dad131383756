//! The state and the event queue of a run with a rival. Faults come first. Then the network heals,
//! and all requests must be answered.

use std::collections::BTreeMap;

use protocol::application::Bytes;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use rivals::config::{Protocol, RivalConfig};
use rivals::message::{Message, Reply, decode};
use rivals::server::{Head, Note};
use shared_registers::ids::Micros;

use super::Rival;
use super::clients::Caller;
use super::faults::Fault;
use super::network::{Cut, Endpoint};
use super::servers::Process;
use super::voting::check_finality;
use crate::Options;
use crate::engine::FaultCounts;
use crate::history::History;
use crate::phases::LIVENESS_BOUND;
use crate::plan::{Plan, ms};

/// After the faults, Streamlet gets this many epochs to fetch what was lost.
pub(super) const SETTLING_EPOCHS: u64 = 20;
/// The least number of epochs that a run goes on after the faults.
const CALM_EPOCHS: u64 = 40;

pub(super) enum Task {
    Arrive(Endpoint, Bytes),
    /// A timer. It is stale unless its endpoint still waits for this time.
    Wake(Endpoint),
    Start(usize),
    Inject(Fault),
}

pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) config: RivalConfig,
    pub(super) rng: ChaCha8Rng,
    pub(super) now: Micros,
    pub(super) steps: u64,
    queue: BTreeMap<(Micros, u64), Task>,
    scheduled: u64,
    timers: BTreeMap<Endpoint, Micros>,
    /// Process `i` runs server `i`. The twins of faulty servers follow.
    pub(super) processes: Vec<Process>,
    pub(super) callers: Vec<Caller>,
    pub(super) cuts: Vec<Cut>,
    /// When the faults ended.
    pub(super) healed: Option<Micros>,
    pub(super) history: History,
    /// The notes of correct servers, with the time and the server.
    pub(super) notes: Vec<(Micros, u16, Note)>,
    /// The replies that correct clients accepted.
    pub(super) accepted: Vec<Reply>,
    pub(super) faults: FaultCounts,
    pub(super) verbose: bool,
}

impl World {
    pub(super) fn new(rival: Rival, plan: Plan, mut rng: ChaCha8Rng, options: &Options) -> World {
        let (f, clients) = (plan.f as u16, plan.clients.len() as u16);
        let mut config = RivalConfig::new(rival.protocol(), f, clients, ms(&mut rng, 8, 30));
        config.checkpoint_interval = rng.random_range(2..=16);
        if options.verbose {
            println!("{config:#?}\n{:#?}\n{:#?}", plan.payload, plan.processes);
        }
        let mut world = World {
            plan,
            config,
            rng,
            now: Micros(0),
            steps: 0,
            queue: BTreeMap::new(),
            scheduled: 0,
            timers: BTreeMap::new(),
            processes: (0..config.n()).map(Process::new).collect(),
            callers: (0..clients).map(|id| Caller::new(config, id)).collect(),
            cuts: Vec::new(),
            healed: None,
            history: History::new(options.verbose),
            notes: Vec::new(),
            accepted: Vec::new(),
            faults: FaultCounts::new(),
            verbose: options.verbose,
        };
        if !options.overrides.calm {
            world.plan_faults(rival);
        }
        world
    }

    /// Runs both phases. Returns how long the work took after the faults, if it was finished.
    pub(super) fn run(&mut self, steps: u64) -> Option<Micros> {
        (0..self.processes.len()).for_each(|process| self.at(Micros(0), Task::Start(process)));
        (0..self.config.clients).for_each(|id| self.wake_at(Endpoint::Client(id), Micros(1)));
        while self.now < self.plan.duration && self.steps < steps {
            self.step();
        }
        self.heal();
        let (healed, mut recovered) = (self.now, None);
        let is_streamlet = self.config.protocol != Protocol::Bft2f;
        let least = self.config.epochs(if is_streamlet { CALM_EPOCHS } else { CALM_EPOCHS / 4 });
        let is_hopeless = self.has_too_many_faults() || check_finality(self).is_err();
        let most = if is_hopeless { least } else { LIVENESS_BOUND };
        while self.now.since(healed) < most {
            let until = self.now.plus(self.config.delta);
            while self.now < until {
                self.step();
            }
            let heads = self.heads();
            if self.all_answered() && heads.iter().all(|head| *head == heads[0]) {
                recovered.get_or_insert(self.now.since(healed));
                if self.now.since(healed) >= least {
                    return recovered;
                }
            }
        }
        None
    }

    fn step(&mut self) {
        let ((at, _), task) = self.queue.pop_first().expect("each server has a timer or a restart");
        self.now = at;
        self.steps += 1;
        match task {
            Task::Arrive(to, bytes) => {
                self.history.trace((at, &bytes));
                match (to, decode(&bytes)) {
                    (Endpoint::Process(process), Ok(message)) => self.serve(process, Some(message)),
                    (Endpoint::Client(id), Ok(Message::Reply(reply))) => self.answer(id, reply),
                    _ => {}
                }
            }
            Task::Wake(endpoint) if self.timers.get(&endpoint) == Some(&at) => {
                self.timers.remove(&endpoint);
                match endpoint {
                    Endpoint::Process(process) => self.serve(process, None),
                    Endpoint::Client(id) => self.call(id),
                }
            }
            Task::Wake(_) => {}
            Task::Start(process) => self.start(process),
            Task::Inject(fault) => self.inject(fault),
        }
    }

    pub(super) fn at(&mut self, at: Micros, task: Task) {
        self.scheduled += 1;
        self.queue.insert((at.max(self.now), self.scheduled), task);
    }

    /// Sets an endpoint's timer, unless it goes off earlier anyway.
    pub(super) fn wake_at(&mut self, endpoint: Endpoint, at: Micros) {
        let at = at.max(self.now.plus(Micros(1)));
        if self.timers.get(&endpoint).is_none_or(|set| at < *set) {
            self.timers.insert(endpoint, at);
            self.at(at, Task::Wake(endpoint));
        }
    }

    pub(super) fn up_to(&mut self, most: Micros) -> Micros {
        Micros(self.rng.random_range(0..=most.0))
    }

    /// Whether a fault with this probability in thousandths happens. If so, it is counted.
    pub(super) fn happens(&mut self, thousandths: u32, kind: &'static str) -> bool {
        let happens = self.rng.random_ratio(thousandths, 1000);
        if happens {
            self.count(kind);
        }
        happens
    }

    pub(super) fn count(&mut self, kind: &'static str) {
        *self.faults.entry(kind.into()).or_default() += 1;
    }

    /// The servers that are correct and run.
    pub(super) fn correct(&self) -> impl Iterator<Item = &Process> {
        self.processes.iter().filter(|process| !process.faulty && process.server.is_some())
    }

    pub(super) fn heads(&self) -> Vec<Head> {
        self.correct()
            .filter_map(|process| Some(process.server.as_ref()?.progress().head))
            .collect()
    }

    pub(super) fn liars(&self) -> u16 {
        let servers = self.processes.iter().take(self.config.n().into());
        servers.filter(|process| process.faulty).count() as u16
    }

    pub(super) fn has_too_many_faults(&self) -> bool {
        self.liars() > self.config.f
    }
}
