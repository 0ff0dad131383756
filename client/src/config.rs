//! The configuration of a client: its id, its keys, the servers and the time-outs.
//!
//! [`ClientConfig`] joins `cluster.toml` and the client's key file, and checks that they fit, so
//! that a wrong file fails here with advice, and not later as a time-out. There is always one
//! request key and one connection key for each server.
//!
//! The configuration also chooses the client's *session*, the series in which its requests are
//! counted. Servers recognize a repeated request by its session and count. By default a client
//! starts a new session, which ends the earlier ones of its key. It can instead share the key
//! ([`ClientConfig::in_lane`]), or continue an earlier session ([`ClientConfig::resume`]).
//!
//! `docs/internals/protocol` has the rules that labels such as P7 name, and a glossary.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use protocol::client_session::{Fallback, MAX_IN_FLIGHT};
use protocol::generation::Plan;
use protocol::limits::{bytes_in_flight, note_every};
use protocol::messages::ToClient;
use shared_registers::cluster::{ClientAuth, ClientKeys, Cluster, ConfigError, Paths, load_keys};
use shared_registers::crypto::{ClusterId, MacKey, PublicKey, Secret};
use shared_registers::ids::{ClientId, Micros, OrderId, ServerId};

use crate::directory;
use crate::generation::{request_keys, request_keys_in};
use crate::limits::DEFAULT_DEADLINE;

/// A callback that receives every message of every server, before answers are compared.
pub type Witness = Arc<dyn Fn(ServerId, &ToClient) + Send + Sync>;

/// Everything that [`Client::connect`](crate::Client::connect) needs. The public fields may be
/// changed before that.
#[derive(Clone)]
pub struct ClientConfig {
    /// A request fails if it has no answer after this time. The default of 15 s begins again when
    /// the client gets its first [lane](Self::in_lane).
    pub deadline: Duration,
    /// `T_resend`: after this time, an unanswered request is sent to all servers.
    pub resend: Duration,
    /// `T_fetch`: the client fetches missing bytes this long after `f + 1` servers agreed.
    pub fetch: Duration,
    /// The maximum number of requests in flight. Further requests wait. The range is 1 to
    /// [`MAX_IN_FLIGHT`], the number of replies that servers keep for a client that retries.
    pub max_in_flight: usize,
    /// A server that is sent no requests is told of about one request per this interval, so that it
    /// notices a sequencer that ignores this client (P7).
    pub(crate) note_every: Micros,
    /// Requests per second that a server reads from this client. 0 means no limit.
    pub(crate) rate: u64,
    /// The maximum payload bytes in flight. A larger request is sent alone.
    pub(crate) max_bytes_in_flight: usize,
    /// An optional callback for recording the messages of each server.
    pub witness: Option<Witness>,
    pub(crate) client: ClientId,
    pub(crate) cluster: ClusterId,
    pub(crate) f: usize,
    /// `HOST:PORT` of each server. The name is resolved for every connection attempt.
    pub(crate) servers: Vec<String>,
    /// By server, the request keys. The server's host checks the MAC of a request with that key,
    /// and derives the ticket of each connection from it (E1).
    pub(crate) order_keys: Vec<MacKey>,
    pub(crate) signing: Secret,
    /// Whether requests are always signed. Otherwise signing starts when a server asks for it.
    pub(crate) signs: bool,
    /// The hosts refuse this client's requests (K6).
    pub(crate) is_listen_only: bool,
    pub(crate) max_payload_bytes: usize,
    pub(crate) key_file: String,
    /// The first request to resend, if this client resumes a session.
    pub(crate) resume: Option<OrderId>,
    /// Set if this client shares its key with other processes. Says what to do if the cluster does
    /// not allow that.
    pub(crate) lane: Option<Fallback>,
    /// See [`Self::with_full_window`].
    pub(crate) full_window: bool,
    /// See [`Self::in_pipeline`].
    pub(crate) is_pipeline: bool,
    /// The key that signs plans, which describe the cluster's next servers and keys. Without it,
    /// the client follows no plan (G8).
    pub(crate) admin_key: Option<PublicKey>,
    /// The folder in which the client saves a plan that it has followed.
    pub(crate) dir: Option<PathBuf>,
}

/// No session reaches this number of requests. Larger counts are typing errors.
const MAX_COUNT: u64 = 1 << 62;

/// The number of a session that begins now: the system clock, in microseconds since 1970.
pub(crate) fn clock_session() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64
}

impl ClientConfig {
    /// The largest request or reply, as this client's `cluster.toml` has it.
    pub fn max_payload_bytes(&self) -> usize {
        self.max_payload_bytes
    }

    /// Reads `DIR/cluster.toml` and the client's key file.
    ///
    /// # Errors
    ///
    /// A file is missing or damaged, the client does not exist, or the number of keys does not
    /// match the number of servers.
    pub fn load(dir: &Path, client: u32) -> Result<ClientConfig, ConfigError> {
        let paths = Paths::new(dir);
        let mut cluster = Cluster::load(&paths)?;
        let changes = directory::load(&paths)?;
        let client = directory::find(&paths, &cluster, &changes, client)?;
        // Servers share their memory among all clients, including the added ones.
        cluster.clients = cluster.clients.max(changes.clients).max(client.0 + 1);
        let keys = load_keys(&paths.client_keys(client))?;
        Ok(ClientConfig::new(&cluster, client, &keys)?.saving_in(dir))
    }

