//! A host's folder during a change: its present server, and its X25519 keys (G1, G10).

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use client::generation::HostSecret;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Cluster, Paths, load_keys};
use shared_registers::crypto::Secret;
use shared_registers::ids::ServerId;

use crate::creation::secret;
use crate::error::bad_input;
use crate::files::{become_owner, replace_private};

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
pub fn secret_path(paths: &Paths, id: ServerId) -> PathBuf {
    paths.host_keys(id).with_extension("x25519.key")
}

/// The host's keys for its next generation. A switch uses all up, so no plan is carried out twice.
pub fn next_path(paths: &Paths) -> PathBuf {
    paths.keys().join("next.key")
}

/// The keys that the host has offered since its last switch.
pub fn next_keys(paths: &Paths) -> Result<Vec<Secret>> {
    let path = next_path(paths);
    Ok(if path.exists() { load_keys::<NextKeys>(&path)?.x25519 } else { Vec::new() })
}

/// G10: each offer gets a new key, because the disk may have been copied since the last one.
pub fn make_next_key(paths: &Paths) -> Result<HostSecret> {
    let new = secret()?;
    let x25519 = [new.clone()].into_iter().chain(next_keys(paths)?).take(MAX_NEXT_KEYS).collect();
    replace_private(&next_path(paths), &NextKeys { x25519 })?;
    Ok(HostSecret(new))
}

pub fn load_secret(path: &Path) -> Result<HostSecret> {
    Ok(HostSecret(load_keys::<KeyFile>(path)?.x25519))
}

pub fn save_secret(path: &Path, secret: &HostSecret) -> Result<()> {
    replace_private(path, &KeyFile { x25519: secret.0.clone() })
}

/// Opens a host's folder. Root goes on as its owner: the server must be able to read the new files,
/// and its links must not lead root elsewhere.
pub fn enter(dir: &Path) -> Result<Paths> {
    let folder = dir.metadata().map_err(|error| {
        bad_input(format!("cannot open {}: {error}; run `difato server prepare`", dir.display()))
    })?;
    become_owner(&folder).context("cannot become the owner of the server's folder")?;
    Ok(Paths::new(dir))
}

/// The server that runs in a folder, if there is one.
pub fn present(paths: &Paths) -> Result<Option<(Cluster, ServerId)>> {
    if !paths.cluster_toml().try_exists().unwrap_or(true) {
        return Ok(None);
    }
    let cluster = Cluster::load(paths)?;
    let mut ids =
        Vec::from_iter(ServerId::all(cluster.n()).filter(|it| paths.host_keys(*it).exists()));
    if ids.len() > 1 {
        // An export leaves a server's keys behind.
        ids.retain(|id| paths.read_file(*id).exists() || paths.fresh(*id).exists());
    }
    let at = paths.dir().display();
    match ids[..] {
        [id] => Ok(Some((cluster, id))),
        [] => Err(bad_input(format!("no server runs in {at}; name the folder of a server"))),
        _ => Err(bad_input(format!(
            "{at} has several servers; give each its own folder with `difato server export`"
        ))),
    }
}
