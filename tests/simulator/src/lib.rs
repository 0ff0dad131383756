//! A deterministic simulator for whole clusters. [`run`] takes a seed and returns a [`Report`].
//!
//! It runs the production cores in one thread, with virtual time, one seeded generator, and `f`
//! from 1 to 3. The same seed gives the same run, bit for bit.
//!
//! The seed determines a [`plan`]: the cluster size, the Byzantine guests and their attacks, the
//! lying clients, and the fault rates. The [`engine`] then runs the hosts, registers, replicas and
//! client sessions event by event. After the fault phase, all requests must complete in bounded
//! time. The run produces a [`history`], which the [`checkers`] verify.
//!
//! | module | purpose |
//! |---|---|
//! | [`plan`] | the parameters drawn from a seed |
//! | [`defaults`], `tickets` | runs with a new cluster's defaults; their expiring keys |
//! | [`engine`] | the event queue and virtual time |
//! | `hosts`, `servers`, `network`, `crowd` | hosts and links, guests, payload network, clients |
//! | `faults`, `recovery`, [`phases`] | fault injection and the phases of a run |
//! | `tampering`, `sync_first` | damage that a CRC misses; power failures of single hosts |
//! | [`put_back`] | disks that go back to an earlier state, in scenes of hosts |
//! | [`guest`] | correct and Byzantine guests |
//! | [`service`] | clients and faults for the coordination service |
//! | [`queries`] | clients and lies for reads without ordering |
//! | [`feeds`] | a follower that polls lying guests, in a world of its own |
//! | [`key_changes`] | changes of the client list, and renewals of connections |
//! | [`break_ins`] | an attacker who moves from guest to guest, in a world of its own |
//! | [`leftovers`] | that attacker in a cluster, with what its earlier guests wrote |
//! | [`sharing`] | processes that share keys, in a world of their own |
//! | [`generations`] | seals, switches and clients that follow, in a world of their own |
//! | `guard`, `unattended` | guards, and the checks that a cluster repairs itself |
//! | [`capacity`] | clients that fill the service, in a world of their own |
//! | [`renewals`] | bundles of renewals behind heavy requests |
//! | [`encryption`] | encrypted spaces, in a world of their own |
//! | [`delays`] | disks and links that stay slow |
//! | [`slow_requests`] | requests that execute for longer than a time-out, in scenes of guests |
//! | [`log_end`] | a client that looks for the end of the log, in scenes |
//! | [`slow_stores`] | the memory and the disk that snapshots take |
//! | [`self_repair`] | mishaps that take minutes, in a world of their own |
//! | `stepped` | the network, the process and the report that such worlds share |
//! | [`history`], [`checkers`] | the events of a run and their verification |
//! | [`recorded`] | histories of real processes, for the same checkers |
//! | [`rivals`] | Streamlet and BFT2F under the same faults and checkers |
//! | [`pace`] | throughput and the reasons for sequencer changes |
//! | [`clock`], [`cluster`], [`application`], `client`, `liar`, `pipe` | building blocks |

#![forbid(unsafe_code)]

pub mod application;
pub mod break_ins;
pub mod capacity;
pub mod checkers;
mod client;
pub mod clock;
pub mod cluster;
mod crowd;
pub mod defaults;
pub mod delays;
pub mod encryption;
pub mod engine;
mod faults;
pub mod feeds;
pub mod generations;
mod guard;
pub mod guest;
pub mod history;
mod hosts;
pub mod key_changes;
pub mod leftovers;
mod liar;
pub mod log_end;
pub mod marks;
mod mode;
mod network;
pub mod pace;
pub mod phases;
mod pipe;
pub mod plan;
pub mod put_back;
pub mod queries;
pub mod recorded;
mod records;
mod recovery;
pub mod renewals;
pub mod rivals;
pub mod self_repair;
mod servers;
pub mod service;
pub mod sharing;
pub mod slow_requests;
pub mod slow_stores;
mod stepped;
mod sync_first;
mod tampering;
mod tickets;
mod unattended;

pub use mode::Mode;
pub use protocol::canary;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::Micros;

