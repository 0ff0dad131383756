//! The arguments of `difato bench`. The doc comments are the `--help` text.

mod json_help;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, Subcommand, ValueEnum, value_parser};
use cluster_tools::error::bad_input;
use cluster_tools::init::args::{ClientAuthName, DurabilityName, MAX_F, WallName};
use cluster_tools::load::args::Measure;
use cluster_tools::temp_cluster::Spec;
use cluster_tools::{environment, output};
use shared_registers::cluster::{ClientAuth, Durability, MAX_SPIN_US};
use shared_registers::limits::MAX_CLIENTS;

use crate::coordination::workloads;

/// The largest `--outstanding`, which is a client's limit.
const MAX_OUTSTANDING: usize = 256;
/// The default of `--warmup`.
const WARMUP: u64 = 500;
/// The settings of a temporary cluster.
const TEMPORARY_ONLY: [&str; 4] = ["f", "durability", "client_auth", "spin_us"];

const WITHOUT_COMMAND: &str = "\
`difato bench COMMAND --help` shows a command's options. Without a command, `load` runs. Each
benchmark starts temporary clusters on this machine and removes them afterwards, except for
`load --dir`. See docs/internals/benchmarks.md.";

/// `difato bench`.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true, after_help = WITHOUT_COMMAND)]
#[command(override_usage = "difato bench [COMMAND] [OPTIONS]")]
pub struct BenchArgs {
    #[command(subcommand)]
    benchmark: Option<Benchmark>,
    #[command(flatten)]
    default: DefaultLoad,
    /// Also write the results to this file, as JSON. Without FILE, the JSON goes to stdout, and the
    /// tables go to stderr.
    #[arg(long, value_name = "FILE", global = true, display_order = 100)]
    pub(crate) json: Option<Option<PathBuf>>,
}

/// The options of `load`, for a line without a command. Only the help of `load` lists them.
#[derive(Args)]
#[command(mut_args = |arg| arg.hide(true))]
struct DefaultLoad {
    #[command(flatten)]
    load: LoadArgs,
}

impl BenchArgs {
    /// What to run.
    pub(crate) fn into_benchmark(self) -> Result<Benchmark> {
        if let (None, Some(Some(file))) = (&self.benchmark, &self.json)
            && let Some(name) = file.to_str().filter(|name| Benchmark::has_subcommand(name))
        {
            output::eprint(&format!(
                "`{name}` is taken as the file of --json; to run that benchmark, write `bench \
                 {name} --json`"
            ));
        }
        let mut benchmark = self.benchmark.unwrap_or(Benchmark::Load(self.default.load));
        if let Benchmark::Load(load) = &mut benchmark {
            complete_from_environment(load)?;
        }
        Ok(benchmark)
    }
}

/// Variables alone never aim the load at a running cluster. That takes `--dir` or `--client`.
fn complete_from_environment(args: &mut LoadArgs) -> Result<()> {
    if args.dir.is_some() {
        let inherited = || environment::value(environment::CLIENT)?.to_str()?.parse().ok();
        args.client = args.client.or_else(inherited);
    } else if args.client.is_some() {
        let missing = || bad_input("--client needs a cluster; give --dir DIR, or set DIFATO_DIR");
        args.dir = Some(environment::value(environment::DIR).ok_or_else(missing)?.into());
    }
    Ok(())
}

