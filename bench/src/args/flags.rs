//! The flags with which release 0.2 selects a benchmark. They are hidden from the help, and
//! translate into the subcommands.

use std::path::PathBuf;

use anyhow::Result;
use clap::{Arg, Args, value_parser};
use cluster_tools::error::bad_input;

use super::{
    Benchmark, FaultyServers, FigureOptions, LoadArgs, RivalsArgs, Seconds, ServiceOptions,
    WorkloadTime, Workloads,
};

#[derive(Args)]
#[command(mut_args = hide_and_restrict)]
pub(super) struct Flags {
    #[command(flatten)]
    load: LoadArgs,
    #[arg(long, conflicts_with_all = ["dir", "client", "payloads", "warmup", "outstanding", "floor",
          "clients", "durability", "client_auth", "spin_us", "trace"])]
    targets: bool,
    #[arg(long, conflicts_with_all = not_for_cost())]
    cost: bool,
    #[arg(long, value_name = "MS", num_args = 0..=1, require_equals = true,
          default_missing_value = "2000", value_parser = value_parser!(u64).range(1..=20_000),
          conflicts_with_all = not_for_rivals())]
    rivals: Option<u64>,
    #[arg(long, value_name = "N", conflicts_with_all = [&OTHERS[..], &DRAWN].concat(),
          value_parser = value_parser!(u16).range(1..))]
    failover: Option<u16>,
    #[arg(long, value_name = "SECONDS", conflicts_with_all = [&OTHERS[..], &DRAWN].concat(),
          value_parser = value_parser!(u64).range(1..))]
    steady: Option<u64>,
    #[arg(long, value_name = "SECONDS", conflicts_with_all = [&OTHERS[..], &DRAWN].concat(),
          value_parser = value_parser!(u64).range(1..))]
    fairness: Option<u64>,
    #[arg(long, value_name = "PROGRAM", conflicts_with_all = OTHERS)]
    faulty: Option<PathBuf>,
    #[arg(long, value_name = "SECONDS", requires = "faulty", num_args = 0..=1,
          require_equals = true, default_missing_value = "8",
          value_parser = value_parser!(u64).range(1..),
          conflicts_with_all = [&OTHERS[..], &ATTACKS].concat())]
    attacks: Option<u64>,
    #[arg(long, value_enum, requires = "faulty", default_value_t = FaultyServers::All)]
    faulty_servers: FaultyServers,
    #[arg(long, conflicts_with_all = [&OTHERS[..], &["payloads"]].concat())]
    scale: bool,
    #[arg(long, value_name = "FILE.svg", conflicts_with_all = not_plotted())]
    plot: Option<PathBuf>,
    #[arg(long, conflicts_with_all = broadcast_only())]
    coordination: bool,
    #[command(flatten)]
    workloads: Workloads,
    #[command(flatten)]
    time: WorkloadTime,
    #[arg(long, value_name = "N,...", value_delimiter = ',',
          value_parser = value_parser!(u32).range(100..=10_000_000),
          conflicts_with_all = ["workloads", "waiters", "pin"])]
    entries: Vec<u32>,
}

impl Flags {
    /// The subcommands that do the same, in the order in which they run.
    pub(super) fn into_benchmarks(self) -> Result<Vec<Benchmark>> {
        let Flags { load, faulty, scale, plot, .. } = self;
        let (f, durability) = (load.cluster.f, load.cluster.durability);
        let (requests, warmup) = (load.measure.requests, load.warmup);
        if let Some(time_ms) = self.rivals {
            return Ok(vec![Benchmark::Rivals(RivalsArgs { time_ms, f, durability, plot })]);
        }
        if plot.is_some() && (f.is_some() || durability.is_some()) {
            let why = "--plot cannot be used with --f or --durability, except for --rivals";
            return Err(bad_input(why));
        }
        if self.coordination {
            let service = ServiceOptions { time: self.time, cluster: load.cluster };
            return Ok(vec![match self.entries.is_empty() {
                true => Benchmark::Coordination { dir: None, workloads: self.workloads, service },
                false => Benchmark::Entries { sizes: self.entries, service },
            }]);
        }
        let (faulty_servers, measure) = (self.faulty_servers, load.measure.clone());
        let options = FigureOptions { wall: Default::default(), faulty_servers, measure, warmup };
        if let Some(file) = plot {
            return Ok(vec![Benchmark::Plot {
                file,
                faulty,
                scale,
                dir: None,
                client: None,
                options,
            }]);
        }
        let selected = [
            self.targets.then_some(Benchmark::Targets { f, requests }),
            self.cost.then_some(Benchmark::Cost { f, requests }),
            self.failover.map(|kills| Benchmark::Failover { kills }),
            self.steady.map(|seconds| Benchmark::Steady(Seconds { seconds })),
            self.fairness.map(|seconds| Benchmark::Fairness(Seconds { seconds })),
            faulty.map(|program| match self.attacks {
                Some(seconds) => Benchmark::Attacks { program, seconds },
                None => Benchmark::Faulty { program, options },
            }),
            scale.then_some(Benchmark::Scale { requests, warmup }),
        ];
        let selected = Vec::from_iter(selected.into_iter().flatten());
        Ok(if selected.is_empty() { vec![Benchmark::Load(load)] } else { selected })
    }
}

