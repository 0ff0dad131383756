//! Arguments of `difato status`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use shared_registers::cluster::Paths;

use crate::remote::unit;
use crate::units::time;

/// `difato status`.
#[derive(Args)]
#[command(after_help = STATUS_KEYS)]
pub struct StatusArgs {
    /// The cluster's folder. On a server's machine, the default is that server's.
    #[arg(long, env = "DIFATO_DIR", hide_default_value = true)]
    #[arg(default_value = own_server(), required = own_server().is_none())]
    pub(crate) dir: PathBuf,
    /// Print a JSON array instead of tables.
    #[arg(long)]
    pub(crate) json: bool,
    /// Print all tables and counters. This is the default if the output is not a terminal.
    #[arg(long, short)]
    pub(crate) verbose: bool,
    /// Repeat until Ctrl-C, without the table of counters. With --json, print one array per line.
    #[arg(long, short)]
    pub(crate) watch: bool,
    /// How often --watch asks, such as 5, 500ms or 1m.
    #[arg(long, value_name = "TIME", default_value = "1s", requires = "watch")]
    #[arg(value_parser = interval)]
    pub(crate) interval: Duration,
}

fn own_server() -> Option<&'static str> {
    Paths::new(unit::DIR).cluster_toml().try_exists().unwrap_or(true).then_some(unit::DIR)
}

fn interval(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_millis(100)..=Duration::from_secs(24 * 3600);
    time(text).ok().filter(|time| allowed.contains(time)).ok_or("expected a time from 100ms to 24h")
}

const STATUS_KEYS: &str = "\
The exit code is 0 if the cluster can order requests now, and 1 if not. A terminal gets a row for
each server, this verdict, and what to do. A pipe gets all tables, then the warnings, and in the
last line the verdict with every problem. With --json, those lines go to stderr.
The exit code is 2 if the cluster has newer keys than the folder. In a server's folder, the command
shows only that server, and the exit code says whether it is healthy.

--json prints one object per server, with these keys (see docs/reference/status.md):
  id           the server id
  up           whether the guest answers and its host agent is running
  wall         kind (sandbox, vm, emulator, none or unknown), and source: guard if a guard in this
               folder reports it, guest if it is only the guest's claim, or nobody
  clean        whether all that its earlier guests wrote or stole has stopped counting; null if
               too few servers tell
  application  configured (`application` in cluster.toml); name and program (the digest of a
               named program) are what the guest says it runs, or null
  crashes_in   only while its guests keep ending in one request: its order and client
  crashes_in_call
               only while they keep ending in another call of the application: its name
  why          the reason, if the server is not up; the keys below are then absent
  version      the release that its guest runs, or unknown
  term         the current term
  sequencer    the sequencer of that term
  committed    the last committed batch
  delivered    the last delivered order number
  behind       how many requests this server is behind the most advanced one
  chain        the chain digest after the last delivered batch
  stable       null, or the last stable checkpoint: term, batch and order (the last order number
               in its snapshot; null if this server does not hold the snapshot)
  window       used and limit: the weight of the requests proposed since that checkpoint
  rings        used and bytes: the usage and size of each server's ring on this server
  held         bytes held for history, snapshot and orders (requests)
  catching_up  null, or the progress: stage (reading, looking or fetching); parts, all_parts,
               bytes and all_bytes of the snapshot; from (the last server that sent data)
  guest        age_ms; replaced_for (why the last guest went) and rejuvenate_ms, or null without
               a guard; whether its replacement is overdue, and blocked_by which servers;
               forced_at_ms (when the guard stops waiting for them), or null
  mended       only if it has mended damaged files: snapshot_files, register_files, and at_ms
  counters     the server's counters, by name
  service      only for the coordination service: level, capacity_bytes (0 at level 0),
               footprint_bytes (with history) and data_bytes
  spaces       only for the coordination service: name, used_bytes, bytes (the limit),
               largest_share_bytes, per_client (its limit) and drop_oldest of each space";
