//! The admin key, and the operator's folder as the commands of a change need it.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::unistd::Uid;
use protocol::signing::SigningKey;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{ClientKeys, Cluster, Paths, load_keys};
use shared_registers::crypto::{PublicKey, Secret};
use shared_registers::ids::ClientId;

use crate::creation::secret;
use crate::error::bad_input;
use crate::files::{become_owner, replace_private};
use crate::shell::quote_path;

/// `keys/admin.key`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AdminKeys {
    /// An Ed25519 seed.
    admin: Secret,
}

pub fn key_path(paths: &Paths) -> PathBuf {
    paths.keys().join("admin.key")
}

/// The plan of the change that is under way.
pub fn plan_path(paths: &Paths) -> PathBuf {
    paths.dir().join("plan.toml")
}

/// Makes the folder's admin key, unless it has one. Returns the public half.
pub fn make_key(paths: &Paths) -> Result<PublicKey> {
    if !key_path(paths).exists() {
        replace_private(&key_path(paths), &AdminKeys { admin: secret()? })?;
    }
    Ok(load_key(paths)?.public())
}

fn load_key(paths: &Paths) -> Result<SigningKey> {
    Ok(SigningKey::new(&load_keys::<AdminKeys>(&key_path(paths))?.admin))
}

/// The operator's folder.
pub struct Admin {
    pub paths: Paths,
    pub cluster: Cluster,
    pub key: SigningKey,
    pub client_0: ClientKeys,
}

impl Admin {
    pub fn open(dir: &Path) -> Result<Admin> {
        let (paths, at) = (Paths::new(dir), quote_path(dir));
        let (cluster, path) = (Cluster::load(&paths)?, key_path(&paths));
        let Some(public) = cluster.admin_key() else {
            return Err(bad_input(format!(
                "this cluster has no admin key yet; run `difato keys prepare --dir {at}`, and see \
                 docs/upgrading.md"
            )));
        };
        if !path.exists() {
            let path = path.display();
            return Err(bad_input(format!("there is no {path}; put back the cluster's admin key")));
        }
        let key = load_key(&paths)?;
        if key.public() != public {
            let path = path.display();
            return Err(bad_input(format!("{path} is not the `admin_key` of cluster.toml")));
        }
        let client_0 = load_keys(&paths.client_keys(ClientId(0)))?;
        Ok(Admin { paths, cluster, key, client_0 })
    }

    /// Root goes on as the folder's owner, who must be able to read the new files.
    pub fn become_owner(&self) -> Result<()> {
        become_owner(&self.paths.dir().metadata()?).context("cannot become the folder's owner")
    }

    /// A command that runs ssh cannot become another user.
    pub fn check_owner(&self) -> Result<()> {
        if Uid::effective().is_root() && self.paths.dir().metadata()?.uid() != 0 {
            let at = self.paths.dir().display();
            return Err(bad_input(format!("{at} is not root's; run this command as its owner")));
        }
        Ok(())
    }
}
