//! Breaks each rule on purpose (a canary) and requires that some seed fails. If a canary survives
//! all seeds, the simulator would also miss an accidental violation of that rule.
//!
//! `cargo test --release -p simulator --features canaries --test canaries` prints the checker and
//! the seed that caught each canary. The search tries the seed in `canaries.txt` first, and then
//! starts from seed 1.
//!
//! With `-- afresh`, the search always starts from seed 1. Use that output to update
//! `canaries.txt`. To run only some canaries, name them after `--`.

#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::num::NonZero;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use simulator::canary::{self, Canary};
use simulator::guest::strategies::{Attack, ClaimLie, Strategy, When};
use simulator::plan::{Durability, Overrides, Plan};
use simulator::queries::{AnswerLie, Scene, vouchers};
use simulator::{
    Options, break_ins, capacity, delays, encryption, feeds, generations, leftovers, run,
    self_repair, sharing, slow_stores,
};

/// Seeds that a canary may survive.
const SEEDS: usize = 2500;
/// One line per canary: its name and the seed that last caught it.
const SEEN: &str = include_str!("canaries.txt");
/// The number of seeds that must pass with no rule broken.
const GREEN: u64 = 100;

/// The result for one canary.
struct Outcome {
    /// The seed that caught it, if any.
    seed: Option<u64>,
    /// The checker that saw it, and what it said.
    seen: String,
}

impl Outcome {
    fn row(&self, canary: Canary) -> String {
        let name = format!("{canary:?}");
        let seen: String = self.seen.replace('\n', " ").chars().take(100).collect();
        let (seed, seen) = match self.seed {
            Some(seed) => (seed.to_string(), seen),
            None => ("none".to_owned(), format!("SURVIVED {SEEDS} seeds")),
        };
        format!("{name:<20} {:<5} {seed:>5}  {seen}", rule(canary))
    }
}

/// The number of the rule with which the canary's name begins, or `-`.
fn rule(canary: Canary) -> String {
    let name = format!("{canary:?}");
    match name[1..].chars().take_while(char::is_ascii_digit).count() {
        0 => "-".to_owned(),
        digits => name[..=digits].to_owned(),
    }
}

/// The seed in which a canary was seen last.
fn recorded_seed(canary: Canary) -> Option<u64> {
    let (_, seed) = SEEN
        .lines()
        .filter_map(|line| line.split_once(' '))
        .find(|(name, _)| *name == format!("{canary:?}"))?;
    seed.parse().ok()
}

/// Canaries about durability need power failures. Those about leases and news need the service.
fn options(canary: Canary) -> Options {
    let blackouts = match canary {
        Canary::P5Lost | Canary::R6Unexposed => Some(Durability::Process),
        Canary::R6Unsynced | Canary::Q2Unsynced => Some(Durability::Disk),
        _ => matches!(rule(canary).as_str(), "R9" | "R10").then_some(Durability::Disk),
    };
    let coordination = matches!(
        canary,
        Canary::ClockAcrossRestart
            | Canary::ClockBeforeFrame
            | Canary::L3Period
            | Canary::NewsFromOne
            | Canary::WaitWithoutLease
            | Canary::OldLeaseReply
            | Canary::CollectWithoutCover
    );
    let key_changes = rule(canary).starts_with('K');
    let queries = rule(canary).starts_with('Q') || rule(canary) == "U20";
    let overrides =
        Overrides { blackouts, coordination, queries, key_changes, ..Overrides::default() };
    Options { overrides, ..Options::default() }
}

/// Whether a seed's plan has the attack that a canary needs. Drawing a plan costs almost nothing.
fn can_catch(canary: Canary, seed: u64, options: &Options) -> bool {
    let plan = Plan::draw(&mut ChaCha8Rng::seed_from_u64(seed), &options.overrides);
    let copies = |strategy: &Strategy| strategy.attack == Attack::Claim(ClaimLie::Told);
    let switches = matches!(
        canary,
        Canary::R10MarkEarly | Canary::R10LeavesEarly | Canary::R10FullRing | Canary::R9Unexposed
    );
    if switches && plan.hosts.always_first == u32::MAX {
        return false;
    }
    let Some(queries) = &plan.queries else {
        let copiers = plan.guests.iter().flatten().filter(|guest| guest.iter().any(copies));
        return canary != Canary::S6Seen || copiers.count() >= 2;
    };
    let is_quiet = |guest: &Vec<Strategy>| guest.iter().all(|it| it.when == When::Never);
    let has_liar = plan.guests.iter().flatten().any(is_quiet);
    let echoes = has_liar && queries.lies.iter().any(|lie| matches!(lie, AnswerLie::Echo(_)));
    let is_attacked = plan.guests.iter().any(Option::is_some);
    let has_ticks = plan.timing.tick_every.is_some();
    match canary {
        Canary::Q1Joined => has_liar,
        Canary::Q2CatchingUp => queries.start_pause.is_some() && plan.hosts.all_every.is_some(),
        Canary::Q2Recovering => plan.hosts.loss_every.is_some() && !is_attacked,
        Canary::Q3Ties => {
            let is_quiet = plan.clients.iter().all(|it| !it.lying) && !plan.hosts.blackouts;
            echoes && is_quiet && matches!(queries.scene, Scene::History(_))
        }
        Canary::Q3Quorum | Canary::Q3AllButOne | Canary::Q3Highest => echoes,
        Canary::U20ByOrder => !is_attacked && matches!(queries.scene, Scene::History(_)),
        Canary::Q4EndsLease => queries.scene == Scene::Leases && has_ticks,
        Canary::Q5Unchecked => queries.scene == Scene::Leases && !has_ticks && !is_attacked,
        Canary::Q8OtherSpace => queries.scene == Scene::Spaces,
        _ => true,
    }
}

