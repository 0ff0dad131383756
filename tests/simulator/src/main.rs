//! The `simulator` command. It runs a range of seeds and prints the failures and a summary.
//!
//! There is one thread per core, and each seed runs on one thread. A failure is printed with the
//! checker's message and the command that reproduces it. Every hundredth seed runs twice to check
//! determinism.

#![forbid(unsafe_code)]

use std::num::NonZero;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use clap::{Parser, ValueEnum};
use simulator::checkers::service::ServiceCounts;
use simulator::defaults::Defaults;
use simulator::engine::FaultCounts;
use simulator::plan::{self, Overrides};
use simulator::rivals::Rival;
use simulator::{DEFAULT_STEPS, Mode, Options, Report, Section6};

/// Multiples of this seed number run twice.
const TWICE_EVERY: u64 = 100;
/// Further failing seeds are only counted.
const MAX_FAILURES_PRINTED: u64 = 20;

/// Simulates whole clusters with random faults and checks each run. A seed determines a run.
#[derive(Parser)]
#[command(name = "simulator")]
struct Args {
    /// Number of seeds to run
    #[arg(long, default_value_t = 100, conflicts_with = "seed",
        value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// First seed to run
    #[arg(long, default_value_t = 1, conflicts_with = "seed")]
    first_seed: u64,
    /// Run only this seed
    #[arg(long)]
    seed: Option<u64>,
    /// Maximum number of faulty servers, 1 to 3 (default: chosen by the seed)
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=3))]
    f: Option<u8>,
    /// Maximum number of events in the fault phase
    #[arg(long, default_value_t = DEFAULT_STEPS)]
    steps: u64,
    /// Run without any fault
    #[arg(long)]
    calm: bool,
    /// Give every seed the defaults of a new coordination cluster, not only four in seven
    #[arg(long, conflicts_with_all = ["no_defaults", "large_rings", "coordination", "queries",
        "key_changes", "break_ins", "sharing", "generations", "rival"])]
    defaults: bool,
    /// Give no seed those defaults
    #[arg(long)]
    no_defaults: bool,
    /// Use no marked records, as before an upgrade is finished
    #[arg(long)]
    no_marks: bool,
    /// Use rings large enough for a whole run, so that no record is reclaimed
    #[arg(long)]
    large_rings: bool,
    /// Cut the power of all machines repeatedly, with this durability setting
    #[arg(long, value_name = "DURABILITY")]
    blackouts: Option<Durability>,
    /// Run the coordination service: locks, a queue, watches, and faults that aim at leases
    #[arg(long, conflicts_with = "large_rings")]
    coordination: bool,
    /// Read without ordering, in short runs of the coordination service
    #[arg(long, conflicts_with_all = ["large_rings", "break_ins", "sharing", "rival"])]
    queries: bool,
    /// Add, revoke and rotate clients, and renew their connections
    #[arg(long)]
    key_changes: bool,
    /// Instead of whole clusters, run an attacker who moves from guest to guest
    #[arg(long, conflicts_with_all =
        ["calm", "large_rings", "blackouts", "coordination", "key_changes", "rival", "verbose"])]
    break_ins: bool,
    /// Run processes that share keys, over minutes in which they start, crash and collide
    #[arg(long, conflicts_with_all = ["calm", "large_rings", "blackouts", "coordination",
        "key_changes", "break_ins", "rival", "verbose"])]
    sharing: bool,
    /// Seal clusters, continue them with other servers, and let their clients follow
    #[arg(long, conflicts_with_all = ["f", "calm", "large_rings", "blackouts", "coordination",
        "queries", "key_changes", "break_ins", "sharing", "rival"])]
    generations: bool,
    /// Run one mishap that takes minutes to repair: a hang, a wrong state, a server that is out
    #[arg(long, conflicts_with_all = ["calm", "defaults", "large_rings", "blackouts", "coordination",
        "queries", "key_changes", "break_ins", "sharing", "generations", "rival", "verbose"])]
    self_repair: bool,
    /// Let small requests replace the state while snapshots are stored slowly
    #[arg(long, conflicts_with_all = ["self_repair", "capacity", "rival", "verbose"])]
    slow_stores: bool,
    /// Give syncs and links lasting delays of up to 3 s
    #[arg(long, conflicts_with_all = ["f", "calm", "defaults", "large_rings", "blackouts",
        "coordination", "queries", "key_changes", "break_ins", "sharing", "generations",
        "self_repair", "slow_stores", "capacity", "encryption", "rival", "verbose"])]
    delays: bool,
    /// Write ten times the capacity into the coordination service, without a cluster
    #[arg(long, conflicts_with_all = ["f", "calm", "defaults", "large_rings", "blackouts",
        "coordination", "queries", "key_changes", "break_ins", "sharing", "generations",
        "self_repair", "rival", "verbose"])]
    capacity: bool,
    /// Compare encrypted spaces with plain ones, and let all servers lie, without a cluster
    #[arg(long, conflicts_with_all = ["f", "calm", "defaults", "large_rings", "blackouts",
        "coordination", "queries", "key_changes", "break_ins", "sharing", "generations",
        "self_repair", "slow_stores", "capacity", "rival", "verbose"])]
    encryption: bool,
    /// Follow the changes of some keys with polls, while guests lie about them
    #[arg(long, conflicts_with_all = ["calm", "defaults", "large_rings", "blackouts",
        "coordination", "queries", "key_changes", "break_ins", "sharing", "generations",
        "self_repair", "slow_stores", "delays", "capacity", "encryption", "rival", "verbose"])]
    feeds: bool,
    /// Run another protocol instead of DifATo
    #[arg(long, ignore_case = true,
        conflicts_with_all = ["large_rings", "blackouts", "coordination", "key_changes"])]
    rival: Option<Rival>,
    /// Print the plan and every event of the seed
    #[arg(long, requires = "seed")]
    verbose: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Durability {
    Process,
    Disk,
}

