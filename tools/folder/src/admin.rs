//! The admin key, and the operator's folder as the commands of a change need it.

use std::ops::Deref;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use client::generation::request_keys;
use protocol::generation::SignedPlan;
use protocol::signing::SigningKey;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{ClientKeys, Cluster, Paths, load_keys};
use shared_registers::crypto::{PublicKey, Secret};
use shared_registers::ids::ClientId;

use crate::clients::operator_keys;
use crate::cluster_text::ClusterText;
use crate::cluster_text::planned::PlannedSettings;
use crate::creation::secret;
use crate::error::bad_input;
use crate::open_items::Item;
use crate::plan_file::PlanFile;
use crate::revived_keys::RevivedKeys;
use crate::saved_keys::SavedKeys;
use crate::shell::quote_path;
use crate::{Folder, LockedFolder, folder, host, staging, steps};

/// `keys/admin.key`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AdminKeys {
    /// An Ed25519 seed.
    pub(crate) admin: Secret,
}

pub(crate) fn key_path(paths: &Paths) -> PathBuf {
    paths.keys().join("admin.key")
}

/// The plan of the change that is under way.
pub fn plan_path(paths: &Paths) -> PathBuf {
    paths.dir().join("plan.toml")
}

/// An empty file that exists while `difato cluster replace-keys` is unfinished.
pub fn replacing_path(paths: &Paths) -> PathBuf {
    paths.dir().join("replacing-keys")
}

fn load_key(paths: &Paths) -> Result<SigningKey> {
    Ok(SigningKey::new(&load_keys::<AdminKeys>(&key_path(paths))?.admin))
}

/// The operator's folder.
pub struct Admin {
    folder: Folder,
    pub key: SigningKey,
    pub client_0: ClientKeys,
    /// The first clients' public keys, if the saved keys have them.
    pub saved_publics: Option<Vec<PublicKey>>,
    /// The version of the client list in the saved keys, if the admin key comes from there.
    pub saved_client_list: Option<u32>,
}

impl Deref for Admin {
    type Target = Folder;

    fn deref(&self) -> &Folder {
        &self.folder
    }
}

impl Admin {
    /// The admin key is that of the `saved` keys, or else the folder's.
    pub fn open(dir: &Path, saved: Option<&SavedKeys>) -> Result<Admin> {
        let (paths, at) = (Paths::new(dir), quote_path(dir));
        let (cluster, path) = (Cluster::load(&paths)?, key_path(&paths));
        let Some(public) = cluster.admin_key() else {
            return Err(bad_input(format!(
                "this folder knows no admin key; run `difato migrate --dir {at}`, with --admin-key \
                 if another folder has made that key"
            )));
        };
        saved.map_or(Ok(()), |saved| saved.check_cluster(&cluster, dir))?;
        let is_present = |key: &SigningKey| key.public() == public;
        let key = match saved.and_then(SavedKeys::admin_key).filter(is_present) {
            Some(key) => key,
            None if path.exists() => load_key(&paths)?,
            None => {
                let lacking = match saved {
                    Some(saved) => format!("{} lacks the present admin key", saved.path.display()),
                    None => format!("there is no {}", path.display()),
                };
                return Err(bad_input(format!(
                    "{lacking}; give --keys with the newest file of `difato cluster save-keys`, \
                     or put back the cluster's admin key; if that is lost, make a new one with \
                     `difato cluster replace-keys`"
                )));
            }
        };
        if key.public() != public {
            let path = path.display();
            return Err(bad_input(format!("{path} is not the `admin_key` of cluster.toml")));
        }
        let client_0 = load_keys(&paths.client_keys(ClientId(0)))?;
        Ok(Admin {
            folder: Folder { paths, cluster },
            key,
            client_0,
            saved_publics: saved.and_then(SavedKeys::publics),
            saved_client_list: saved
                .filter(|saved| saved.cluster.admin_key() == Some(public))
                .map(SavedKeys::client_list),
        })
    }

