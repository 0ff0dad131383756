//! A cluster's configuration: `cluster.toml`, the key files and `retired.toml`. Every program reads
//! them through this module, so all apply the same defaults and bounds. Unknown keys are refused,
//! because a misspelt setting would otherwise silently get its default.
//!
//! Each server has a trusted *host* and a *guest*, which runs the replica and may be compromised.
//! They have separate key files, because a guest must never hold a key that can forge a request.
//! [`Paths`] names the files:
//!
//! ```text
//! DIR/cluster.toml            the same for everyone, no secrets
//! DIR/server.toml             the settings of this machine's server, if there are any
//! DIR/keys/host-0.key ...     link keys and request keys of a host, clients' public keys
//! DIR/keys/guest-0.key ...    clients' public keys
//! DIR/keys/client-0.key ...   request keys and signing key of a client
//! DIR/keys/host-0.clients ... the clients' keys after `difato client` has changed them
//! DIR/keys/operator.key       for `difato status`
//! DIR/programs/DIGEST         the user's program, if cluster.toml names one
//! DIR/registers/0/read|write  the two register files of server 0
//! DIR/registers/0/fresh       marks a server that has never started
//! DIR/registers/0/program     the digest of the user's program that has run on these records
//! DIR/registers/0/tags        the key of its record tags
//! DIR/retired.toml            servers that are gone for good, if there are any
//! DIR/snapshots/0/            the snapshots of guest 0
//! DIR/snapshots/0.disk        its snapshots, if it runs in a sandbox or a virtual machine
//! DIR/run/bell-0              its doorbell socket
//! DIR/run/wall-0              its wall, while a guard runs the server
//! DIR/logs/                   one file per process
//! ```
//!
//! `docs/internals/protocol` has the rules that labels such as L1 name, and a glossary.

mod key_file;
pub mod names;
mod program;
mod server;
mod text;

use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::de::IntoDeserializer;
use serde::{Deserialize, Deserializer, Serialize};

use crate::crypto::{ClusterId, PublicKey, Secret};
use crate::ids::{ClientId, ServerId};
use crate::layout::{Geometry, is_retired};
use crate::limits::{MAX_CLIENTS, MAX_PAYLOAD_BYTES, MAX_SERVERS, RegisterLimits};

pub use key_file::{load_keys, parse_keys};
pub use program::ProgramDigest;
pub use server::{ServerSettings, Wall};
use text::OR_MIGRATE;
pub use text::decode;

/// A client waits at most 16 times `resend_ms` before it resends a request. A server treats a
/// request as abandoned if it is not resent for a minute.
const MAX_RESEND_MS: u64 = 3000;
/// The only value of `guest_keys`: guests get a key for each connection, and hold no other (E6).
const EXPIRING: &str = "expiring";
/// The upper bound of the other timeouts.
const MAX_MS: u64 = 1_000_000_000;
/// The largest `spin_us`. Polling for longer wastes a core.
pub const MAX_SPIN_US: u64 = 10_000;

/// What is wrong with the cluster's files: a sentence that says what, where, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);

/// `cluster.toml`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// 64 hexadecimal digits that name the cluster in every MAC.
    #[serde(with = "hex::serde")]
    cluster_id: [u8; 32],
    /// In a restored or continued cluster, the id that `cluster init` chose. Clients bind secrets
    /// to that id.
    pub first_cluster_id: Option<String>,
    /// How many faulty servers are tolerated; there are `2f + 1`.
    pub f: usize,
    /// How many clients the cluster was created with. `difato client add` does not change it.
    pub clients: u32,
    /// Which application the guests run: `log`, `echo-sized`, `kv`, `coordination`, or a user's
    /// [program](Cluster::program).
    pub application: String,
    /// How clients authenticate their requests.
    #[serde(default, deserialize_with = "any_case")]
    pub client_auth: ClientAuth,
    /// `expiring`, unless the folder needs `difato migrate` (E6).
    #[serde(default)]
    guest_keys: String,
    admin_key: Option<PublicKey>,
    #[serde(default, with = "hex::serde", skip_serializing_if = "Vec::is_empty")]
    plan: Vec<u8>,
    /// Whether hosts stamp each PROPOSE with the time since the previous one (L1).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lease_clock: bool,
    /// The X25519 keys for which clients seal secrets, by client. Servers do not use them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sealing_keys: Vec<PublicKey>,
    /// Time-outs.
    #[serde(default)]
    pub timing: Timing,
    /// Bounds.
    #[serde(default)]
    pub limits: Limits,
    /// Where the servers listen, by id.
    #[serde(rename = "server")]
    pub servers: Vec<ServerAddresses>,
}

