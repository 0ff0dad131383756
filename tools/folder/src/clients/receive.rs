//! The side of a listed [machine](crate::machines): a bundle that nobody has asked for goes in,
//! and what it has changed comes out.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Result;
use client::directory;
use coordination_client::admin::sealing_key;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{ClientKeys, Cluster, Paths, load_keys};
use shared_registers::crypto::PublicKey;
use shared_registers::ids::ClientId;

use super::install::{self, Restore, is_restored};
use crate::bundle::Bundle;
use crate::cluster_text::first_id;
use crate::etcd_users::EtcdUsers;
use crate::files::cannot_replace;
use crate::kinds::{self, Kind, Rule};
use crate::{Folder, LockedFolder, folder, served_space, steps};

/// The result of [`receive`].
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Received {
    /// Running programs find all that is new by themselves.
    Current,
    /// Running programs have an old key, or belong to the cluster before a restore.
    NeedsRestart,
    /// Nothing was changed, because the bundle is of a restored cluster (G9).
    Unconfirmed,
}

/// What a client's folder has. It is no secret.
#[derive(Serialize, Deserialize)]
pub struct Installed {
    first_id: String,
    admin_key: Option<PublicKey>,
    /// The public sealing key of each key file.
    clients: BTreeMap<u32, PublicKey>,
    pub users: Option<EtcdUsers>,
    /// Always true. Without it, release 0.7.0 gives the folder no new admin key (F8).
    #[serde(default)]
    pub takes_admin_key: bool,
}

impl Installed {
    /// `None` if there is no cluster in `dir`.
    pub fn read(dir: &Path) -> Result<Option<Installed>> {
        if !Paths::new(dir).cluster_toml().exists() {
            return Ok(None);
        }
        let Folder { paths, cluster } = Folder::open(dir)?;
        let clients = public_keys(&paths)?;
        Ok(Some(Installed {
            users: EtcdUsers::load(&paths)?,
            first_id: first_id(&cluster),
            admin_key: cluster.admin_key(),
            clients,
            takes_admin_key: true,
        }))
    }

    /// Whether it is of any generation of this cluster.
    pub fn is_of(&self, cluster: &Cluster) -> bool {
        self.first_id == first_id(cluster)
            || (self.admin_key.is_some() && self.admin_key == cluster.admin_key())
    }

    /// Whether it has the same key for this client as the operator's folder.
    pub fn has_key_of(&self, operator: &Folder, client: u32) -> bool {
        let own = load_keys::<ClientKeys>(&operator.paths.client_keys(ClientId(client)));
        own.is_ok_and(|own| self.clients.get(&client) == Some(&sealing_key(&own.signing)))
    }

    /// Its clients that the operator's folder knows, and has not revoked.
    pub fn active_clients(&self, operator: &Folder) -> Result<Vec<u32>> {
        let revoked = directory::load(&operator.paths)?.revoked;
        let lost = unknown_in(operator, &self.clients)?;
        let ids = self.clients.keys().copied();
        Ok(ids.filter(|id| !revoked.contains(id) && !lost.contains_key(id)).collect())
    }
}

fn public_keys(paths: &Paths) -> Result<BTreeMap<u32, PublicKey>> {
    let public = |name: &String| {
        let id = Kind::of(name).id?;
        let keys: ClientKeys = load_keys(&paths.client_keys(ClientId(id))).ok()?;
        Some((id, sealing_key(&keys.signing)))
    };
    Ok(kinds::find(paths, Rule::InClientBundle)?.iter().filter_map(public).collect())
}

/// Those of the keys that no client of the folder's cluster has ever had.
fn unknown_in(
    Folder { paths, cluster }: &Folder,
    keys: &BTreeMap<u32, PublicKey>,
) -> Result<BTreeMap<u32, PublicKey>> {
    let later = directory::load(paths)?.sealing;
    let is_known = |key: &PublicKey| {
        cluster.sealing_keys.is_empty()
            || cluster.sealing_keys.contains(key)
            || later.iter().any(|it| it.key == *key)
    };
    let mut unknown = keys.clone();
    unknown.retain(|_, key| !is_known(key));
    Ok(unknown)
}

/// Installs the bundle of these clients in `dir`. It may be installed already.
pub fn receive(
    dir: &Path,
    bundle: Bundle<'_>,
    ids: &BTreeSet<u32>,
    restore: Restore,
) -> Result<Received> {
    if !Paths::new(dir).cluster_toml().exists() {
        return install::install(dir, bundle, ids).map(|()| Received::Current);
    }
    let folder = Folder::lock_as_owner(dir)?;
    let restores = is_restored(&folder, &bundle.cluster)?;
    if restores && restore == Restore::Unconfirmed {
        return Ok(Received::Unconfirmed);
    }
    let before = public_keys(&folder.paths)?;
    // Once the machine has followed the restore, it takes nothing older.
    install::update(&folder, bundle, ids, if restores { restore } else { Restore::Unconfirmed })?;
    if restores {
        let id = hex::encode(Folder::open(dir)?.cluster.id().0);
        folder::write(&folder.paths, &restore_note(&folder.paths), format!("{id}\n").as_bytes())?;
    }
    let needs_restart = restores || public_keys(&folder.paths)? != before;
    Ok(if needs_restart { Received::NeedsRestart } else { Received::Current })
}

/// A front end that has started before one of these files was written needs a restart.
/// [`Received::NeedsRestart`] is said only once, and the command that hears it may be interrupted.
pub fn files_read_at_start(paths: &Paths, client: ClientId) -> [PathBuf; 3] {
    [paths.client_keys(client), served_space::path(paths), restore_note(paths)]
}

/// It has the cluster's id after the last restore, and so is written at each restore. The time of
/// `cluster.toml` would not do, because running programs follow any other change of that file.
fn restore_note(paths: &Paths) -> PathBuf {
    paths.dir().join(".restored")
}

/// Renames the keys that a restore has lost, so that no program picks them. They may open secrets.
pub(super) fn set_lost_keys_aside(folder: &LockedFolder, restored: &Paths) -> Result<()> {
    for (id, key) in unknown_in(&Folder::open(restored.dir())?, &public_keys(&folder.paths)?)? {
        let ending = format!("{}.lost", hex::encode(&key.bytes()[..4]));
        let former = directory::former_keys_path(&folder.paths, ClientId(id));
        let files = [former, folder.paths.client_keys(ClientId(id))];
        for path in files.iter().filter(|path| path.exists()) {
            steps::rename(path, path.with_extension(&ending))
                .map_err(|error| cannot_replace(path, error))?;
        }
    }
    Ok(())
}
