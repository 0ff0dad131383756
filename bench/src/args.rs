//! The arguments of `difato bench`. The doc comments of the fields are the `--help` text.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use cluster_tools::init::args::{ClientAuthName, DurabilityName, MAX_F};
use cluster_tools::load::args::Measure;
use shared_registers::cluster::MAX_SPIN_US;
use shared_registers::limits::MAX_CLIENTS;

use crate::coordination::workloads;

/// `difato bench`.
#[derive(Args)]
#[command(after_help = PAYLOADS)]
pub struct BenchArgs {
    /// The folder of a running cluster whose application is echo-sized [default: start a temporary
    /// cluster on this machine and remove it afterwards].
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
    #[arg(long, value_name = "N", default_value_t = 500)]
    pub(crate) warmup: u64,
    /// Outstanding requests per client.
    #[arg(long, value_name = "K", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..=MAX_OUTSTANDING as i64))]
    pub(crate) outstanding: u16,
    /// Also write the table to this file, as JSON. Without FILE, the JSON goes to stdout, and the
    /// tables go to stderr.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<Option<PathBuf>>,
    /// Also measure the floor, before and after the payloads. The floor is the time that an
    /// unprocessed message needs through 8 processes, with a request's channel types and sizes.
    #[arg(long)]
    pub(crate) floor: bool,
    /// Number of concurrent clients.
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..=MAX_CLIENTS as i64))]
    pub(crate) clients: u16,
    /// Number of faulty servers that the temporary cluster tolerates [default: 1].
    #[arg(long, value_name = "F", value_parser = clap::value_parser!(u16).range(1..=MAX_F))]
    pub(crate) f: Option<u16>,
    /// Durability of the temporary cluster [default: process; with --coordination, disk].
    #[arg(long, value_enum)]
    pub(crate) durability: Option<DurabilityName>,
    /// How clients of the temporary cluster authenticate requests [default: mac]. --targets
    /// measures both.
    #[arg(long, value_enum)]
    pub(crate) client_auth: Option<ClientAuthName>,
    /// Also trace up to 2000 requests of each payload, one at a time, and print where their time
    /// goes, hop by hop. Needs the operator's key, and all servers on this machine.
    #[arg(long)]
    pub(crate) trace: bool,
    /// Run all measurements that have a target, on temporary clusters, and report which targets are
    /// reached. Exits with 1 if one is missed. --requests scales the whole run.
    #[arg(long, conflicts_with_all = ["dir", "client", "payloads", "warmup", "outstanding", "floor",
          "clients", "durability", "client_auth", "spin_us", "trace"])]
    pub(crate) targets: bool,
    /// Measure each process's CPU time per request for f = 1, 2 and 3, or for --f, and calculate
    /// the rate with a core for each process. Also takes --requests and --json.
    #[arg(long, conflicts_with_all = not_for_cost())]
    pub(crate) cost: bool,
    /// How long host agents and guests of the temporary cluster poll for work before they sleep, in
    /// microseconds [default: 0].
    #[arg(long, value_name = "US", value_parser = clap::value_parser!(u64).range(0..=MAX_SPIN_US))]
    pub(crate) spin_us: Option<u64>,
    /// Compare DifATo with Streamlet and BFT2F for f = 1, 2 and 3, or for --f. Each load is
    /// measured for MS milliseconds [default: 2000]. Also takes --durability, --json and --plot.
    #[arg(long, value_name = "MS", num_args = 0..=1, require_equals = true,
          default_missing_value = "2000", value_parser = clap::value_parser!(u64).range(1..=20_000),
          conflicts_with_all = not_for_rivals())]
    pub(crate) rivals: Option<u64>,
    /// Further measurements, on temporary clusters.
    #[command(flatten)]
    pub(crate) figures: Figures,
    /// The measurements of the coordination service.
    #[command(flatten)]
    pub(crate) service: ServiceBench,
}