use checkers::Facts;
use checkers::service::ServiceCounts;
use defaults::Defaults;
use engine::{FaultCounts, Sim};
use history::{BodySummary, Event, History};
use plan::{Durability, Overrides, Plan};

/// The settings of a run, apart from its seed.
#[derive(Clone, Debug)]
pub struct Options {
    /// Parameters that are fixed instead of drawn from the seed.
    pub overrides: Overrides,
    /// The maximum number of events in the fault phase.
    pub steps: u64,
    /// Print every event.
    pub verbose: bool,
}

impl Options {
    /// The command that reproduces a seed with these options.
    pub fn command(&self, seed: u64) -> String {
        let mut command = format!("cargo run --release -p simulator -- --seed {seed}");
        if let Some(f) = self.overrides.f {
            command.push_str(&format!(" --f {f}"));
        }
        if self.steps != DEFAULT_STEPS {
            command.push_str(&format!(" --steps {}", self.steps));
        }
        if self.overrides.calm {
            command.push_str(" --calm");
        }
        if self.overrides.large_rings {
            command.push_str(" --large-rings");
        }
        if self.overrides.coordination {
            command.push_str(" --coordination");
        }
        if self.overrides.queries {
            command.push_str(" --queries");
        }
        if self.overrides.key_changes {
            command.push_str(" --key-changes");
        }
        match self.overrides.defaults {
            Defaults::Always => command.push_str(" --defaults"),
            Defaults::Never if self.overrides.is_plain() => command.push_str(" --no-defaults"),
            Defaults::Never | Defaults::Mostly => {}
        }
        if !self.overrides.marks {
            command.push_str(" --no-marks");
        }
        match self.overrides.blackouts {
            Some(Durability::Disk) => command.push_str(" --blackouts disk"),
            Some(Durability::Process) => command.push_str(" --blackouts process"),
            None => {}
        }
        command
    }
}

/// The default for [`Options::steps`].
pub const DEFAULT_STEPS: u64 = 30_000;

impl Default for Options {
    /// The options of the command without any flag.
    fn default() -> Options {
        let overrides =
            Overrides { defaults: Defaults::Mostly, marks: true, ..Overrides::default() };
        Options { overrides, steps: DEFAULT_STEPS, verbose: false }
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The hash of the run. Two runs of one seed have the same hash.
    pub hash: u64,
    /// The violations that the checkers found, or the panic message.
    pub failures: Vec<String>,
    /// The code under test panicked: no checker has seen anything of this run.
    pub panicked: bool,
    /// Virtual time.
    pub time: Micros,
    /// The number of events.
    pub steps: u64,
    /// How often each kind of fault was injected.
    pub faults: FaultCounts,
    /// The time from the end of the faults until all work was done, if it ever was.
    pub recovered: Option<Micros>,
    /// Messages that were delivered.
    pub delivered: u64,
    /// The number of terms that at least one server left.
    pub sequencer_changes: u64,
    /// Statistics on checkpoints, reclaiming and snapshots (section 6).
    pub section6: Section6,
    /// What happened in the coordination service, if it ran.
    pub service: ServiceCounts,
    /// Whether the cluster had the defaults of a new coordination cluster.
    pub defaults: bool,
}

/// Statistics on checkpoints, reclaiming and snapshots (section 6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Section6 {
    /// Distinct checkpoints that a correct replica saw as stable.
    pub stable: u64,
    /// Records of any stream that some host reclaimed.
    pub reclaimed: u64,
    /// How often a host jumped ahead in a stream.
    pub jumps: u64,
    /// Correct guests that lost their replica over reclaimed records.
    pub behind: u64,
    /// Snapshots that correct guests started from.
    pub restored: u64,
}