/// The subcommands of `difato bench`.
#[derive(Subcommand, Debug)]
pub(crate) enum Benchmark {
    /// Measure latency, throughput and CPU time of one load.
    #[command(after_help = json_help::load())]
    Load(LoadArgs),
    /// Run all measurements that have a target. Exit with 1 if one is missed.
    #[command(after_help = json_help::rows(json_help::TARGETS))]
    Targets {
        /// Number of faulty servers that the clusters tolerate [default: 1].
        #[arg(long, value_name = "F", value_parser = value_parser!(u16).range(1..=MAX_F))]
        f: Option<u16>,
        /// Requests measured for each latency. It scales the whole run.
        #[arg(long, value_name = "N", default_value_t = Measure::REQUESTS,
              value_parser = value_parser!(u64).range(1..))]
        requests: u64,
    },
    /// Measure each process's CPU time per request, and calculate the rate with a core for each.
    #[command(after_help = json_help::COST)]
    Cost {
        /// Number of faulty servers that the cluster tolerates [default: 1, 2 and 3 in turn].
        #[arg(long, value_name = "F", value_parser = value_parser!(u16).range(1..=MAX_F))]
        f: Option<u16>,
        /// The loads send 4 to 20 times this many requests.
        #[arg(long, value_name = "N", default_value_t = Measure::REQUESTS,
              value_parser = value_parser!(u64).range(1..))]
        requests: u64,
    },
    /// Compare the latency and the rate of a cluster in the sandbox and one without a wall.
    #[command(after_help = json_help::SANDBOX)]
    Sandbox(Rounds),
    /// Compare guests behind the relay of the wall vm with direct ones. All are plain processes.
    #[command(after_help = json_help::SANDBOX.replace("sandbox", "relayed"))]
    Relay(Rounds),
    /// Measure how cost grows with servers (f = 1, 2, 3), clients (1 to 256), payloads (0 to 1 MiB)
    /// and batches.
    #[command(after_help = json_help::rows(json_help::SCALE))]
    Scale {
        /// Requests measured for each load, or more if many are outstanding.
        #[arg(long, value_name = "N", default_value_t = Measure::REQUESTS,
              value_parser = value_parser!(u64).range(1..))]
        requests: u64,
        /// Unmeasured warm-up requests for each load.
        #[arg(long, value_name = "N", default_value_t = WARMUP)]
        warmup: u64,
    },
    /// Measure writes, reads, watches and locks of the coordination service.
    #[command(after_help = json_help::COORDINATION)]
    Coordination {
        /// The folder of a running cluster for tests. The workloads use its clients 0 to 3, and
        /// overwrite keys in the default space. `idle` does not work with it [default: start a
        /// temporary cluster].
        #[arg(long, conflicts_with_all = [&TEMPORARY_ONLY[..], &["pin", "waiters"]].concat(),
              requires = "workloads")]
        dir: Option<PathBuf>,
        #[command(flatten)]
        workloads: Workloads,
        #[command(flatten)]
        service: ServiceOptions,
    },
    /// Measure how the number of entries in the coordination service affects writes, reads by
    /// prefix, memory and a restart.
    #[command(after_help = json_help::ENTRIES)]
    Entries {
        /// The number of entries of each cluster, such as 10000,1000000.
        #[arg(value_name = "N", required = true, value_delimiter = ',',
              value_parser = value_parser!(u32).range(100..=10_000_000))]
        sizes: Vec<u32>,
        #[command(flatten)]
        service: ServiceOptions,
    },
    /// Compare writes of 1 KiB to a coordination service at its capacity with those to an empty one.
    #[command(after_help = json_help::FULL)]
    Full(ServiceOptions),
    /// Compare reads, writes and a long list in an encrypted space with those in a plain one.
    #[command(after_help = json_help::ENCRYPTED)]
    Encrypted(EncryptedArgs),
    /// Write to two running clusters in alternating rounds, for `bench/peers --targets`.
    #[command(hide = true)]
    Ledger {
        /// The folder of a cluster that runs the example `ledger`.
        ledger: PathBuf,
        /// The folder of a coordination service for tests.
        service: PathBuf,
        /// How often each is measured.
        #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
        rounds: u16,
        #[command(flatten)]
        time: WorkloadTime,
    },
    /// Kill the sequencer's guest under load, then its host, and show for how long service paused.
    #[command(after_help = json_help::rows(json_help::FAILOVER))]
    Failover {
        /// How often each is killed.
        #[arg(long, value_name = "N", default_value_t = 20,
              value_parser = value_parser!(u16).range(1..))]
        kills: u16,
    },
    /// Run a cluster at full load, and fail if its sequencer changes.
    #[command(after_help = json_help::rows(json_help::STEADY))]
    Steady(Seconds),
    /// Measure how much a flooding client delays a quiet one, compared with the same load from
    /// well-behaved clients.
    #[command(after_help = json_help::rows(json_help::FAIRNESS))]
    Fairness(Seconds),
    /// Measure each payload with correct servers, and with a sequencer that sends one wrong
    /// proposal in ten.
    #[command(after_help = json_help::rows(json_help::FAULTY))]
    Faulty {
        /// A difato that was built with `--features faulty-guest`.
        program: PathBuf,
        #[command(flatten)]
        options: FigureOptions,
    },
    /// Measure honest clients while a sequencer or a client attacks.
    #[command(after_help = json_help::ATTACKS)]
    Attacks {
        /// A difato that was built with `--features faulty-guest`.
        program: PathBuf,
        /// How long each attack runs. It alternates with the same time without an attacker.
        #[arg(long, value_name = "N", default_value_t = 8,
              value_parser = value_parser!(u64).range(1..))]
        seconds: u64,
    },
    /// Plot latency by payload, and throughput against latency.
    #[command(after_help = json_help::rows(json_help::PLOT))]
    #[command(mut_arg("faulty_servers", |arg| arg.requires("faulty")))]
    Plot {
        /// The picture to write.
        #[arg(value_name = "FILE.svg")]
        file: PathBuf,
        /// Also plot the results of `bench faulty PROGRAM`.
        #[arg(long, value_name = "PROGRAM")]
        faulty: Option<PathBuf>,
        /// Also plot the results of `bench scale`.
        #[arg(long, conflicts_with = "wall")]
        scale: bool,
        /// Measure the running cluster of this folder, whose application must be echo-sized
        /// [default: start temporary clusters].
        #[arg(long, requires = "client", conflicts_with_all = ["wall", "scale", "faulty"])]
        dir: Option<PathBuf>,
        /// The client id to send as, with --dir.
        #[arg(long, value_name = "C", requires = "dir")]
        client: Option<u32>,
        #[command(flatten)]
        options: FigureOptions,
    },
    /// Compare DifATo with Streamlet and BFT2F.
    #[command(after_help = json_help::RIVALS)]
    Rivals(RivalsArgs),
}