/// Parses an enumerated value, ignoring case.
fn any_case<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    T::deserialize(String::deserialize(from)?.to_ascii_lowercase().into_deserializer())
}

/// How clients authenticate their requests (section 7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientAuth {
    /// A MAC for every host, until a server asks for a signature.
    #[default]
    Mac,
    /// A signature.
    Signature,
}

/// `[timing]` of `cluster.toml`, in milliseconds where a name does not say otherwise.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timing {
    /// `T_resend`: a client sends a request to all servers when it is unanswered for this long.
    pub resend_ms: u64,
    /// `T_change`: a replica suspects a sequencer that leaves a request undelivered for this long.
    pub change_ms: u64,
    /// `T_change` doubles per term up to this.
    pub change_cap_ms: u64,
    /// A sequencer whose host's link is broken for this long is suspected.
    pub host_down_ms: u64,
    /// The interval at which hosts exchange their stream lengths.
    pub exchange_ms: u64,
    /// How long host agents and guests poll for work before they sleep, in microseconds. If each
    /// has its own core, polling is cheaper than waking up.
    /// The default is 0, because polling on a shared core delays the process that has work.
    pub spin_us: u64,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            resend_ms: 300,
            change_ms: 600,
            change_cap_ms: 20_000,
            host_down_ms: 50,
            exchange_ms: 25,
            spin_us: 0,
        }
    }
}

/// `[limits]` of `cluster.toml`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Largest payload of one request.
    pub max_payload_bytes: usize,
    /// Ring of each server in a read file: a power of two. It holds the records since the last
    /// stable checkpoint and, as long as there is room, those before.
    pub ring_bytes: u64,
    /// Ring of a write file: a power of two.
    pub write_ring_bytes: u64,
    /// `W`: how many batches may be proposed past the last committed one.
    pub window: u64,
    /// How many delivered messages a guest keeps for listeners.
    pub retain_messages: usize,
    /// How many bytes of payload a guest keeps for listeners.
    pub retain_bytes: usize,
    /// Which failures an answered request survives (R6, R9). A file must have this line.
    #[serde(deserialize_with = "any_case")]
    pub durability: Durability,
    /// Requests per second that a guest accepts from one client; 0 means no limit.
    pub client_rate: u64,
}

/// Which failures an answered request survives (R6, R9).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// Records survive a process crash. After a machine failure, the host recovers from all others.
    #[default]
    Process,
    /// Records survive a machine failure: they are synced before the client gets a reply.
    Disk,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            max_payload_bytes: 1 << 20,
            ring_bytes: 64 << 20,
            write_ring_bytes: 1 << 24,
            window: 4,
            retain_messages: 250_000,
            retain_bytes: 256 << 20,
            durability: Durability::Process,
            client_rate: 0,
        }
    }
}

/// `[[server]]` of `cluster.toml`. A host name is held as a placeholder address; see [`names`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServerAddresses {
    /// `0..n`, in order.
    pub id: u16,
    /// Where its host listens on the trusted network.
    #[serde(with = "names")]
    pub trusted: SocketAddr,
    /// Where its guest listens on the payload network.
    #[serde(with = "names")]
    pub payload: SocketAddr,
}

/// A key that a server shares with another.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerKey {
    /// The other server.
    pub server: u16,
    /// The key.
    pub key: Secret,
}

/// A host's key file.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostKeys {
    /// Request keys, by client.
    pub orders: Vec<Secret>,
    /// Public keys, by client.
    #[serde(default)]
    pub publics: Vec<PublicKey>,
    /// Link keys with the other hosts.
    pub links: Vec<PeerKey>,
}

/// A client's key file.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientKeys {
    /// The signing key: an Ed25519 seed.
    pub signing: Secret,
    /// Request keys, by server.
    pub orders: Vec<Secret>,
    /// Unused keys, by server. They stay, because release 0.7.0 refuses a file without them.
    pub replies: Vec<Secret>,
    /// The client may only listen (K6). No server then accepts a signature of `signing`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub listen_only: bool,
}

