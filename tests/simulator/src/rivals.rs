//! Runs Streamlet and BFT2F. [`run`] takes a rival and a seed, and returns a [`Report`].
//!
//! The seed draws the same [`Plan`] as for DifATo. Its faults of the payload network hit all
//! messages, and its faults of guests hit the servers. The run records the same events, so DifATo's
//! checkers judge it.

mod clients;
mod faults;
mod forks;
mod network;
mod servers;
mod voting;
mod world;

use clap::ValueEnum;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use rivals::config::Protocol;
use rivals::server::Note;

use self::world::World;
use crate::checkers::{self, Facts};
use crate::plan::Plan;
use crate::{Options, Report, Section6};

/// The checkers of [`checkers::ALL`] that need no registers.
const SHARED: [&str; 7] = [
    "total order",
    "one committed chain",
    "agreement",
    "integrity",
    "replies",
    "replay",
    "liveness",
];

/// A protocol and its faulty servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Rival {
    /// Streamlet with servers that crash
    Streamlet,
    /// Streamlet with up to f servers that lie
    StreamletByzantine,
    /// BFT2F with up to f servers that lie
    #[value(name = "bft2f")]
    Bft2f,
    /// BFT2F with f+1 to 2f servers that lie
    #[value(name = "bft2f-forks")]
    Bft2fForks,
}

impl Rival {
    /// The command that reproduces a seed.
    pub fn command(self, seed: u64, options: &Options) -> String {
        let value = self.to_possible_value().expect("no value is hidden");
        format!("{} --rival {}", options.command(seed), value.get_name())
    }

    fn protocol(self) -> Protocol {
        match self {
            Rival::Streamlet => Protocol::StreamletCrash,
            Rival::StreamletByzantine => Protocol::StreamletByzantine,
            Rival::Bft2f | Rival::Bft2fForks => Protocol::Bft2f,
        }
    }
}

/// Runs one seed and checks its history.
pub fn run(rival: Rival, seed: u64, options: &Options) -> Report {
    crate::guarded(seed, || {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let plan = Plan::draw(&mut rng, &options.overrides);
        let mut world = World::new(rival, plan, rng, options);
        let recovered = world.run(options.steps);
        let failures = check(&mut world, recovered.is_some());
        let highest = |value: fn(&Note) -> u64| {
            world.notes.iter().map(|(_, _, note)| value(note)).max().unwrap_or(0)
        };
        let stable = highest(|note| if let Note::Stable(number) = note { *number } else { 0 });
        let stable = stable / world.config.checkpoint_interval;
        Report {
            seed,
            hash: world.history.hash(),
            failures,
            time: world.now,
            steps: world.steps,
            recovered,
            delivered: highest(|n| if let Note::Committed(b) = n { b.head.order.0 } else { 0 }),
            sequencer_changes: highest(|n| if let Note::EnteredView(view) = n { *view } else { 0 }),
            section6: Section6 { stable, ..Section6::of(&world.history) },
            faults: world.faults.clone(),
            ..Report::default()
        }
    })
}

fn check(world: &mut World, finished: bool) -> Vec<String> {
    let config = world.config;
    let complaint = (!finished).then(|| format!("the servers ended at {:?}", world.heads()));
    let mut facts = Facts { n: config.n().into(), ..Facts::new(&world.plan, complaint) };
    if !config.protocol.is_byzantine() {
        // No server lies, so one reply is enough.
        facts.f = 0;
    }
    let mut verdicts = Vec::new();
    if !world.has_too_many_faults() {
        let shared = checkers::ALL.into_iter().filter(|(name, _)| SHARED.contains(name));
        verdicts.extend(shared.map(|(name, check)| (name, check(world.history.events(), &facts))));
    }
    if config.protocol == Protocol::Bft2f {
        verdicts.push(("fork* consistency", forks::check(world, &facts)));
        verdicts.push(("proofs", forks::check_proofs(world)));
        if forks::histories(world).len() > 1 {
            world.count("forked history");
            if world.notes.iter().any(|(_, _, note)| matches!(note, Note::Convicted(_))) {
                world.count("fork with a proof");
            }
        }
    } else {
        verdicts.push(("finality", voting::check_finality(world)));
        verdicts.push(("votes", voting::check_votes(world)));
        verdicts.push(("five correct leaders", voting::check_progress(world)));
    }
    let failed = |(name, verdict): (&str, Result<(), String>)| {
        verdict.err().map(|why| format!("{name}: {why}"))
    };
    verdicts.into_iter().filter_map(failed).collect()
}
