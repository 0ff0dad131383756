//! The commands of the coordination service. Arguments go in, and text or JSON lines come out.
//!
//! This crate is internal to `difato`, so any item may change in any release.
//!
//! | module | purpose |
//! |---|---|
//! | [`lock`] | `lock` |
//! | `entries` | `get`, `put`, `delete`, `forget` |
//! | `take`, `watch`, `leases` | `take`, `watch`, `lease` |
//! | [`spaces`] | `space`, `settings` |
//! | [`etcd`], `etcd_keys` | `etcd`, and the hint at its keys for the other commands |
//! | [`put_back`], `from_backup` | `put-back`, and how it and `etcd export` read a backup |
//! | [`databases`] | `coordinator` |
//! | [`watchdog`] | the hidden `watchdog` and `watched` |
//! | `print`, `progress` | entries as text and JSON; how far a long step is |

#![forbid(unsafe_code)]
// Only `difato` uses this crate, so its documentation is read with `--document-private-items`.
#![allow(rustdoc::private_intra_doc_links)]

pub mod args;
pub mod databases;
mod entries;
pub mod etcd;
mod etcd_keys;
mod from_backup;
mod leases;
pub mod lock;
mod print;
mod progress;
pub mod put_back;
pub mod spaces;
mod take;
mod watch;
pub mod watchdog;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use client::Reach;
use client::admin::name_liars;
use cluster_tools::error::{bad_input, is_bad_client_input};
use cluster_tools::operator_folder::advice_on_new_keys;
use cluster_tools::{outages, output, session};
use coordination_client::admin::Who;
use coordination_client::calls::persist;
pub(crate) use coordination_client::key_text as keys;
use coordination_client::{Coordination, DEFAULT_SPACE, Error, Space};
use shared_registers::cluster::{Cluster, Paths};
use tokio::time::timeout;

use crate::args::{CoordinateCommand, InSpace, Target};

/// The exit code if the answer is no: an entry is missing, or a condition does not hold.
const NO: u8 = 1;
/// The exit code if the cluster does not answer. It is `EX_UNAVAILABLE` of `sysexits.h`.
const UNAVAILABLE: u8 = 69;
/// The exit code after SIGINT or SIGTERM.
const INTERRUPTED: u8 = 130;
/// How long a command tries to end its leases while the cluster does not answer.
const UNREACHED_CLOSE: Duration = Duration::from_millis(300);

/// Runs one of the commands.
pub fn run(command: CoordinateCommand) -> Result<()> {
    session::runtime()?.block_on(async {
        match &command {
            CoordinateCommand::Lock(args) => lock::run(args).await,
            CoordinateCommand::Get(args) => entries::get(args).await,
            CoordinateCommand::Put(args) => entries::put(args).await,
            CoordinateCommand::Delete(args) => entries::delete(args).await,
            CoordinateCommand::Take(args) => take::run(args).await,
            CoordinateCommand::Forget(args) => entries::forget(args).await,
            CoordinateCommand::Watch(args) => watch::run(args).await,
            CoordinateCommand::Lease(args) => leases::run(args).await,
            CoordinateCommand::Space(args) => spaces::run(args).await,
            CoordinateCommand::Settings(args) => spaces::settings(args).await,
            CoordinateCommand::Etcd(args) => etcd::run(args).await,
        }
    })
}

/// The exit code for an error of the library.
pub fn exit_code(error: &Error) -> u8 {
    match error {
        Error::Unanswered(error) if is_bad_client_input(error) => 2,
        Error::Unanswered(_) | Error::System(_) | Error::Closed => UNAVAILABLE,
        Error::EntriesLost { .. } => UNAVAILABLE,
        error if error.is_transient() => UNAVAILABLE,
        _ => 2,
    }
}

impl Target {
    fn dir(&self) -> Result<PathBuf> {
        let missing = "the cluster's folder is not named; give --dir DIR, or set DIFATO_DIR";
        self.dir.clone().ok_or_else(|| bad_input(missing))
    }

    /// Refuses an id that no client has. A client that is added later would get its rights.
    fn check_clients(&self, flag: &str, clients: Option<&Who>) -> Result<()> {
        let Some(Who::Only(ids)) = clients else { return Ok(()) };
        let paths = Paths::new(self.dir()?);
        let (cluster, changes) = (Cluster::load(&paths)?, client::directory::load(&paths)?);
        // A revocation must not break the scripts that name the client.
        let mut active = ids.iter().filter(|id| !changes.revoked.contains(id));
        let find = |id: &u32| client::directory::find(&paths, &cluster, &changes, *id).err();
        let unknown = active.find_map(find);
        unknown.map_or(Ok(()), |error| Err(bad_input(format!("{flag}: {error}"))))
    }

    /// Connects, does the work, names lying servers, and ends the leases of the connection.
    async fn connected<T>(&self, work: impl AsyncFnOnce(&Coordination) -> Result<T>) -> Result<T> {
        let dir = self.dir()?;
        cluster_tools::fit::fit_if_due(&dir).await;
        let service = Coordination::connect(&dir, self.client)?;
        if !cluster_folder::kept::copy_path(&Paths::new(&dir)).exists() {
            cluster_folder::Folder::keep_settings(&dir);
        }
        let done = work(&service).await;
        let failure = done.as_ref().err().and_then(|error| error.downcast_ref::<Error>());
        // The error of an unanswered request names them itself.
        if !matches!(failure, Some(Error::Unanswered(_)))
            && let Some(liars) = name_liars(&service.ignored().await.unwrap_or_default())
        {
            output::eprint(&liars);
        }
        if let Some(advice) = done.as_ref().err().and_then(|it| advice_on_new_keys(&dir, it)) {
            output::eprint(&advice);
        }
        let is_served = |it: Reach| it.is_enough() && (done.is_ok() || it.key_trouble().is_none());
        let reached =
            !failure.is_some_and(Error::is_transient) && service.reach().await.is_ok_and(is_served);
        let limit = if reached { Duration::MAX } else { UNREACHED_CLOSE };
        // A lease that is not ended runs out by itself.
        let _ = timeout(limit, service.close()).await;
        done
    }
}

impl InSpace {
    fn name(&self) -> String {
        self.space.clone().unwrap_or_else(|| DEFAULT_SPACE.into())
    }

    /// Like [`Target::connected`], for work in one space.
    async fn connected<T>(&self, work: impl AsyncFnOnce(&Space) -> Result<T>) -> Result<T> {
        let name = &self.name();
        self.target.connected(async |service| work(&service.space_unchecked(name)).await).await
    }

    /// Reports outages on stderr. Never returns.
    async fn report_outages<T>(&self, space: &Space) -> T {
        let dir = self.target.dir().unwrap_or_default();
        outages::report_with(async || space.coordination().reach().await.ok(), &dir).await
    }
}