/// The operator's key file.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OperatorKeys {
    /// By server: the key that the operator shares with its host.
    pub replies: Vec<Secret>,
}

impl Cluster {
    /// A description of a new cluster, with default timing and limits.
    pub fn new(
        id: ClusterId,
        f: usize,
        clients: u32,
        application: &str,
        servers: Vec<ServerAddresses>,
    ) -> Cluster {
        Cluster {
            cluster_id: id.0,
            first_cluster_id: None,
            f,
            clients,
            application: application.to_owned(),
            client_auth: ClientAuth::default(),
            guest_keys: EXPIRING.to_owned(),
            admin_key: None,
            plan: Vec::new(),
            lease_clock: false,
            sealing_keys: Vec::new(),
            timing: Timing::default(),
            limits: Limits::default(),
            servers,
        }
    }

    /// Reads and checks `DIR/cluster.toml`, and refuses a folder that needs `difato migrate` (E6).
    pub fn load(paths: &Paths) -> Result<Cluster, ConfigError> {
        let path = paths.cluster_toml();
        let text = text::read(&path).map_err(|error| {
            let mut files = fs::read_dir(paths.dir()).into_iter().flatten().flatten();
            // A folder with other files belongs to an existing cluster, for which `cluster init`
            // would be the wrong advice. An empty mounted disk has only `lost+found`.
            let in_use = files.any(|file| file.file_name() != "lost+found");
            let help = match error.kind() {
                ErrorKind::NotFound if in_use => "; put back a copy from the operator's folder",
                ErrorKind::NotFound => "; make a cluster with `difato cluster init`",
                _ => "",
            };
            ConfigError(format!("cannot read {}: {error}{help}", path.display()))
        })?;
        let cluster = Cluster::parse(&text)
            .map_err(|why| ConfigError(format!("{}: {why}; correct the file", path.display())))?;
        if !cluster.guest_keys.eq_ignore_ascii_case(EXPIRING) {
            return Err(ConfigError(format!(
                "{} lacks `guest_keys = \"expiring\"`, so this folder has the keys of an earlier \
                 release; stop its programs, and run `difato migrate --dir {}`",
                path.display(),
                paths.dir().display()
            )));
        }
        Ok(cluster)
    }

    /// Reads and checks the text of a `cluster.toml`. It may lack `guest_keys`, as the settings in
    /// a stored plan may.
    pub fn parse(text: &str) -> Result<Cluster, String> {
        let mut cluster: Cluster = toml::from_str(text).map_err(|error| describe(text, &error))?;
        cluster.servers.sort_by_key(|server| server.id);
        cluster.check()?;
        cluster.check_required_lines(text)?;
        Ok(cluster)
    }

