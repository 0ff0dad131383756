//! Arguments of `difato cluster init`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use shared_registers::cluster::{ClientAuth, MAX_SPIN_US, Wall, names};
use shared_registers::limits::{MAX_CLIENTS, MAX_SERVERS};

use crate::environment;
use crate::local::settings_wish;
pub use crate::local::settings_wish::DurabilityName;

/// `difato cluster init`.
#[derive(Args)]
pub struct InitArgs {
    /// The folder to create. If it exists, it must be empty, as a new volume is.
    #[arg(env = environment::DIR)]
    pub(crate) dir: Option<PathBuf>,
    /// The name or address of each server's machine. Hosts get port 7000, and guests port 7001.
    #[arg(long, value_name = "A,B,C", num_args = 1.., conflicts_with_all = ["trusted", "payload"])]
    pub(crate) machines: Option<Vec<String>>,
    /// How many faulty servers to tolerate. The cluster has 2F+1 servers. 0 is for development, and
    /// survives nothing [default: 1, or what --machines allows].
    #[arg(long, value_name = "F", value_parser = clap::value_parser!(u16).range(0..=MAX_F))]
    pub(crate) f: Option<u16>,
    /// How many clients get keys; their ids are 0 to N-1 [default: 32 for `coordination`, else 4].
    #[arg(long, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=MAX_CLIENTS as i64))]
    pub(crate) clients: Option<u32>,
    /// The application that the guests replicate [default: coordination].
    #[arg(long, value_enum, ignore_case = true)]
    pub(crate) application: Option<ApplicationName>,
    /// Replicate your own application. The cluster names this file by its digest, and keeps a copy
    /// (see docs/tasks/clients.md).
    #[arg(long, value_name = "PROGRAM",
          conflicts_with_all = ["application", "encrypted", "capacity"])]
    pub(crate) guest: Option<PathBuf>,
    /// The address or name, with port, of each host agent, by server id [default: free ports
    /// on 127.0.1.1, 127.0.1.2, ..., which work on one machine only].
    #[arg(long, value_name = "A:P,...", value_delimiter = ',', value_parser = names::from_text)]
    pub(crate) trusted: Option<Vec<SocketAddr>>,
    /// The address or name, with port, of each guest, by server id [default: free ports
    /// on 127.0.2.1, 127.0.2.2, ..., which work on one machine only].
    #[arg(long, value_name = "A:P,...", value_delimiter = ',', value_parser = names::from_text)]
    pub(crate) payload: Option<Vec<SocketAddr>>,
    /// Which failures an answered request survives.
    #[arg(long, value_enum, ignore_case = true, default_value_t = DurabilityName::Disk)]
    pub(crate) durability: DurabilityName,
    /// How clients authenticate their requests.
    #[arg(long, value_enum, ignore_case = true, default_value_t = ClientAuthName::Mac)]
    pub(crate) client_auth: ClientAuthName,
    /// How long host agents and guests poll for work before they sleep, in microseconds. Use it
    /// only if each process has its own core.
    #[arg(long, value_name = "US", default_value_t = 0,
          value_parser = clap::value_parser!(u64).range(0..=MAX_SPIN_US))]
    pub(crate) spin_us: u64,
    /// How each guest is isolated from its host.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) wall: WallName,
    /// How much the coordination service holds, with its history. `difato settings` changes it
    /// later [default: 3.5GiB, or what fits the machines].
    #[arg(long, value_name = "SIZE", value_parser = crate::units::capacity)]
    pub(crate) capacity: Option<u64>,
    /// How many of the newest messages each guest keeps in memory for listeners, such as 5M for
    /// five million [default: 250000].
    #[arg(long, value_name = "N", value_parser = settings_wish::messages)]
    pub(crate) retain_messages: Option<usize>,
    /// How much payload these messages may have together. The limit that is reached first counts
    /// [default: 256MiB].
    #[arg(long, value_name = "SIZE", value_parser = settings_wish::bytes)]
    pub(crate) retain_bytes: Option<usize>,
    /// Encrypt the values of the spaces `default` and `etcd` on the clients, so that no server and
    /// no backup shows them. Whoever loses keys/spaces loses the values. This is the default.
    #[arg(long)]
    pub(crate) encrypted: bool,
    /// Do not encrypt these spaces. Every server and every backup then shows their values.
    #[arg(long, conflicts_with = "encrypted")]
    pub(crate) plain: bool,
    /// Describe the new cluster as a JSON object.
    #[arg(long)]
    pub(crate) json: bool,
}

/// `--wall`.
#[derive(Clone, Copy, Debug, Default, ValueEnum)]
#[non_exhaustive]
pub enum WallName {
    /// A process that may make only a few system calls. One bug in the kernel can defeat this wall.
    #[default]
    Sandbox,
    /// A virtual machine under QEMU and KVM (see docs/tasks/virtual-machines.md).
    Vm,
}

impl From<WallName> for Wall {
    fn from(name: WallName) -> Wall {
        match name {
            WallName::Sandbox => Wall::Sandbox,
            WallName::Vm => Wall::Vm,
        }
    }
}

/// `--client-auth`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum ClientAuthName {
    /// A MAC for every host. Clients sign only when a server asks for it.
    Mac,
    /// Always a signature. Slower, but a faulty client's request cannot cause a sequencer change.
    Signature,
}

impl From<ClientAuthName> for ClientAuth {
    fn from(name: ClientAuthName) -> ClientAuth {
        match name {
            ClientAuthName::Mac => ClientAuth::Mac,
            ClientAuthName::Signature => ClientAuth::Signature,
        }
    }
}

/// The largest `--f`.
pub const MAX_F: i64 = (MAX_SERVERS as i64 - 1) / 2;

/// The applications that come with DifATo.
#[derive(Clone, Copy, ValueEnum)]
pub enum ApplicationName {
    /// Replies of the size that the request asks for, for benchmarks.
    EchoSized,
    /// A key-value store.
    Kv,
    /// The reply is the message's order number.
    Log,
    /// Locks, elections, configuration and queues, for `difato lock`, `get`, `put` and `watch`.
    Coordination,
}

impl ApplicationName {
    /// Its name in `cluster.toml`.
    pub fn name(self) -> &'static str {
        match self {
            ApplicationName::EchoSized => "echo-sized",
            ApplicationName::Kv => "kv",
            ApplicationName::Log => "log",
            ApplicationName::Coordination => coordination::NAME,
        }
    }
}