    /// Builds the configuration from keys that are already loaded.
    ///
    /// # Errors
    ///
    /// The number of keys does not match the number of servers.
    pub fn new(
        cluster: &Cluster,
        client: ClientId,
        keys: &ClientKeys,
    ) -> Result<ClientConfig, ConfigError> {
        let key_file = format!("keys/client-{client}.key");
        // After a change of servers or keys, the request keys derive from the plan in
        // `cluster.toml`, and those in the key file are out of date (G1).
        let order_keys = request_keys(cluster, client, keys)?;
        let (orders, n) = (order_keys.len(), cluster.n());
        if orders != n {
            return Err(ConfigError(format!(
                "{key_file} holds {orders} request keys (`orders`), and cluster.toml has {n} \
                 servers: use the key file that was made with this cluster"
            )));
        }
        Ok(ClientConfig {
            deadline: DEFAULT_DEADLINE,
            resend: Duration::from_millis(cluster.timing.resend_ms),
            fetch: Duration::from_millis(20),
            max_in_flight: MAX_IN_FLIGHT,
            note_every: note_every(cluster.clients as usize),
            rate: cluster.limits.client_rate,
            max_bytes_in_flight: bytes_in_flight(cluster.clients),
            witness: None,
            client,
            cluster: cluster.id(),
            f: cluster.f,
            servers: cluster.payload_addresses(),
            order_keys: order_keys.iter().map(|key| key.mac_key()).collect(),
            signing: keys.signing.clone(),
            signs: cluster.client_auth == ClientAuth::Signature,
            is_listen_only: keys.listen_only,
            max_payload_bytes: cluster.limits.max_payload_bytes,
            key_file,
            resume: None,
            lane: None,
            full_window: false,
            is_pipeline: false,
            admin_key: cluster.admin_key(),
            dir: None,
        })
    }

    /// Makes a lane ask for room for `max_in_flight` requests from the start, because widening it
    /// later holds up all requests (M6). The lanes of a key share a pool, so only a few of them can
    /// have that much.
    #[must_use]
    pub fn with_full_window(self) -> ClientConfig {
        ClientConfig { full_window: true, ..self }
    }

    /// Makes the client update `DIR/cluster.toml` when it follows the cluster to new keys or other
    /// servers. [`Self::load`] does so by itself.
    #[must_use]
    pub fn saving_in(self, dir: &Path) -> ClientConfig {
        ClientConfig { dir: std::path::absolute(dir).ok(), ..self }
    }

    /// Keeps the client in the present generation, whatever follows it.
    #[must_use]
    pub fn without_following(self) -> ClientConfig {
        ClientConfig { admin_key: None, ..self }
    }

    /// The same client with the servers and the keys of a plan.
    pub(crate) fn in_generation(&self, plan: &Plan) -> ClientConfig {
        let keys = request_keys_in(plan, self.client, &self.signing);
        ClientConfig {
            cluster: plan.id(),
            f: plan.servers.len() / 2,
            servers: plan.servers.iter().map(|server| server.payload.clone()).collect(),
            order_keys: keys.iter().map(Secret::mac_key).collect(),
            ..self.clone()
        }
    }

    /// Lets other processes use the same key at the same time, on any machine. The client gets a
    /// *lane*: a session that ends no other, and that no other ends. `fallback` applies if the
    /// cluster does not share keys yet.
    ///
    /// A key has 256 lanes. While all are in use, requests wait until their deadline.
    #[must_use]
    pub fn in_lane(self, fallback: Fallback) -> ClientConfig {
        ClientConfig { lane: Some(fallback), ..self }
    }

    /// Makes the client's requests one *pipeline*: a request is ordered only if all earlier
    /// ones are. Without this, calls are independent, and later ones go on after a failure.
    ///
    /// The first request that fails ends the pipeline, unless it is known to be ordered. The
    /// requests in flight then fail too, each with its [outcome](crate::ClientError::outcome), and
    /// so does every new one. To go on, connect again, and begin with the first request that has
    /// failed. [Resume](Self::resume) at its id if its outcome is unknown.
    ///
    /// A request of a pipeline is sent even if you drop its future.
    #[must_use]
    pub fn in_pipeline(self) -> ClientConfig {
        ClientConfig { is_pipeline: true, ..self }
    }

    /// Resumes the session of a client that exited or was closed while its request `first` had no
    /// answer. See [`ClientError::outcome`](crate::ClientError::outcome) and
    /// [`Client::unanswered`](crate::Client::unanswered), and [`Self::new_session`] for a client
    /// that may be killed.
    ///
    /// The first request that you submit gets the id `first`, and later ones get the following ids.
    /// So submit the unanswered requests again, starting at `first`, with the same payloads in the
    /// same order. A request that was already ordered gets its original answer, and none is ordered
    /// twice. New requests may follow.
    ///
    /// This works until a later session of the same client is ordered. Every client that connects
    /// without `resume` or a [lane](Self::in_lane) starts such a session. After that, each resumed
    /// request fails at once, and its outcome stays unknown. A lane can be resumed until it has
    /// been idle for a minute, and after that until another process needs it.
    ///
    /// # Errors
    ///
    /// `first` belongs to another client, or is not a valid request id.
    pub fn resume(self, first: OrderId) -> Result<ClientConfig, ConfigError> {
        let OrderId { client, session, count } = first;
        if client != self.client {
            return Err(ConfigError(format!(
                "request {session}.{count} belongs to client {client}, not to client {}; resume \
                 it as client {client}",
                self.client
            )));
        }
        // No client is ever given these: 0 stands for no session, and none could follow the last.
        if session == 0 || session == u64::MAX || !(1..=MAX_COUNT).contains(&count) {
            return Err(ConfigError(format!(
                "invalid request id {session}.{count}; use the id that the earlier run reported"
            )));
        }
        Ok(ClientConfig { resume: Some(first), ..self })
    }
}