    /// Fails if `text` lacks a line whose loss would weaken a promise. One server cannot choose a
    /// safe value by itself, because all servers and clients need the same one.
    fn check_required_lines(&self, text: &str) -> Result<(), String> {
        let file: toml::Table = text.parse().unwrap_or_default();
        let require = |table: &str, key: &str| {
            file.get(table).and_then(|lines| lines.get(key)).map(drop).ok_or_else(|| {
                format!(
                    "the line `{key}` under [{table}] is missing (another copy of this file has \
                     it, or `difato migrate` writes it)"
                )
            })
        };
        require("limits", "durability")?;
        // The service's leases are only as safe as this value is low.
        if self.application == "coordination" {
            require("timing", "change_cap_ms")?;
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let timing = self.timing;
        let limits = self.limits;
        let bounds = [
            ("f", self.f as u64, 0, (MAX_SERVERS as u64 - 1) / 2),
            ("clients", self.clients.into(), 1, MAX_CLIENTS as u64),
            ("resend_ms", timing.resend_ms, 1, MAX_RESEND_MS),
            ("change_ms", timing.change_ms, 1, MAX_MS),
            ("change_cap_ms", timing.change_cap_ms, 1, MAX_MS),
            ("host_down_ms", timing.host_down_ms, 1, MAX_MS),
            ("exchange_ms", timing.exchange_ms, 1, MAX_MS),
            ("spin_us", timing.spin_us, 0, MAX_SPIN_US),
            ("max_payload_bytes", limits.max_payload_bytes as u64, 0, MAX_PAYLOAD_BYTES as u64),
            ("window", limits.window, 1, 1_000_000_000),
        ];
        if let Some((name, value, least, most)) =
            bounds.into_iter().find(|(_, value, least, most)| !(least..=most).contains(&value))
        {
            return Err(format!("{name} = {value} is outside the range {least} to {most}"));
        }
        let ids = self.servers.iter().map(|server| server.id);
        if !ids.clone().eq(0..self.n() as u16) {
            let f = self.f;
            let n = self.n();
            let ids: Vec<_> = ids.collect();
            return Err(format!(
                "f = {f} needs {n} [[server]] tables with id = 0 to {}, but the ids are {ids:?}",
                n - 1
            ));
        }
        if timing.change_ms < 4 * timing.exchange_ms {
            let change = timing.change_ms;
            let exchange = timing.exchange_ms;
            return Err(format!(
                "change_ms = {change} is less than four times exchange_ms = {exchange}, so healthy \
                 hosts would appear silent"
            ));
        }
        self.geometry(ServerId(0)).check()
    }

    /// The cluster's id.
    pub fn id(&self) -> ClusterId {
        ClusterId(self.cluster_id)
    }

    /// The key that signs plans and seals (G2).
    pub fn admin_key(&self) -> Option<PublicKey> {
        self.admin_key
    }

    /// The bytes of the plan from which the keys derive (G1). Empty without one.
    pub fn plan(&self) -> &[u8] {
        &self.plan
    }

    /// The user's program that all guests of this generation run, if the cluster names one (J1).
    pub fn program(&self) -> Option<ProgramDigest> {
        ProgramDigest::from_application(&self.application)
    }

    /// How many servers there are.
    pub fn n(&self) -> usize {
        2 * self.f + 1
    }

    /// The shape of one server's register files.
    pub fn geometry(&self, server: ServerId) -> Geometry {
        let Limits { max_payload_bytes, ring_bytes, write_ring_bytes, .. } = self.limits;
        let limits = RegisterLimits { max_payload_bytes, ring_bytes, write_ring_bytes };
        Geometry { n: self.n(), server, cluster: self.id(), limits }
    }

    /// Where a server listens, if it exists.
    pub fn server(&self, id: u16) -> Result<(ServerId, ServerAddresses), ConfigError> {
        match self.servers.get(usize::from(id)) {
            Some(addresses) => Ok((ServerId(id), *addresses)),
            None => Err(ConfigError(format!(
                "unknown server {id}: cluster.toml names servers 0 to {}",
                self.n() - 1
            ))),
        }
    }

    /// Where each guest listens, by server, as clients are to look it up: `HOST:PORT`.
    pub fn payload_addresses(&self) -> Vec<String> {
        self.servers.iter().map(|server| names::to_text(&server.payload)).collect()
    }

    /// Whether a client exists.
    pub fn client(&self, id: u32) -> Result<ClientId, ConfigError> {
        if id < self.clients {
            return Ok(ClientId(id));
        }
        let last = self.clients - 1;
        Err(ConfigError(format!("unknown client {id}: cluster.toml names clients 0 to {last}")))
    }
}

/// Describes a parse error with its line number and key.
fn describe(text: &str, error: &toml::de::Error) -> String {
    let what = error.message();
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else {
        return what.to_owned();
    };
    let number = before.matches('\n').count() + 1;
    let line = text.lines().nth(number - 1).unwrap_or_default();
    // An editor does not show these characters, so the parser's own message would be a riddle.
    let has_invisible = line.contains(['\u{a0}', '\u{feff}', '\r']);
    let what = if has_invisible {
        &format!(
            "{what}; the line has a no-break space or another invisible character ({OR_MIGRATE})"
        )
    } else {
        what
    };
    match line.split_once('=') {
        // The parser places a missing top-level key at the start of the file. Naming line 1 would
        // mislead.
        _ if what.starts_with("missing field") && before.is_empty() => what.to_owned(),
        Some((key, _)) => format!("line {number}, {}: {what}", key.trim()),
        None => format!("line {number}: {what}"),
    }
}

/// `retired.toml`: which servers an operator has retired (R6).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retired {
    /// One table for each retired server.
    #[serde(default)]
    pub retired: Vec<RetiredServer>,
}

/// `[[retired]]` of `retired.toml`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetiredServer {
    /// Which server.
    pub id: u16,
    /// Incarnations below this number are obsolete. It is odd, so no host ever has it.
    pub below: u32,
}