/// `difato bench load`.
#[derive(Args, Debug)]
pub(crate) struct LoadArgs {
    /// The folder of a running cluster whose application is coordination or echo-sized [default:
    /// start a temporary cluster on this machine and remove it afterwards].
    #[arg(long, conflicts_with_all = TEMPORARY_ONLY)]
    pub(crate) dir: Option<PathBuf>,
    /// The client id to send as; with --clients, the first id. If you give only one of --dir and
    /// --client, the other comes from DIFATO_DIR or DIFATO_CLIENT.
    #[arg(long, value_name = "C", conflicts_with_all = TEMPORARY_ONLY)]
    pub(crate) client: Option<u32>,
    /// What is measured.
    #[command(flatten)]
    pub(crate) measure: Measure,
    /// Unmeasured warm-up requests for each payload.
    #[arg(long, value_name = "N", default_value_t = WARMUP)]
    pub(crate) warmup: u64,
    /// Outstanding requests per client.
    #[arg(long, value_name = "K", default_value_t = 1,
          value_parser = value_parser!(u16).range(1..=MAX_OUTSTANDING as i64))]
    pub(crate) outstanding: u16,
    /// Also measure the floor, before and after the payloads. The floor is the time that an
    /// unprocessed message needs through 8 processes, with a request's channel types and sizes.
    #[arg(long)]
    pub(crate) floor: bool,
    /// Number of concurrent clients.
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = value_parser!(u16).range(1..=MAX_CLIENTS as i64))]
    pub(crate) clients: u16,
    /// Also trace up to 2000 requests of each payload, one at a time, and print where their time
    /// goes, hop by hop. Needs the operator's key, and all servers on this machine.
    #[arg(long)]
    pub(crate) trace: bool,
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
}

/// The settings of a temporary cluster.
#[derive(Args, Debug)]
pub(crate) struct ClusterOptions {
    /// Number of faulty servers that the temporary cluster tolerates [default: 1].
    #[arg(long, value_name = "F", value_parser = value_parser!(u16).range(1..=MAX_F))]
    f: Option<u16>,
    /// Durability of the temporary cluster [default: disk for `coordination` and `entries`, else
    /// process].
    #[arg(long, value_enum)]
    durability: Option<DurabilityName>,
    /// How clients of the temporary cluster authenticate requests [default: mac].
    #[arg(long, value_enum)]
    client_auth: Option<ClientAuthName>,
    /// How long host agents and guests of the temporary cluster poll for work before they sleep, in
    /// microseconds [default: 0].
    #[arg(long, value_name = "US", value_parser = value_parser!(u64).range(0..=MAX_SPIN_US))]
    spin_us: Option<u64>,
}

impl ClusterOptions {
    /// An `echo-sized` cluster with these settings. `durability` is the default.
    pub(crate) fn spec(&self, clients: u32, durability: Durability) -> Spec {
        Spec {
            durability: self.durability.map_or(durability, Durability::from),
            client_auth: self.client_auth.map_or(ClientAuth::Mac, ClientAuth::from),
            spin_us: self.spin_us.unwrap_or(0),
            ..Spec::new(self.f.unwrap_or(1).into(), clients)
        }
    }
}

