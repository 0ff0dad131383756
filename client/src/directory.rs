//! Reads which clients exist, and which keys they had before, from a cluster's folder.
//!
//! `cluster.toml` counts only the clients that the cluster began with. `difato client` records
//! later additions, revocations and key rotations in `clients.toml`. A folder without that file
//! knows of no change. That is wrong if the file was lost, because revoked keys would look valid
//! again. So code that encrypts secrets for clients must call [`check_present`] first.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

#[doc(inline)]
pub use protocol::roster::{Directory, FormerKeys, SealingKey};
use shared_registers::cluster::{Cluster, ConfigError, Paths, decode, load_keys, parse_keys};
use shared_registers::ids::ClientId;
use shared_registers::limits::MAX_CLIENTS;

/// The path of `clients.toml`.
pub fn path(paths: &Paths) -> PathBuf {
    paths.dir().join("clients.toml")
}

/// Reads `clients.toml`. Without that file, no change is known.
///
/// # Errors
///
/// The file is unreadable or damaged.
pub fn load(paths: &Paths) -> Result<Directory, ConfigError> {
    let path = path(paths);
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Directory::default()),
        bytes => bytes.map_err(|error| error.to_string()),
    };
    let or_migrate =
        |why| format!("{why} (`difato migrate` converts the files of a stopped folder)");
    bytes.and_then(|bytes| parse_keys(&decode(&bytes).map_err(or_migrate)?)).map_err(|why| {
        let help = "correct it, or put back a copy from the operator's folder";
        ConfigError(format!("cannot read {}: {why}; {help}", path.display()))
    })
}

/// Fails if the folder has lost its `clients.toml`. Secrets would be sealed for revoked keys.
///
/// # Errors
///
/// The folder has had that file, and has it no more.
pub fn check_present(paths: &Paths) -> Result<(), ConfigError> {
    let path = path(paths);
    // A marker file remembers that the folder has had a `clients.toml`.
    if path.exists() || !paths.clients_mark().exists() {
        return Ok(());
    }
    Err(ConfigError(format!(
        "{} is missing, and only it says which keys are revoked; put back a copy from the \
         operator's folder or from a host",
        path.display()
    )))
}

/// Checks that a client exists. For an added client, its key file is evidence enough.
///
/// # Errors
///
/// The client is unknown or revoked.
pub fn find(
    paths: &Paths,
    cluster: &Cluster,
    directory: &Directory,
    id: u32,
) -> Result<ClientId, ConfigError> {
    if directory.revoked.contains(&id) {
        return Err(ConfigError(format!(
            "client {id} is revoked; use another, or make one with `difato client add`"
        )));
    }
    // A client's machine may have got its key file without a newer `clients.toml`.
    let exists = id < directory.clients || paths.client_keys(ClientId(id)).exists();
    if exists && (id as usize) < MAX_CLIENTS {
        Ok(ClientId(id))
    } else if directory.clients > cluster.clients {
        let last = directory.clients - 1;
        Err(ConfigError(format!("unknown client {id}: clients.toml names clients 0 to {last}")))
    } else {
        // No client was added, so `cluster.toml` decides, and words the error.
        cluster.client(id)
    }
}

/// The path of the keys that a client had before its rotations.
pub fn former_keys_path(paths: &Paths, client: ClientId) -> PathBuf {
    paths.client_keys(client).with_extension("former.key")
}

/// Reads the keys that a client had before its rotations, if there are any.
///
/// # Errors
///
/// The file is unreadable, damaged, or open to other users.
pub fn former_keys(paths: &Paths, client: ClientId) -> Result<FormerKeys, ConfigError> {
    let path = former_keys_path(paths, client);
    if path.exists() { load_keys(&path) } else { Ok(FormerKeys::default()) }
}