/// Hides a flag. An option of `--coordination` also gets its restrictions.
fn hide_and_restrict(arg: Arg) -> Arg {
    match SERVICE_OPTIONS.contains(&arg.get_id().as_str()) {
        true => arg.hide(true).requires("coordination").conflicts_with_all(broadcast_only()),
        false => arg.hide(true),
    }
}

/// The options of `--coordination`.
const SERVICE_OPTIONS: [&str; 5] = ["workloads", "time_ms", "waiters", "pin", "entries"];

/// Arguments that mean nothing with `--coordination`.
fn broadcast_only() -> impl Iterator<Item = &'static str> {
    let load = ["dir", "client", "clients", "outstanding", "floor", "trace", "targets"];
    load.into_iter().chain(DRAWN).chain(["failover", "steady", "fairness", "attacks"])
}

/// Arguments that mean nothing with `--rivals`.
fn not_for_rivals() -> impl Iterator<Item = &'static str> {
    let service = SERVICE_OPTIONS.into_iter().chain(["coordination"]);
    broadcast_only().filter(|name| *name != "plot").chain(service).chain(["client_auth", "spin_us"])
}

/// Arguments that mean nothing with `--cost`.
fn not_for_cost() -> impl Iterator<Item = &'static str> {
    not_for_rivals().filter(|name| *name != "requests").chain(["rivals", "plot", "durability"])
}

/// Arguments that never go with `--plot`. `--f` and `--durability` do, but only for `--rivals`.
fn not_plotted() -> impl Iterator<Item = &'static str> {
    OTHERS.into_iter().filter(|name| !["f", "durability"].contains(name))
}

/// Arguments that select the cluster or the load. The figures use fixed settings instead.
const OTHERS: [&str; 11] = [
    "dir",
    "client",
    "clients",
    "outstanding",
    "floor",
    "f",
    "durability",
    "client_auth",
    "spin_us",
    "trace",
    "targets",
];

/// Arguments that apply only when payloads or figures are measured.
const DRAWN: [&str; 7] =
    ["payloads", "requests", "warmup", "faulty", "faulty_servers", "scale", "plot"];

/// Arguments that mean nothing with `--attacks`, which has a load of its own.
const ATTACKS: [&str; 6] = ["payloads", "requests", "warmup", "faulty_servers", "scale", "plot"];

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::args::BenchArgs;

    #[derive(Parser)]
    struct Bench {
        #[command(flatten)]
        args: BenchArgs,
    }

    fn parse(line: &str) -> Vec<String> {
        let words = ["bench"].into_iter().chain(line.split_whitespace());
        let parsed = Bench::try_parse_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
        parsed.args.into_benchmarks().unwrap().iter().map(|one| format!("{one:?}")).collect()
    }

    #[test]
    fn flags_mean_the_same_as_their_subcommands() {
        for (flags, subcommands) in [
            ("", "load"),
            ("--dir c --client 2 --floor --trace", "load --dir c --client 2 --floor --trace"),
            ("--f 2 --spin-us 5 --clients 3", "load --f 2 --spin-us 5 --clients 3"),
            ("--targets --f 2 --requests 7", "targets --f 2 --requests 7"),
            ("--cost", "cost"),
            ("--scale --warmup 1", "scale --warmup 1"),
            ("--coordination --pin --time-ms 9 --f 2", "coordination --pin --time-ms 9 --f 2"),
            ("--coordination --workloads get,idle", "coordination --workloads get,idle"),
            ("--coordination --entries 100,200 --spin-us 5", "entries 100,200 --spin-us 5"),
            ("--steady 5 --failover 3", "failover --kills 3; steady --seconds 5"),
            ("--fairness 20", "fairness --seconds 20"),
            ("--scale --faulty p --faulty-servers all", "faulty p --faulty-servers all; scale"),
            ("--attacks --faulty p", "attacks p"),
            ("--attacks=2 --faulty p", "attacks p --seconds 2"),
            ("--plot x --scale --faulty p --warmup 1", "plot x --scale --faulty p --warmup 1"),
            ("--rivals", "rivals"),
            ("--rivals=9 --f 2 --plot x", "rivals --time-ms 9 --f 2 --plot x"),
        ] {
            assert_eq!(parse(flags), Vec::from_iter(subcommands.split(';').flat_map(parse)));
        }
    }
}