/// What `difato bench coordination` measures.
#[derive(Args, Debug)]
pub(crate) struct Workloads {
    /// What to measure [default: all but the mixed ones]. -64 means 64 outstanding requests, and
    /// mixed means nine reads to one write.
    #[arg(id = "workloads", long = "workloads", value_name = "NAME,...", value_delimiter = ',',
          value_parser = workloads::NAMES, hide_default_value = true,
          default_values = workloads::NAMES.into_iter().filter(|name| !name.contains("mixed")))]
    pub(crate) names: Vec<String>,
    /// Waiters of the workload `idle`. Each client has up to 64.
    #[arg(long, value_name = "N", default_value_t = 10_000,
          value_parser = value_parser!(u16).range(1..=16_000))]
    pub(crate) waiters: u16,
    /// Keep each server on its share of this machine's cores. Clients may use all of them.
    #[arg(long)]
    pub(crate) pin: bool,
}

/// What `coordination` and `entries` share.
#[derive(Args, Debug)]
pub(crate) struct ServiceOptions {
    #[command(flatten)]
    pub(crate) time: WorkloadTime,
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
}

/// `--time-ms` of the coordination service's benchmarks.
#[derive(Args, Debug)]
pub(crate) struct WorkloadTime {
    /// How long each workload is measured, in milliseconds. The other measurements scale with it.
    #[arg(long, value_name = "MS", default_value_t = 1000,
          value_parser = value_parser!(u64).range(1..=60_000))]
    pub(crate) time_ms: u64,
}

/// `difato bench encrypted`.
#[derive(Args, Debug)]
pub(crate) struct EncryptedArgs {
    /// How often each workload is measured in each space.
    #[arg(long, value_name = "N", default_value_t = 20,
          value_parser = value_parser!(u16).range(1..))]
    pub(crate) rounds: u16,
    /// The size of the values in the list, in MiB. Each guest holds it twice.
    #[arg(long, value_name = "MIB", default_value_t = 200,
          value_parser = value_parser!(u64).range(1..=1024))]
    pub(crate) list_mib: u64,
    #[command(flatten)]
    pub(crate) service: ServiceOptions,
}

/// What `sandbox` and `relay` share.
#[derive(Args, Debug)]
pub(crate) struct Rounds {
    /// Requests of each load in each round; five times as many if 64 are outstanding.
    #[arg(long, value_name = "N", default_value_t = 4000,
          value_parser = value_parser!(u32).range(1..))]
    pub(crate) requests: u32,
    /// How often each load runs on both clusters.
    #[arg(long, value_name = "N", default_value_t = 48,
          value_parser = value_parser!(u16).range(1..))]
    pub(crate) rounds: u16,
}

/// The length of a run.
#[derive(Args, Debug)]
pub(crate) struct Seconds {
    /// How long to measure.
    #[arg(long, value_name = "N", default_value_t = 60,
          value_parser = value_parser!(u64).range(1..))]
    pub(crate) seconds: u64,
}

/// What `faulty` and `plot` share.
#[derive(Args, Debug)]
pub(crate) struct FigureOptions {
    /// What keeps each guest from its host. Without KVM, `vm` measures only an emulator.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) wall: WallName,
    /// Which guests run the faulty PROGRAM.
    #[arg(long, value_enum, default_value_t = FaultyServers::All)]
    pub(crate) faulty_servers: FaultyServers,
    #[command(flatten)]
    pub(crate) measure: Measure,
    /// Unmeasured warm-up requests for each payload. A single faulty server gets only 5, because
    /// more would end its term before the measurement.
    #[arg(long, value_name = "N", default_value_t = WARMUP)]
    pub(crate) warmup: u64,
}

/// `--faulty-servers`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum FaultyServers {
    /// Server 0, the first sequencer. Its first wrong proposal ends its term for good.
    One,
    /// Every server, as in the paper. One proposal in ten is then wrong.
    All,
}

/// `difato bench rivals`.
#[derive(Args, Debug)]
pub(crate) struct RivalsArgs {
    /// How long each load is measured, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 2000,
          value_parser = value_parser!(u64).range(1..=20_000))]
    pub(crate) time_ms: u64,
    /// Number of faulty servers that the clusters tolerate [default: 1, 2 and 3 in turn].
    #[arg(long, value_name = "F", value_parser = value_parser!(u16).range(1..=MAX_F))]
    pub(crate) f: Option<u16>,
    /// Durability of all clusters [default: process].
    #[arg(long, value_enum)]
    pub(crate) durability: Option<DurabilityName>,
    /// Also plot the comparison.
    #[arg(long, value_name = "FILE.svg")]
    pub(crate) plot: Option<PathBuf>,
}
