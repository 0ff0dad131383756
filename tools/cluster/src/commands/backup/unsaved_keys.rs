//! Tells the operator if a new backup could not be restored without the folder (G9).
//!
//! A backup holds no secret key. A job that exits with 0 although the only copy of a needed key is
//! on the same machine would hide that until the day of the restore.

use anyhow::{Result, bail};
use cluster_folder::Folder;
use cluster_folder::shell::quote_path;
use cluster_folder::space_keys::SpaceKeys;
use cluster_folder::state::backup::Backup;
use coordination::KeyId;
use shared_registers::ids::ClientId;

use crate::addresses;
use crate::health::operator_folder::{self, save_keys_command};

/// Fails if the saved keys of a cluster on machines lack a key that the restore needs. `encrypted`
/// are the spaces of the backup, if its state was loaded.
pub(super) fn check(
    folder: &Folder,
    backup: &Backup,
    encrypted: Option<Vec<(String, KeyId)>>,
) -> Result<()> {
    let (paths, saved) = (&folder.paths, folder.saved_keys_path());
    let can_save = Folder::is_operators(paths) && paths.client_keys(ClientId(0)).exists();
    let is_on_machines =
        folder.servers().next().is_none() || addresses::span_machines(&folder.cluster.servers);
    // A host knows nothing about the saved keys, and a trial cluster needs none.
    if !is_on_machines || !can_save && saved.is_none() {
        operator_folder::remind(paths.dir());
        return Ok(());
    }
    let own = SpaceKeys::read(paths).unwrap_or_default();
    // Without the state, each key of the folder may be one that the backup needs.
    let encrypted = encrypted.unwrap_or_else(|| {
        let keys = own.present().filter(|file| file.key.is_some());
        keys.map(|file| (file.space.clone(), file.id)).collect()
    });
    let Some(lacking) = folder.lacking_in_saved_keys(backup, &encrypted)? else {
        operator_folder::remind(paths.dir());
        return Ok(());
    };
    let (at, save) = (quote_path(paths.dir()), save_keys_command(paths.dir()));
    let is_in_folder = |(space, id): &(String, KeyId)| own.find(space, *id).is_some();
    let problem = match saved {
        None => format!("the keys of {at} were never saved; run `{save}`"),
        Some(_) if !encrypted.iter().all(is_in_folder) => format!(
            "the saved keys lack {lacking}; get the space keys that {at} lacks from a colleague \
             or a client with `difato cluster restore-keys`, and run `{save}`"
        ),
        Some(file) if file.exists() => format!("the saved keys lack {lacking}; run `{save}`"),
        Some(_) => format!("the saved keys lack {lacking}; fetch that file, and run `{save}`"),
    };
    bail!("the backup is written, but a restore also needs keys, and {problem}")
}
