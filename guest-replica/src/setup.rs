//! Loads `cluster.toml` and the guest's keys. Builds the listener, the store and the core's
//! configuration from them.

use std::cell::Cell;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use guard::opener::Request;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use protocol::generation::SignedPlan;
use protocol::guest::Config;
use protocol::limits::TICK_VARIABLE;
use protocol::messages::max_frame_bytes;
use protocol::replica;
use protocol::roster::GuestPublics;
use protocol::signing::Verifier;
use protocol::tickets::{Endpoint, Succession};
use shared_registers::channel::Party;
use shared_registers::cluster::{
    ClientAuth, Cluster, ConfigError, Paths, decode, load_keys, parse_keys,
};
use shared_registers::crypto::PublicKey;
use shared_registers::ids::{Micros, ServerId};

use crate::Options;
use crate::built_in::first_settings::read_copy;
use crate::error::GuestError;
use crate::keys::Keys;
use crate::limits::{MAX_CONNECTIONS, RECORDS_PER_TURN, SOURCE_SILENCE};
use crate::net::Listener;
use crate::store::{self, Store, Writer};
use crate::supply::{Control, Supply};

/// A guest's id, configuration and keys.
pub(crate) struct Setup {
    pub(crate) started: Instant,
    pub(crate) me: ServerId,
    /// A sandboxed guest has the paths only for its messages.
    pub(crate) paths: Paths,
    pub(crate) cluster: Cluster,
    /// The copy of the first settings, or nothing (U11).
    pub(crate) first_settings: String,
    /// Set once the built-in application is chosen, and not a user's own.
    pub(crate) is_built_in: Cell<bool>,
    /// The public keys of the initial clients.
    pub(crate) publics: Vec<PublicKey>,
    pub(crate) supply: Rc<Supply>,
    /// The folder or the disk with the snapshots.
    pub(crate) store_path: PathBuf,
    /// An idle guest writes a record once in this time (L3).
    pub(crate) tick: Option<Micros>,
}

impl Setup {
    /// Loads `DIR/cluster.toml` and this guest's keys.
    pub(crate) fn load(dir: &Path, id: u16) -> Result<Setup, GuestError> {
        let paths = Paths::new(dir);
        let cluster = Cluster::load(&paths)?;
        let (me, _) = cluster.server(id)?;
        let tick_ms = std::env::var(TICK_VARIABLE).ok().and_then(|ms| ms.parse().ok());
        let publics = public_keys(load_keys(&paths.guest_keys(me))?, &paths, me);
        let setup = Setup {
            started: Instant::now(),
            me,
            publics,
            first_settings: read_copy(dir),
            is_built_in: Cell::new(false),
            supply: Rc::new(Supply::own(&paths, &cluster, me)),
            store_path: store::find(&paths, me),
            tick: tick(tick_ms.unwrap_or(0)),
            paths,
            cluster,
        };
        setup.checked()
    }

    /// What a relay needs of that: no keys.
    pub(crate) fn of_relay(options: &Options, control: Control) -> Result<Setup, GuestError> {
        let paths = Paths::new(&options.dir);
        let cluster = Cluster::load(&paths)?;
        Ok(Setup {
            started: Instant::now(),
            me: cluster.server(options.id)?.0,
            first_settings: String::new(),
            is_built_in: Cell::new(false),
            publics: Vec::new(),
            supply: Rc::new(Supply::Guard(control)),
            store_path: PathBuf::new(),
            tick: None,
            paths,
            cluster,
        })
    }