    /// For a dry run, which must work also if the admin key is lost. No host trusts its key.
    pub fn with_trial_key(dir: &Path, saved: Option<&SavedKeys>) -> Result<Admin> {
        let folder = Folder::open(dir)?;
        let client_0 = load_keys(&folder.paths.client_keys(ClientId(0)))?;
        let saved_publics = saved.and_then(SavedKeys::publics);
        Ok(Admin {
            folder,
            key: SigningKey::new(&secret()?),
            client_0,
            saved_publics,
            saved_client_list: None,
        })
    }

    /// The folder's `cluster.toml`, for a plan that [`Admin::key`] signs.
    pub fn settings(&self) -> Result<ClusterText> {
        let mut text = ClusterText::load(&self.paths)?;
        if self.cluster.admin_key() != Some(self.key.public()) {
            text.set_admin_key(&self.key.public())?;
        }
        Ok(text)
    }

    /// Locks the folder for one step. Fails if another command has changed its generation.
    pub fn lock(&self) -> Result<LockedFolder> {
        let (folder, at) = (Folder::lock(self.paths.dir())?, self.paths.dir().display());
        if folder.cluster.id() != self.cluster.id() {
            bail!("another command has just changed the servers of {at}; run this one again");
        }
        Ok(folder)
    }
}

impl LockedFolder {
    /// Makes the folder's admin key, unless it has one. Returns the public half.
    pub(crate) fn make_admin_key(&self) -> Result<PublicKey> {
        let path = key_path(&self.paths);
        if !path.exists() {
            folder::write_toml(&self.paths, &path, &AdminKeys { admin: secret()? })?;
        }
        Ok(load_key(&self.paths)?.public())
    }

    /// F8: gives the folder a new admin key, and notes that all other keys are yet to follow.
    pub fn begin_replacing_keys(&mut self) -> Result<()> {
        // A damaged note counts for the folder's admin key, and must not pass on to the new one.
        RevivedKeys::of(self).map_or(Ok(()), |note| self.take_revived_keys(note))?;
        folder::write(&self.paths, &replacing_path(&self.paths), b"")?;
        folder::write_toml(&self.paths, &key_path(&self.paths), &AdminKeys { admin: secret()? })?;
        self.trust_admin_key(&load_key(&self.paths)?.public())
    }

    pub fn end_replacing_keys(&self) -> Result<()> {
        self.change_open_items(|items| items.unshared.retain(|item| *item != Item::REPLACEMENT))?;
        Ok(steps::remove(&replacing_path(&self.paths))?)
    }

    /// Sets `admin_key` in `cluster.toml`.
    pub fn trust_admin_key(&mut self, public: &PublicKey) -> Result<()> {
        self.edit(|text| text.set_admin_key(public))
    }

    /// Moves the operator's folder to the plan's generation, which serves. Erases what the folder
    /// has of the old servers. `cluster.toml` comes last.
    pub fn adopt(&mut self, file: &PlanFile) -> Result<()> {
        let own = ClusterText::load(&self.paths)?;
        self.note_generation(file)?;
        self.move_to(file.next_settings(file.needs_seal().then_some(&own))?)
    }

    /// The same for a generation that was made from another copy of the folder. A signed plan has
    /// only a digest of its settings, so the caller gives those that are `in_force`, if it knows.
    pub fn follow(&mut self, signed: &SignedPlan, in_force: Option<PlannedSettings>) -> Result<()> {
        let mut next = ClusterText::load(&self.paths)?.advanced(signed)?;
        if let Some(in_force) = in_force {
            next.set_planned(in_force.no_weaker_than(PlannedSettings::of(&self.cluster)))?;
        }
        self.move_to(next)
    }

    fn move_to(&mut self, settings: ClusterText) -> Result<()> {
        let new = settings.cluster()?;
        let client_0 = load_keys(&self.paths.client_keys(ClientId(0)))?;
        self.write_operator_keys(&operator_keys(&request_keys(&new, ClientId(0), &client_0)?))?;
        // A server that shares this folder has done the rest with its switch.
        if self.cluster.id() == new.id() {
            return Ok(());
        }
        if host::next_path(&self.paths).exists() {
            bail!(
                "the server in this folder has not switched; run `difato server switch` here first"
            );
        }
        staging::erase_servers(&self.paths)?;
        self.edit(|text| {
            *text = settings;
            Ok(())
        })
    }
}