impl Retired {
    /// Reads `DIR/retired.toml`; without one nobody is retired.
    pub fn load(paths: &Paths) -> Result<Retired, ConfigError> {
        let path = paths.retired();
        let text = match text::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            text => text.map_err(|error| error.to_string()),
        };
        let parse = |text: String| toml::from_str(&text).map_err(|error| describe(&text, &error));
        let check = |list: Retired| {
            if list.retired.iter().all(|server| is_retired(server.below)) {
                Ok(list)
            } else {
                Err("every value of `below` must be odd".to_owned())
            }
        };
        text.and_then(parse).and_then(check).map_err(|why| {
            let at = path.display();
            ConfigError(format!("{at}: {why}; only `difato retire` should write it"))
        })
    }
}

/// The paths in a cluster's folder.
#[derive(Clone, Debug)]
pub struct Paths(PathBuf);

impl Paths {
    /// The paths of the cluster in `dir`.
    pub fn new(dir: impl Into<PathBuf>) -> Paths {
        Paths(dir.into())
    }

    /// The folder itself.
    pub fn dir(&self) -> &Path {
        &self.0
    }

    /// The cluster's description.
    pub fn cluster_toml(&self) -> PathBuf {
        self.0.join("cluster.toml")
    }

    /// The folder of the key files.
    pub fn keys(&self) -> PathBuf {
        self.0.join("keys")
    }

    /// A host's key file.
    pub fn host_keys(&self, id: ServerId) -> PathBuf {
        self.keys().join(format!("host-{id}.key"))
    }

    /// A guest's key file.
    pub fn guest_keys(&self, id: ServerId) -> PathBuf {
        self.keys().join(format!("guest-{id}.key"))
    }

    /// A client's key file.
    pub fn client_keys(&self, id: ClientId) -> PathBuf {
        self.keys().join(format!("client-{id}.key"))
    }

    /// The operator's key file.
    pub fn operator_keys(&self) -> PathBuf {
        self.keys().join("operator.key")
    }

    /// The file of a user's program (J2).
    pub fn program(&self, digest: ProgramDigest) -> PathBuf {
        self.0.join("programs").join(digest.to_string())
    }

    /// The folder of a server's register files.
    pub fn registers(&self, id: ServerId) -> PathBuf {
        self.0.join("registers").join(id.to_string())
    }

    /// A server's read file.
    pub fn read_file(&self, id: ServerId) -> PathBuf {
        self.registers(id).join("read")
    }

    /// The marker of a server that never had register files (R6). If the marker and the files are
    /// both missing, the files were lost.
    pub fn fresh(&self, id: ServerId) -> PathBuf {
        self.registers(id).join("fresh")
    }

    /// The key of a host's record tags (T2).
    pub fn tags(&self, id: ServerId) -> PathBuf {
        self.registers(id).join("tags")
    }

    /// The note of the user's program that has run on a server's records (J11).
    pub fn program_note(&self, id: ServerId) -> PathBuf {
        self.registers(id).join("program")
    }

    /// The settings that concern one server alone.
    pub fn server_toml(&self) -> PathBuf {
        self.0.join("server.toml")
    }

    /// The empty file which notes that the folder has had a `clients.toml`.
    pub fn clients_mark(&self) -> PathBuf {
        self.0.join(".had-clients")
    }

    /// The list of retired servers.
    pub fn retired(&self) -> PathBuf {
        self.0.join("retired.toml")
    }

    /// A server's write file.
    pub fn write_file(&self, id: ServerId) -> PathBuf {
        self.registers(id).join("write")
    }

    /// The folder in which a guest process keeps its snapshots.
    pub fn snapshots(&self, id: ServerId) -> PathBuf {
        self.0.join("snapshots").join(id.to_string())
    }

    /// The file in which a guest behind a wall keeps its snapshots.
    pub fn snapshot_disk(&self, id: ServerId) -> PathBuf {
        self.snapshots(id).with_extension("disk")
    }

    /// The folder of the doorbell sockets.
    pub fn run(&self) -> PathBuf {
        self.0.join("run")
    }

    /// A server's doorbell socket.
    pub fn bell(&self, id: ServerId) -> PathBuf {
        self.run().join(format!("bell-{id}"))
    }

    /// The folder of the logs.
    pub fn logs(&self) -> PathBuf {
        self.0.join("logs")
    }
}

#[cfg(test)]
mod tests;
