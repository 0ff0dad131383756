//! A cluster's folder goes in, and everything that a connection needs comes out.

use std::io::ErrorKind::{NotADirectory, NotFound};
use std::path::Path;
use std::time::Duration;

use client::{ClientConfig, application, directory};
use coordination::session::shortest_lease;
use shared_registers::cluster::{ClientKeys, Cluster, ConfigError, Paths, load_keys};
use shared_registers::crypto::ClusterId;

use crate::first_settings::began_at_served_level;
use crate::identity::Claim;
use crate::limits::DEFAULT_LEASE;
use crate::secrets::Keyring;
use crate::space_keys::SpaceKeys;
use crate::{LeaseId, Result};

/// The settings of a connection. It holds a claim on the client's key file.
pub struct Config {
    /// The settings of the underlying client. A request fails after its `deadline`, 15 s by
    /// default. With seven eighths of `max_in_flight` ahead, it may first wait as long for its
    /// turn. The rest is left to renewals.
    pub transport: ClientConfig,
    pub(crate) client: u32,
    pub(crate) shortest_lease: Duration,
    pub(crate) change_cap_ms: u64,
    pub(crate) default_lease: Duration,
    /// Requests per second that servers read from a client. 0 means no limit.
    pub(crate) rate: u64,
    pub(crate) first_lease: Option<LeaseId>,
    pub(crate) began_at_served_level: bool,
    pub(crate) keyring: Keyring,
    pub(crate) space_keys: SpaceKeys,
    pub(crate) claim: Claim,
}

impl Config {
    /// Reads `DIR/cluster.toml`, and the client's key file. Without an id, it takes the smallest
    /// one above 0 whose key file is there and not in use, or else shares the smallest.
    ///
    /// # Errors
    ///
    /// [`Error::Config`](crate::Error::Config) and [`Error::InUse`](crate::Error::InUse).
    pub fn load(dir: impl AsRef<Path>, client: Option<u32>) -> Result<Config> {
        let paths = Paths::new(dir.as_ref());
        if let Err(error) = paths.cluster_toml().metadata()
            && matches!(error.kind(), NotFound | NotADirectory)
        {
            Err(ConfigError(format!(
                "there is no cluster.toml in {}; name the folder that `difato cluster init` has \
                 made, or a copy of it",
                dir.as_ref().display()
            )))?;
        }
        let mut cluster = Cluster::load(&paths)?;
        if !cluster.application.eq_ignore_ascii_case(coordination::NAME) {
            Err(other_application(&paths, &cluster))?;
        }
        directory::check_present(&paths)?;
        let changes = directory::load(&paths)?;
        let find = |id| directory::find(&paths, &cluster, &changes, id);
        let claim = match client.map(find).transpose()? {
            Some(client) => Claim::of(&paths, client)?,
            None => Claim::any(&paths, &changes)?,
        };
        let client = claim.client;
        cluster.clients = cluster.clients.max(changes.clients).max(client.0 + 1);
        let keys: ClientKeys = load_keys(&paths.client_keys(client))?;
        let first_id = first_id(&cluster)?;
        let shortest = shortest_lease(cluster.f, cluster.timing.change_cap_ms);
        Ok(Config {
            transport: ClientConfig::new(&cluster, client, &keys)?
                .in_lane(claim.fallback())
                .saving_in(paths.dir()),
            client: client.0,
            shortest_lease: Duration::from_micros(shortest.0),
            change_cap_ms: cluster.timing.change_cap_ms,
            default_lease: DEFAULT_LEASE,
            rate: cluster.limits.client_rate,
            first_lease: None,
            began_at_served_level: began_at_served_level(&paths, &cluster),
            space_keys: SpaceKeys::load(&paths, &cluster),
            keyring: Keyring::new(first_id, cluster.sealing_keys, client.0, &keys.signing)
                .following(&paths)?,
            claim,
        })
    }

    /// Sets the time of the leases for which the program names none. That includes the one that
    /// waits and watches share, whose time doubles up to twice if it runs out.
    #[must_use]
    pub fn default_lease(mut self, ttl: Duration) -> Config {
        self.default_lease = ttl;
        self
    }

    /// Numbers the leases that this connection renews upwards from `first`, which leaves the small
    /// numbers to others. Choose it at random, because a lease whose number is taken is refused.
    #[must_use]
    pub fn number_leases_from(mut self, first: LeaseId) -> Config {
        self.first_lease = Some(first);
        self
    }

    /// Sets how long a request waits for its answer.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Config {
        self.transport.deadline = deadline;
        self
    }
}

/// Advises a new cluster only if this one was clearly made for another application.
fn other_application(paths: &Paths, cluster: &Cluster) -> ConfigError {
    let (dir, file, name) = (paths.dir().display(), paths.cluster_toml(), &cluster.application);
    let file = file.display();
    let help = if cluster.program().is_some() {
        "that is the digest of a program of your own, which takes plain messages (see \
         docs/tasks/messages.md)"
            .to_owned()
    } else if !cluster.sealing_keys.is_empty() {
        format!("it was made for that service, so set application = \"coordination\" in {file}")
    } else if application::by_name(name).is_some() {
        "create one with `difato cluster init DIR`".to_owned()
    } else {
        format!("check the spelling of `application` in {file}, or name another cluster's folder")
    };
    ConfigError(format!("the cluster in {dir} runs {name:?}, not the coordination service; {help}"))
}

/// The id that secrets are bound to. A restored cluster keeps it.
fn first_id(cluster: &Cluster) -> Result<ClusterId> {
    let Some(text) = &cluster.first_cluster_id else { return Ok(cluster.id()) };
    let why = "first_cluster_id in cluster.toml is not 64 hexadecimal digits; copy the file from a \
               server";
    let id = blake3::Hash::from_hex(text).map_err(|_| ConfigError(why.to_owned()))?;
    Ok(ClusterId(id.into()))
}
