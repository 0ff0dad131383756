//! Writes and removes the keys that a guest shares for good with each client, each other guest and
//! the operator.

use anyhow::Result;
use protocol::roster::GuestPublics;
use shared_registers::cluster::{HostKeys, load_keys};
use shared_registers::ids::ServerId;

use crate::LockedFolder;

/// E6: replaces each guest's key file by one without secrets.
pub(crate) fn remove_guests_secrets(folder: &LockedFolder) -> Result<()> {
    for id in ServerId::all(folder.cluster.n()).filter(|id| folder.paths.guest_keys(*id).exists()) {
        // Only root can read the file of a virtual machine. Its host has the same public keys.
        let (path, of_host) = (folder.paths.guest_keys(id), folder.paths.host_keys(id));
        let publics = match load_keys::<GuestPublics>(&path) {
            Ok(keys) if !keys.has_secrets() => continue,
            Ok(keys) => keys.publics,
            Err(_) if of_host.exists() => load_keys::<HostKeys>(&of_host)?.publics,
            Err(error) => return Err(error.into()),
        };
        let text = toml::to_string(&GuestPublics::new(publics))?;
        folder.write_keys(&path, text.as_bytes())?;
    }
    Ok(())
}