/// `--coordination` and its options.
#[derive(Args)]
pub struct ServiceBench {
    /// Measure the coordination service on a temporary cluster, instead of the payloads.
    #[arg(long, conflicts_with_all = broadcast_only())]
    pub(crate) coordination: bool,
    /// What --coordination measures [default: all]. -64 means 64 outstanding requests.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = workloads::NAMES,
          default_values = workloads::NAMES, hide_default_value = true,
          requires = "coordination", conflicts_with_all = broadcast_only())]
    pub(crate) workloads: Vec<String>,
    /// How long each workload is measured, in milliseconds. It also scales `idle` and --entries.
    #[arg(long, value_name = "MS", default_value_t = 1000,
          value_parser = clap::value_parser!(u64).range(1..=60_000),
          requires = "coordination", conflicts_with_all = broadcast_only())]
    pub(crate) time_ms: u64,
    /// Waiters of the workload `idle`. Each client has up to 64.
    #[arg(long, value_name = "N", default_value_t = 10_000,
          value_parser = clap::value_parser!(u16).range(1..=16_000),
          requires = "coordination", conflicts_with_all = broadcast_only())]
    pub(crate) waiters: u16,
    /// Keep each server on its share of this machine's cores. Clients may use all of them.
    #[arg(long, requires = "coordination", conflicts_with_all = broadcast_only())]
    pub(crate) pin: bool,
    /// Instead of the workloads, compare clusters that store these numbers of entries: writes,
    /// reads by prefix, memory and a restart. For example 10000,1000000.
    #[arg(long, value_name = "N,...", value_delimiter = ',',
          value_parser = clap::value_parser!(u32).range(100..=10_000_000),
          requires = "coordination",
          conflicts_with_all = broadcast_only().chain(["workloads", "waiters", "pin"]))]
    pub(crate) entries: Vec<u32>,
}

/// Arguments that mean nothing with `--coordination`.
fn broadcast_only() -> impl Iterator<Item = &'static str> {
    let load = ["dir", "client", "clients", "outstanding", "floor", "trace", "targets"];
    load.into_iter().chain(DRAWN).chain(["failover", "steady", "fairness", "attacks"])
}

/// Arguments that mean nothing with `--rivals`.
fn not_for_rivals() -> impl Iterator<Item = &'static str> {
    let service = ["coordination", "workloads", "time_ms", "waiters", "pin", "entries"];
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

/// The measurements that start their own temporary clusters, and their plots.
#[derive(Args)]
pub struct Figures {
    /// Kill the sequencer's guest N times under load, then the sequencer's host N times, and show
    /// for how long service paused.
    #[arg(long, value_name = "N", conflicts_with_all = [&OTHERS[..], &DRAWN].concat(),
          value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) failover: Option<u16>,
    /// Run a cluster at full load for SECONDS and count the sequencer changes. Fails if there is
    /// one.
    #[arg(long, value_name = "SECONDS", conflicts_with_all = [&OTHERS[..], &DRAWN].concat(),
          value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) steady: Option<u64>,
    /// Measure for SECONDS how much a flooding client delays a quiet one, compared with the same
    /// load from well-behaved clients. Runs with MACs and with signatures.
    #[arg(long, value_name = "SECONDS", conflicts_with_all = [&OTHERS[..], &DRAWN].concat(),
          value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) fairness: Option<u64>,
    /// Also measure each payload with a sequencer that sends one wrong proposal in ten. PROGRAM is
    /// difato built with `--features faulty-guest`. This run ignores --warmup and uses 5 warm-up
    /// requests, because more would end the faulty sequencer's term before the measurement.
    #[arg(long, value_name = "PROGRAM", conflicts_with_all = OTHERS)]
    pub(crate) faulty: Option<PathBuf>,
    /// Measure honest clients under attack, instead of the payloads. The attacker is a sequencer
    /// (the PROGRAM of --faulty) or a client. Each attack runs for SECONDS [default: 8],
    /// alternating with the same time on a cluster without an attacker.
    #[arg(long, value_name = "SECONDS", requires = "faulty", num_args = 0..=1, require_equals = true,
          default_missing_value = "8", value_parser = clap::value_parser!(u64).range(1..),
          conflicts_with_all = [&OTHERS[..], &ATTACKS].concat())]
    pub(crate) attacks: Option<u64>,
    /// Which guests run the PROGRAM of --faulty.
    #[arg(long, value_enum, requires = "faulty", default_value_t = FaultyServers::One)]
    pub(crate) faulty_servers: FaultyServers,
    /// Measure how cost grows with servers (f = 1, 2, 3), clients (1 to 256), payloads (0 to 1 MiB)
    /// and batches. Uses its own payloads. Each load measures --requests requests, or more if many
    /// are outstanding.
    #[arg(long, conflicts_with_all = [&OTHERS[..], &["payloads"]].concat())]
    pub(crate) scale: bool,
    /// Plot latency by payload, throughput against latency, and the results of --faulty and
    /// --scale. Loads with many outstanding requests send more than --requests. With --rivals, plot
    /// that comparison instead.
    #[arg(long, value_name = "FILE.svg", conflicts_with_all = not_plotted())]
    pub(crate) plot: Option<PathBuf>,
}

