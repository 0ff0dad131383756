//! The arguments of `difato rival`. The doc comments of the fields are the `--help` text.

use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use shared_registers::ids::Micros;

use crate::config::{Protocol, RivalConfig};
use crate::limits::{MAX_BATCH_BYTES, MAX_CHAIN_BYTES, MAX_CLIENTS, MAX_F, MAX_PAYLOAD_BYTES};
use crate::processes::cluster::Settings;

/// An upper bound on the bytes of a vote, and of a request without its payload.
const OVERHEAD_BYTES: u64 = 256;

const EXAMPLES: &str = "\
Examples:
  difato rival streamlet --f 1 demo --kill 2@10 --restart 2@25
  difato rival streamlet --f 1 demo --late 10-16
  difato rival streamlet --f 1 demo --byzantine --faulty 3
  difato rival bft2f --f 1 demo --kill leader@10
  difato rival bft2f --f 1 demo --fork";

/// What to run, and which faults to inject.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct DemoOptions {
    /// The protocol.
    #[arg(value_enum, ignore_case = true)]
    protocol: Name,
    /// What to do.
    #[arg(value_enum, ignore_case = true)]
    pub(super) action: Action,
    /// How many faulty servers to tolerate, 1 to 3. That takes 3F+1 servers, or 2F+1 for Streamlet
    /// without --byzantine.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..=MAX_F as i64))]
    f: u16,
    /// Let Streamlet tolerate servers that lie, with signed votes. BFT2F always does.
    #[arg(long)]
    byzantine: bool,
    /// Δ, from 1ms to 10s. An epoch lasts 2Δ. BFT2F changes its view when a request has waited 12Δ.
    #[arg(long, value_name = "TIME", default_value = "50ms", value_parser = parse_delta)]
    delta: Micros,
    /// How many epochs to run. For BFT2F, epochs only measure the time.
    #[arg(long, value_name = "N", default_value_t = 40,
          value_parser = value_parser!(u64).range(1..=100_000))]
    pub(super) epochs: u64,
    /// The load: clients that each keep one request under way.
    #[arg(long, value_name = "N", default_value_t = 2,
          value_parser = value_parser!(u16).range(0..=MAX_CLIENTS as i64))]
    clients: u16,
    /// The size of a request.
    #[arg(long, value_name = "BYTES", default_value_t = 16,
          value_parser = value_parser!(u64).range(0..=MAX_PAYLOAD_BYTES as u64))]
    pub(super) payload: u64,
    /// Kill a server when an epoch begins. SERVER is an id, or `leader` for the one that proposes
    /// next.
    #[arg(long, value_name = "SERVER@EPOCH,...", value_delimiter = ',', value_parser = parse_fault)]
    pub(super) kill: Vec<Fault>,
    /// Start a server again from its disk; if it runs, kill it first. `leader` is the one that was
    /// killed as leader, if there is one.
    #[arg(long, value_name = "SERVER@EPOCH,...", value_delimiter = ',', value_parser = parse_fault)]
    pub(super) restart: Vec<Fault>,
    /// In these epochs, messages between servers are 2 to 4 epochs late. Streamlet's proposals stay
    /// on time, so its chain forks and later joins again.
    #[arg(long, value_name = "FIRST-LAST", value_parser = parse_epochs)]
    pub(super) late: Option<(u64, u64)>,
    /// Servers that at random send valid, broken, late or no messages, and wrong replies.
    #[arg(long, value_name = "SERVER,...", value_delimiter = ',')]
    pub(super) faulty: Vec<u16>,
    /// BFT2F with --f 1: let two faulty servers fork the history, and then prove that they lied.
    #[arg(long, conflicts_with_all = ["epochs", "clients", "payload", "kill", "restart", "late",
          "faulty"])]
    pub(super) fork: bool,
    /// Print one JSON object for each event.
    #[arg(long)]
    pub json: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Name {
    Streamlet,
    #[value(name = "bft2f")]
    Bft2f,
}

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum Action {
    /// Run the servers as processes, and show the chain or the versions as they grow.
    Demo,
}

#[derive(Clone, Copy)]
pub(super) struct Fault {
    /// None stands for the leader.
    pub(super) server: Option<u16>,
    pub(super) epoch: u64,
}

fn parse_delta(text: &str) -> Result<Micros, &'static str> {
    let allowed = Duration::from_millis(1)..=Duration::from_secs(10);
    let time = guard::units::duration(text).filter(|time| allowed.contains(time));
    let delta = time.map(|time| Micros(time.as_micros() as u64));
    delta.ok_or("give a time from 1ms to 10s with its unit, such as 50ms")
}

fn parse_fault(text: &str) -> Result<Fault, &'static str> {
    let fault = text.trim().split_once('@').and_then(|(server, epoch)| {
        let is_leader = ["leader", "primary"].contains(&server.to_lowercase().as_str());
        let server = if is_leader { None } else { Some(server.parse().ok()?) };
        Some(Fault { server, epoch: epoch.parse().ok()? })
    });
    fault.ok_or("give a server and an epoch, such as 2@10 or leader@10")
}

fn parse_epochs(text: &str) -> Result<(u64, u64), &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.parse::<u64>().ok().zip(last.parse::<u64>().ok());
    range.filter(|(first, last)| first <= last).ok_or("give two rising epochs, such as 10-16")
}

impl DemoOptions {
    /// The cluster that the options describe, or what is wrong with them.
    pub(super) fn settings(&self) -> Result<Settings, String> {
        let protocol = match self.protocol {
            Name::Bft2f => Protocol::Bft2f,
            Name::Streamlet if self.byzantine => Protocol::StreamletByzantine,
            Name::Streamlet => Protocol::StreamletCrash,
        };
        let config = RivalConfig::new(protocol, self.f, self.clients, self.delta);
        if self.fork && (protocol, self.f) != (Protocol::Bft2f, 1) {
            return Err(
                "--fork shows BFT2F with f = 1; run `difato rival bft2f demo --fork`".into()
            );
        }
        if !self.faulty.is_empty() && !protocol.is_byzantine() {
            return Err("this Streamlet tolerates only crashes; add --byzantine to --faulty".into());
        }
        self.check_faults(config.n())?;
        let payloads = (u64::from(self.clients) * self.payload).min(MAX_BATCH_BYTES as u64);
        let block = payloads + OVERHEAD_BYTES * u64::from(self.clients + config.n());
        if protocol != Protocol::Bft2f && self.epochs * block > MAX_CHAIN_BYTES {
            return Err(format!(
                "Streamlet's chain could outgrow {} MiB; lower the load, or use --epochs {}",
                MAX_CHAIN_BYTES >> 20,
                MAX_CHAIN_BYTES / block
            ));
        }
        Ok(Settings { faulty: self.faulty.clone(), late: self.late, ..Settings::new(config) })
    }

    fn check_faults(&self, n: u16) -> Result<(), String> {
        let faults = || self.kill.iter().chain(&self.restart);
        let mut servers = faults().filter_map(|fault| fault.server).chain(self.faulty.clone());
        if let Some(id) = servers.find(|id| *id >= n) {
            return Err(format!("there is no server {id}; name one from 0 to {}", n - 1));
        }
        let late = self.late.into_iter().flat_map(<[u64; 2]>::from);
        let mut epochs = faults().map(|fault| fault.epoch).chain(late);
        match epochs.find(|epoch| !(1..=self.epochs).contains(epoch)) {
            Some(epoch) => Err(format!(
                "the run has no epoch {epoch}; name one from 1 to {}, or change --epochs",
                self.epochs
            )),
            None => Ok(()),
        }
    }
}