impl Args {
    fn options(&self) -> Options {
        let Args { calm, large_rings, coordination, queries, key_changes, .. } = *self;
        let blackouts = self.blackouts.map(|durability| match durability {
            Durability::Process => plan::Durability::Process,
            Durability::Disk => plan::Durability::Disk,
        });
        let mut overrides = Overrides {
            f: self.f.map(usize::from),
            calm,
            large_rings,
            blackouts,
            coordination,
            queries,
            key_changes,
            defaults: Defaults::Never,
            marks: !self.no_marks,
        };
        if self.defaults {
            overrides.defaults = Defaults::Always;
        } else if overrides.is_plain() && !self.no_defaults {
            overrides.defaults = Defaults::Mostly;
        }
        Options { overrides, steps: self.steps, verbose: self.verbose }
    }

    fn mode(&self) -> Mode {
        match self.rival {
            Some(rival) => Mode::Rival(rival),
            None if self.break_ins => Mode::BreakIns,
            None if self.sharing => Mode::Sharing,
            None if self.generations => Mode::Generations,
            None if self.delays => Mode::Delays,
            None if self.slow_stores => Mode::SlowStores,
            None if self.self_repair => Mode::SelfRepair,
            None if self.capacity => Mode::Capacity,
            None if self.encryption => Mode::Encryption,
            None if self.feeds => Mode::Feeds,
            None => Mode::Clusters,
        }
    }
}

/// Totals over all seeds.
#[derive(Default)]
struct Summary {
    seeds: u64,
    failed: u64,
    defaults: u64,
    compared: u64,
    time_us: u64,
    steps: u64,
    delivered: u64,
    worst: (u64, u64),
    sequencer_changes: u64,
    section6: Section6,
    faults: FaultCounts,
    service: ServiceCounts,
    /// The sum of the runs' hashes, which does not depend on their order.
    hash: u64,
}

impl Summary {
    fn add(&mut self, report: Report, compared: bool, args: &Args) {
        self.seeds += 1;
        self.hash = self.hash.wrapping_add(report.hash);
        self.defaults += u64::from(report.defaults);
        self.compared += u64::from(compared);
        self.time_us += report.time.0;
        self.steps += report.steps;
        self.delivered += report.delivered;
        self.sequencer_changes += report.sequencer_changes;
        self.section6 = self.section6.plus(report.section6);
        if let Some(recovered) = report.recovered {
            self.worst = self.worst.max((recovered.0, report.seed));
        }
        for (kind, count) in report.faults {
            *self.faults.entry(kind).or_default() += count;
        }
        for (kind, count) in report.service {
            *self.service.entry(kind).or_default() += count;
        }
        if report.failures.is_empty() {
            return;
        }
        self.failed += 1;
        if self.failed <= MAX_FAILURES_PRINTED {
            let (seed, why) = (report.seed, report.failures.join("\n  "));
            let again = args.mode().command(seed, &args.options());
            println!("seed {seed} failed:\n  {why}\n  to reproduce: {again}");
        }
    }