    /// As [`Setup::load`], behind a wall.
    pub(crate) fn from_supply(
        options: &Options,
        supply: Supply,
        first_settings: String,
    ) -> Result<Setup, GuestError> {
        let paths = Paths::new(&options.dir);
        let wrong = |path: PathBuf| move |why| ConfigError(format!("{}: {why}", path.display()));
        let text = read(&supply, Request::Configuration).map_err(wrong(paths.cluster_toml()))?;
        let cluster = Cluster::parse(&text).map_err(wrong(paths.cluster_toml()))?;
        let (me, _) = cluster.server(options.id)?;
        let keys = read(&supply, Request::Keys).and_then(|text| parse_keys(&text));
        let publics = public_keys(keys.map_err(wrong(paths.guest_keys(me)))?, &paths, me);
        let setup = Setup {
            started: Instant::now(),
            me,
            publics,
            tick: tick(
                supply.open(Request::Tick).map_err(GuestError::system("ask the guard"))?.size,
            ),
            first_settings,
            is_built_in: Cell::new(false),
            supply: Rc::new(supply),
            store_path: paths.snapshot_disk(me),
            paths,
            cluster,
        };
        setup.checked()
    }

    fn checked(self) -> Result<Setup, GuestError> {
        let (publics, clients) = (self.publics.len(), self.cluster.clients);
        if publics != clients as usize {
            let why = format!("it holds {publics} public keys for {clients} clients");
            return Err(GuestError::Keys { path: self.paths.guest_keys(self.me), why });
        }
        SignedPlan::of(&self.cluster)?;
        Ok(self)
    }

    /// The plan of this generation, if it has one.
    pub(crate) fn plan(&self) -> Option<SignedPlan> {
        SignedPlan::of(&self.cluster).ok()?.filter(|it| it.plan.id() == self.cluster.id())
    }

    pub(crate) fn succession(&self) -> Option<Arc<Succession>> {
        self.plan().map(|signed| Arc::new(Succession::new(&signed)))
    }

    /// Whether this guest allows marked records, whatever its application says (Y9).
    pub(crate) fn allows_marks(&self) -> bool {
        if self.is_built_in.get() {
            // The coordination service decides by its level.
            matches!(self.cluster.application.as_str(), "log" | "kv")
        } else {
            // If the cluster does not name the user's program, the user may start another one
            // tomorrow, which may not know marked records (J8).
            self.cluster.program().is_some()
        }
    }

    pub(crate) fn is_sandboxed(&self) -> bool {
        matches!(*self.supply, Supply::Guard(_))
    }

    /// The folder of the owner's name. Without a wall, it also has the snapshots.
    pub(crate) fn folder(&self) -> PathBuf {
        self.paths.snapshots(self.me)
    }

    /// Listens on the server's payload address, and on nothing else.
    pub(crate) fn listen(&self) -> io::Result<Listener> {
        match &*self.supply {
            Supply::Machine(devices) => Ok(Listener::Relayed(devices.relay.clone())),
            Supply::Relayed(_, relay) => Ok(Listener::Relayed(relay.clone())),
            supply => supply.descriptor(Request::Listener).map(Listener::Tcp),
        }
    }

    pub(crate) fn cannot_listen(&self, source: io::Error) -> GuestError {
        let (address, path) =
            (self.cluster.servers[self.me.index()].payload, self.paths.cluster_toml());
        GuestError::Bind { address, server: self.me, path, source }
    }

    /// Opens this guest's own store of snapshots.
    pub(crate) fn store(&self, writer: Writer) -> Result<Store, GuestError> {
        let (path, n) = (&self.store_path, self.cluster.n());
        if matches!(*self.supply, Supply::Own(..) | Supply::Relayed(..)) {
            return Store::open((path, &self.folder()), n, writer);
        }
        let disk = self.supply.file(Request::Disk);
        let (file, opened) =
            disk.map_err(|source| GuestError::Store { path: path.clone(), source })?;
        let holes_from = self.cluster.geometry(self.me).write_file_bytes();
        Store::on_disk(path, (file, opened.size), holes_from, n, writer)
    }

    /// The core's configuration.
    pub(crate) fn config(&self) -> Config {
        Config {
            replica: replica_config(&self.cluster, self.me),
            verifier: Verifier::new(self.cluster.id(), self.publics.clone())
                .with_admin_key(self.cluster.admin_key()),
            exchange: Micros::from_ms(self.cluster.timing.exchange_ms),
            silence: SOURCE_SILENCE,
            records_at_once: RECORDS_PER_TURN,
            stores: true,
        }
    }