/// Other names that begin with `S6` or `S7` mean the sections 6 and 7.
fn is_about_encryption(canary: Canary) -> bool {
    matches!(canary, Canary::S6AnyEntry | Canary::S7AnyVerdict)
        || matches!(rule(canary).as_str(), "S2" | "S3" | "S5" | "S8" | "A2" | "A4" | "A8")
        || matches!(rule(canary).as_str(), "S11" | "S12" | "S13")
}

fn find_failing_seed(canary: Canary, first: Option<u64>) -> Outcome {
    let options = options(canary);
    let run = match rule(canary).chars().next() {
        _ if is_about_encryption(canary) => encryption::run,
        _ if matches!(canary, Canary::P1AnyWork | Canary::L4AnyLease) => simulator::renewals::run,
        Some('E') => break_ins::steal_keys,
        _ if matches!(rule(canary).as_str(), "N4" | "N5" | "N6") => feeds::run,
        _ if rule(canary) == "P9" => delays::run,
        _ if rule(canary) == "U17" => leftovers::run,
        _ if matches!(canary, Canary::U7Remembers | Canary::U18TrustsDisk) => leftovers::run,
        _ if matches!(rule(canary).as_str(), "Q10" | "Q11" | "Q12" | "Q13") => vouchers::run,
        _ if options.overrides.queries => run,
        Some('G') => generations::run,
        Some('M') => sharing::run,
        _ if matches!(rule(canary).as_str(), "U12" | "U13") => capacity::run,
        _ if matches!(rule(canary).as_str(), "U14" | "U16") => slow_stores::run,
        Some('U') => self_repair::run,
        // U1 ends the wait that this causes, so only a short bound shows it.
        _ if canary == Canary::P3Self => self_repair::run,
        _ => run,
    };
    let suited = (1..).filter(|seed| can_catch(canary, *seed, &options));
    for seed in first.into_iter().chain(suited.take(SEEDS)) {
        let report = canary::with(canary, || run(seed, &options));
        // A seed that also fails with no rule broken proves nothing.
        if let Some(first) = report.failures.first()
            && run(seed, &options).failures.is_empty()
        {
            return Outcome { seed: Some(seed), seen: first.clone() };
        }
    }
    Outcome { seed: None, seen: String::new() }
}

/// Runs `each` on all of `items`, one thread a core.
fn run_in_parallel<T: Sync, R: Send>(
    items: &[T],
    each: impl Fn(&T) -> R + Sync,
) -> BTreeMap<usize, R> {
    let (next, done) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(|| {
                while let Some((i, item)) = {
                    let i = next.fetch_add(1, Ordering::Relaxed);
                    items.get(i).map(|item| (i, item))
                } {
                    let result = each(item);
                    done.lock().expect("the lock is not poisoned").insert(i, result);
                }
            });
        }
    });
    done.into_inner().expect("the lock is not poisoned")
}

fn main() -> ExitCode {
    // Code with a broken rule may panic; the seed's report says so.
    std::panic::set_hook(Box::new(|_| {}));
    let started = Instant::now();
    let mut wanted: Vec<String> =
        std::env::args().skip(1).filter(|a| !a.starts_with('-')).collect();
    let afresh = wanted.iter().any(|word| word == "afresh");
    wanted.retain(|word| word != "afresh");
    let asked = |canary: &Canary| wanted.is_empty() || wanted.contains(&format!("{canary:?}"));
    let canaries: Vec<Canary> = Canary::BY_SEED.iter().copied().filter(asked).collect();
    println!("{:<20} {:<5} {:>5}  checker that saw it", "canary", "rule", "seed");
    let outcomes = run_in_parallel(&canaries, |canary| {
        let outcome = find_failing_seed(*canary, recorded_seed(*canary).filter(|_| !afresh));
        // Print each row at once, without waiting for the slowest canary.
        println!("{}", outcome.row(*canary));
        outcome
    });
    let moved =
        outcomes.iter().filter(|(i, outcome)| outcome.seed != recorded_seed(canaries[**i])).count();
    if moved > 0 {
        println!(
            "{moved} canaries were not caught by their seed in tests/simulator/tests/canaries.txt; \
             update that file"
        );
    }
    let survivors = outcomes.values().filter(|outcome| outcome.seed.is_none()).count();
    let seeds: Vec<u64> = (1..=GREEN).collect();
    let reports = run_in_parallel(&seeds, |seed| run(*seed, &Options::default()));
    let red = reports.values().filter(|report| !report.failures.is_empty());
    let red: Vec<_> = red.map(|report| (report.seed, &report.failures)).collect();
    println!("with no rule broken: {GREEN} seeds, {} failed {red:?}", red.len());
    println!("{survivors} canaries survived; {:.1} s", started.elapsed().as_secs_f64());
    if survivors == 0 && red.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