    fn print(&self, seconds: f64) {
        let hours = self.time_us as f64 / 3.6e9;
        let rate = self.seeds as f64 / seconds.max(1e-9);
        println!(
            "{} seeds, {} failed; {hours:.2} simulated hours, {} events, {} messages delivered; \
             {} sequencer changes; {rate:.1} seeds/s",
            self.seeds, self.failed, self.steps, self.delivered, self.sequencer_changes
        );
        println!("{} seeds ran with the defaults of a new coordination cluster", self.defaults);
        let Section6 { stable, reclaimed, jumps, behind, restored } = self.section6;
        println!(
            "{stable} stable checkpoints, {reclaimed} records reclaimed, {jumps} stream jumps; \
             {behind} guests lost their replica, {restored} started from a snapshot"
        );
        if !self.service.is_empty() {
            println!("in the coordination service:");
        }
        for (kind, count) in &self.service {
            println!("  {count:>10}  {kind}");
        }
        println!("faults injected:");
        for (kind, count) in &self.faults {
            println!("  {count:>10}  {kind}");
        }
        println!("hash of all runs: {:016x}", self.hash);
        let (worst, seed) = self.worst;
        println!(
            "worst time to recover: {:.3} s of virtual time (seed {seed})",
            worst as f64 / 1e6
        );
        println!(
            "run twice and compared: {} seeds ({:.1} %)",
            self.compared,
            100.0 * self.compared as f64 / self.seeds.max(1) as f64
        );
    }
}

/// Runs a seed. Also returns whether it was run twice and compared.
fn run_one(mode: Mode, seed: u64, options: &Options) -> (Report, bool) {
    let mut report = mode.run(seed, options);
    let twice = seed.is_multiple_of(TWICE_EVERY);
    if twice {
        // Do not print the events a second time.
        let again = mode.run(seed, &Options { verbose: false, ..options.clone() });
        if again.hash != report.hash {
            report.failures.push("determinism: two runs of this seed differ".to_owned());
        }
    }
    (report, twice)
}

/// Prints the requested help, or a usage error on one line.
fn report_usage(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() {
        print!("{error}");
        return ExitCode::SUCCESS;
    }
    let text = error.to_string();
    // What follows the first paragraph repeats the usage.
    let what = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
    let what = what.split_whitespace().collect::<Vec<_>>().join(" ");
    eprintln!("simulator: {what}; see --help for the options");
    ExitCode::from(2)
}

fn main() -> ExitCode {
    let args = match Args::try_parse() {
        Ok(args) => args,
        Err(error) => return report_usage(&error),
    };
    let (first, count) = args.seed.map_or((args.first_seed, args.seeds), |seed| (seed, 1));
    if first.checked_add(count - 1).is_none() {
        eprintln!(
            "simulator: --first-seed {first} with --seeds {count} exceeds the largest seed (2^64 - \
             1); lower one of them"
        );
        return ExitCode::from(2);
    }
    if args.defaults && matches!(args.blackouts, Some(Durability::Process)) {
        eprintln!("simulator: --defaults has durability disk; use it with --blackouts disk");
        return ExitCode::from(2);
    }
    let options = args.options();
    let summary = Summary::default();
    // Threads share an index, because a seed counter could overflow after the largest seed.
    let (next, summary) = (AtomicU64::new(0), Mutex::new(summary));
    let (started, cores) =
        (Instant::now(), thread::available_parallelism().map_or(1, NonZero::get));
    thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    if index >= count {
                        break;
                    }
                    let (report, compared) = run_one(args.mode(), first + index, &options);
                    let mut summary = summary.lock().expect("the lock is not poisoned");
                    summary.add(report, compared, &args);
                }
            });
        }
    });
    let summary = summary.into_inner().expect("the lock is not poisoned");
    summary.print(started.elapsed().as_secs_f64());
    if summary.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