/// The settings of a temporary cluster.
const TEMPORARY_ONLY: [&str; 4] = ["f", "durability", "client_auth", "spin_us"];

/// Arguments that select the cluster or the load. [`Figures`] use fixed settings instead.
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

/// `--faulty-servers`.
#[derive(Clone, Copy, ValueEnum)]
pub enum FaultyServers {
    /// Server 0, the first sequencer.
    One,
    /// Every server.
    All,
}

/// The largest `--outstanding`, which is a client's limit.
const MAX_OUTSTANDING: usize = 256;

const PAYLOADS: &str = "\
Each request has 8 extra bytes: `ECHO` and the size of the reply that it asks for.

The JSON file holds an array of rows with these keys:
  scenario           see below
  payload, requests, clients, outstanding (per client)
  mean_us, p50_us, p99_us, max_us, requests_per_s
  payload_mb_per_s   request bytes per second, in units of 10^6
  cpu_s_per_million  CPU seconds per million requests, null for the floor: guests and
                     host_agents (both null with --dir), and load (this process)

The scenario is `cluster`, `floor`, or one that an option adds:
  --targets   `f dead`, `f dead, the sequencer among them`, `f dead, the next in turn`;
              `disk` alternating with `process`; `signatures` alternating with `MACs`
  --scale     for example `5 servers`
  --faulty    for example `faulty sequencer, 1 of 3 servers`
  --steady    `steady`
  --fairness  `MACs, alone`, `MACs, beside a flood`, `MACs, others instead of a flood`;
              the same with `repeats` for `a flood`, and with `signatures` for `MACs`
  --failover  for example `gap after the death of the sequencer's host agent`; here
              requests counts the kills, and the times are gaps between two answers

With --trace, one object per payload follows the rows:
  payload, traced      the payload and the number of traced requests
  missing, not_rising  requests left out because a timestamp is missing or out of order
  own_votes            requests for which V is R (see the legend of the printed table)
  hops                 an array of hop (its name), mean_us, p50_us, p99_us, share (of the total)
  whole                the total: mean_us, p50_us, p99_us; the means of the hops add up to it
  servers              an array of server, decisive_replies, decisive_votes, replies, and reply
                       (mean_us, p50_us, p99_us from submission to this server's reply)

With --cost, the array holds one object per load instead:
  f, payload, clients, outstanding, requests_per_s, calculated_per_s
  guests_us, host_agents_us  CPU time per request of each server, the sequencer first
  clients_us                 the same for this process

With --attacks, the array holds one object per attack instead:
  attack                its name
  share                 requests/s as a fraction of the rate without the attack
  terms                 sequencer changes during the attack
  unanswered            requests that missed their deadline
  ignored               messages that honest clients rejected
  attacked, fault_free  rows as above

With --rivals, it holds one object per protocol and f:
  protocol, f, servers, trusted, hops, with_f_plus_1_faulty, pause_ms
  one_client, many_clients  requests, p50_us, requests_per_s, messages_per_request, and
                            delta_us (null except for Streamlet)

With --coordination, it holds one object per line of the tables. `workload` is the name:
  most workloads   operations, p50_us, p99_us, max_us, per_s, client_cpu_us (per operation)
  idle             clients, waiters, one_each_cpu_ms_per_s, all_cpu_ms_per_s (of all servers)
With --entries, each object also has `entries`. The workloads are random-write, prefix and:
  random-write-64  also checkpoints (how many its writes cause at least)
  memory           guest_mib, host_agent_mib (without mapped files), guest_peak_resident_mib
  restart          ms";