impl Section6 {
    fn of(history: &History) -> Section6 {
        let (mut this, mut stable) = (Section6::default(), BTreeSet::new());
        let mut most: Vec<u64> = Vec::new();
        for (_, event) in history.events() {
            match event {
                Event::Stable { checkpoint, .. } => drop(stable.insert(checkpoint)),
                Event::Jumped { .. } => this.jumps += 1,
                Event::FellBehind { .. } => this.behind += 1,
                Event::Restored { .. } => this.restored += 1,
                Event::Reclaimed { first, .. } => {
                    most.resize(first.len(), 0);
                    most.iter_mut()
                        .zip(first)
                        .for_each(|(most, first)| *most = (*most).max(*first));
                }
                _ => {}
            }
        }
        Section6 { stable: stable.len() as u64, reclaimed: most.iter().sum(), ..this }
    }

    /// Adds two sets of statistics.
    pub fn plus(self, other: Section6) -> Section6 {
        Section6 {
            stable: self.stable + other.stable,
            reclaimed: self.reclaimed + other.reclaimed,
            jumps: self.jumps + other.jumps,
            behind: self.behind + other.behind,
            restored: self.restored + other.restored,
        }
    }
}

/// Runs one seed and applies all checkers to its history.
pub fn run(seed: u64, options: &Options) -> Report {
    guarded(seed, || run_unguarded(seed, options))
}

/// Turns a panic into a failure of this seed, so that the other seeds still run.
fn guarded(seed: u64, run: impl FnOnce() -> Report) -> Report {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
        let why = format!("panicked: {}", text.unwrap_or_default());
        Report { seed, failures: vec![why], panicked: true, ..Report::default() }
    })
}

fn run_unguarded(seed: u64, options: &Options) -> Report {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let defaults = options.overrides.defaults.for_seed(seed);
    let mut plan = Plan::draw(&mut rng, &Overrides { defaults, ..options.overrides.clone() });
    if options.overrides.marks {
        plan.draw_marks(seed);
    }
    if options.verbose {
        println!("{plan:#?}");
    }
    let mut sim = Sim::new(plan.clone(), rng, History::new(options.verbose));
    let course = sim.run(options.steps);
    let facts = Facts::new(&plan, course.complaint);
    let (mut failures, mut service) = match facts.coordination {
        true if plan.queries.is_some() => checkers::reads::check(sim.history().events(), &facts),
        true => checkers::service::check(sim.history().events(), &facts),
        false => Default::default(),
    };
    if plan.defaults {
        let (violations, counts) = checkers::service::check(sim.history().events(), &facts);
        failures.extend(violations);
        service.extend(counts.into_iter().chain(defaults::counts(&sim)));
    }
    failures.extend(checkers::check(sim.history().events(), &facts));
    failures.append(&mut sim.lists.violations);
    failures.append(&mut sim.unattended.violations);
    failures.extend(sim.traffic.violation.take());
    failures.extend(sim.finish_accusations());
    if plan.keys.is_some_and(|keys| keys.is_calm) && key_changes::has_opening(sim.history()) {
        failures.push("client lists: a change of keys has replaced the sequencer (K4, E4)".into());
    }
    Report {
        seed,
        hash: sim.history().hash(),
        failures,
        panicked: false,
        time: sim.now(),
        steps: sim.steps(),
        faults: sim.fault_counts().clone(),
        recovered: course.recovered,
        sequencer_changes: sequencer_changes(sim.history()),
        section6: Section6::of(sim.history()),
        service,
        defaults: plan.defaults,
        delivered: sim.servers.iter().map(|server| server.delivered.0).max().unwrap_or(0),
    }
}

fn sequencer_changes(history: &History) -> u64 {
    let change = |(_, event): &(Micros, Event)| match event {
        Event::Copied { record, .. } => match record.said {
            BodySummary::Change(term) => Some(term.0 + 1),
            _ => None,
        },
        _ => None,
    };
    history.events().iter().filter_map(change).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_told_from_what_checkers_find() {
        let panicked = guarded(3, || panic!("an assertion of the code under test"));
        let why = "panicked: an assertion of the code under test".to_owned();
        assert_eq!((panicked.seed, panicked.panicked, panicked.failures), (3, true, vec![why]));
        let red = Report { failures: vec!["liveness: late".to_owned()], ..Report::default() };
        assert!(!guarded(3, || red).panicked);
    }
}