    /// This guest's end of its connections.
    pub(crate) fn endpoint(&self) -> Endpoint {
        let max_frame = max_frame_bytes(self.cluster.limits.max_payload_bytes);
        Endpoint { me: Party::Guest(self.me), cluster: self.cluster.id(), max_frame }
    }

    /// Who may connect at the start.
    pub(crate) fn keys(&self) -> Keys {
        Keys::new(self.me, self.cluster.n(), self.publics.len())
    }
}

/// The clients' public keys. Warns if an interrupted migration has left secrets in the key file.
fn public_keys(keys: GuestPublics, paths: &Paths, me: ServerId) -> Vec<PublicKey> {
    if keys.has_secrets() {
        tracing::warn!(
            "{} still has secrets, which no guest needs; stop this server, and run `difato migrate \
             --dir {}`",
            paths.guest_keys(me).display(),
            paths.dir().display()
        );
    }
    keys.publics
}

fn tick(ms: u64) -> Option<Micros> {
    (ms > 0).then(|| Micros(ms.saturating_mul(1000)))
}

/// The text of a file that the guard opens.
pub(crate) fn read(supply: &Supply, request: Request) -> Result<String, String> {
    let bytes = supply.file(request).and_then(|(file, opened)| {
        let mut bytes = vec![0; opened.size as usize];
        file.read_exact_at(&mut bytes, 0).map(|()| bytes)
    });
    decode(&bytes.map_err(|error| error.to_string())?)
}

/// The settings of the replica of server `me`.
pub fn replica_config(cluster: &Cluster, me: ServerId) -> replica::Config {
    let Cluster { timing, limits, .. } = cluster;
    let registers = cluster.geometry(me).limits;
    replica::Config {
        me,
        n: cluster.n(),
        clients: cluster.clients,
        cluster: cluster.id(),
        max_payload_bytes: limits.max_payload_bytes,
        window: limits.window,
        checkpoint_weight: registers.checkpoint_weight(),
        soft_batch_bytes: registers.soft_batch_bytes(),
        orders_per_batch: shared_registers::limits::MAX_ORDERS_PER_BATCH,
        change: Micros::from_ms(timing.change_ms),
        change_cap: Micros::from_ms(timing.change_cap_ms),
        host_down: Micros::from_ms(timing.host_down_ms),
        signatures: cluster.client_auth == ClientAuth::Signature,
        retain_messages: limits.retain_messages,
        retain_bytes: limits.retain_bytes,
    }
}

/// Makes room for all connections. The rest is for register files, bell, links to other guests, and
/// what the caller has open.
pub(crate) fn allow_connections() {
    let allowed = raise_open_files(MAX_CONNECTIONS as u64 * 2);
    if allowed <= MAX_CONNECTIONS as u64 {
        tracing::warn!("the limit of {allowed} open files is too low; raise `ulimit -Hn`");
    }
}

/// Raises the limit of open files to `wanted`, or to the hard limit if that is lower. Returns the
/// resulting limit.
pub fn raise_open_files(wanted: u64) -> u64 {
    // Treat an unreadable limit as no limit.
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return u64::MAX };
    let wanted = wanted.min(hard);
    if soft >= wanted || setrlimit(Resource::RLIMIT_NOFILE, wanted, hard).is_err() {
        return soft;
    }
    wanted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_files_are_raised_to_the_hard_limit_and_never_lowered() {
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert_eq!(raise_open_files(1), soft);
        let more = (soft + 1).min(hard);
        assert_eq!(raise_open_files(more), more);
        assert_eq!(getrlimit(Resource::RLIMIT_NOFILE).unwrap(), (more, hard));
        assert_eq!(raise_open_files(u64::MAX), hard);
    }
}
