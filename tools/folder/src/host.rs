//! A host's folder during a change: its present server, and its X25519 keys (G1, G10).

use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use client::directory;
use client::generation::HostSecret;
use nix::unistd::User;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Cluster, Paths, ProgramDigest, load_keys};
use shared_registers::crypto::Secret;
use shared_registers::ids::ServerId;

use crate::catalog::acceptor;
use crate::creation::secret;
use crate::error::bad_input;
use crate::files::cannot_replace;
use crate::new_folder::add_keys;
use crate::next::NextFolder;
use crate::{Folder, LockedFolder, clients, daily, folder, kept, staging, steps};

/// A host keeps the keys of this many offers. It cannot know which of them a seal has chosen.
const MAX_NEXT_KEYS: usize = 256;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyFile {
    x25519: Secret,
}

/// `keys/next.key`, with the newest key first.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NextKeys {
    x25519: Vec<Secret>,
}

/// The key from which a host derives the keys of clients that are added or rotated.
pub(crate) fn secret_path(paths: &Paths, id: ServerId) -> PathBuf {
    paths.host_keys(id).with_extension("x25519.key")
}

/// The host's keys for its next generation. A switch uses all up, so no plan is carried out twice.
pub(crate) fn next_path(paths: &Paths) -> PathBuf {
    paths.keys().join("next.key")
}

/// The keys that the host has offered since its last switch.
pub fn next_keys(paths: &Paths) -> Result<Vec<Secret>> {
    let path = next_path(paths);
    Ok(if path.exists() { load_keys::<NextKeys>(&path)?.x25519 } else { Vec::new() })
}

pub(crate) fn load_secret(path: &Path) -> Result<HostSecret> {
    Ok(HostSecret(load_keys::<KeyFile>(path)?.x25519))
}

pub(crate) fn save_secret(next: &Paths, id: ServerId, secret: &HostSecret) -> Result<()> {
    add_keys(next, &secret_path(next, id), &KeyFile { x25519: secret.0.clone() })
}

/// Opens a host's folder. Root goes on as its owner: the server must be able to read the new files,
/// and its links must not lead root elsewhere.
pub fn enter(dir: &Path) -> Result<Paths> {
    dir.metadata().map_err(|error| {
        bad_input(format!("cannot open {}: {error}; run `difato server prepare`", dir.display()))
    })?;
    Folder::become_owner(dir)?;
    Ok(Paths::new(dir))
}

/// The server that runs in a folder, if there is one.
pub fn present(paths: &Paths) -> Result<Option<(Cluster, ServerId)>> {
    if !paths.cluster_toml().try_exists().unwrap_or(true) {
        return Ok(None);
    }
    let folder = Folder::open(paths.dir())?;
    folder.only_server().map(|id| Some((folder.cluster, id)))
}

/// Creates a host's folder unless it exists, and gives it to `owner`.
pub fn create_folder(dir: &Path, owner: Option<&User>) -> Result<()> {
    steps::create_folder(dir).map_err(|error| cannot_replace(dir, error))?;
    let Some(owner) = owner else { return Ok(()) };
    chown(dir, Some(owner.uid.as_raw()), Some(owner.gid.as_raw()))
        .with_context(|| format!("cannot give {} to the user {}", dir.display(), owner.name))
}

impl LockedFolder<Paths> {
    /// G10: each offer gets a new key, because the disk may have been copied since the last one.
    pub fn make_next_key(&self) -> Result<HostSecret> {
        steps::create_folder(&self.keys()).map_err(|error| cannot_replace(&self.keys(), error))?;
        let new = secret()?;
        let x25519 =
            [new.clone()].into_iter().chain(next_keys(self)?).take(MAX_NEXT_KEYS).collect();
        folder::write_toml(self, &next_path(self), &NextKeys { x25519 })?;
        Ok(HostSecret(new))
    }

    /// Erases a server that has left. `cluster.toml` goes first, so a second run erases the rest.
    pub fn erase_server(&self) -> Result<()> {
        let files =
            [self.cluster_toml(), clients::list_path(self), directory::path(self), next_path(self)];
        for file in files.into_iter().chain(acceptor::files(self)) {
            steps::remove(&file).with_context(|| format!("cannot remove {}", file.display()))?;
        }
        kept::erase(self).map_err(|error| cannot_replace(self.dir(), error))?;
        staging::erase_servers(self)?;
        self.erase_other_programs(None)?;
        daily::erase(self).context("cannot erase the backups")
    }

    /// Erases the generation before the last switch, and what an abandoned plan has left.
    pub fn erase_ended(&self) -> Result<()> {
        staging::erase_ended(self)
    }

    /// The backup of the sealed state, if the last switch has brought the `present` program.
    pub fn way_back(&self, present: Option<ProgramDigest>) -> Option<PathBuf> {
        let ended = staging::ended(self);
        let has_changed = Cluster::load(&ended).is_ok_and(|old| old.program() != present);
        Some(ended.dir().join(staging::SEALED_BACKUP)).filter(|it| has_changed && it.exists())
    }

    /// As [`Self::erase_ended`], but keeps the [way back](Self::way_back).
    pub fn erase_ended_but_backup(&self) -> Result<()> {
        staging::erase_ended_but_backup(self)
    }

    /// Finishes a switch that is committed. Calls `on_slow_stop` if the server does not stop.
    pub fn complete_switch(&self, on_slow_stop: fn()) -> Result<()> {
        staging::complete(self, on_slow_stop)
    }

    /// Exchanges the server's files with the next generation's. Under this lock, no client can be
    /// revoked between the choice of the list and the exchange.
    pub fn switch(&self, next: &NextFolder<'_>, on_slow_stop: fn()) -> Result<()> {
        clients::take_newer_list(&next.paths, self, next.file)?;
        staging::commit(self, &next.paths, on_slow_stop)
    }
}
