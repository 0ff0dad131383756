//! Finds the keys that the restore of a backup needs, and that the saved keys lack (G9).
//!
//! No backup holds a secret key, so a backup is worthless once the folder with the only copy of
//! such a key is lost. The saved keys are usually kept away from the operator's machine. The
//! folder's note then says what they had when this folder last saw them.

use anyhow::Result;
use coordination::KeyId;

use super::{Note, SavedKeys};
use crate::Folder;
use crate::space_keys::SpaceKeys;
use crate::state::backup::Backup;
use crate::state::closed_spaces::name_spaces;

const CLIENT_LIST: &str = "the newest client list";

impl SavedKeys {
    /// Words for the first key that they lack. `encrypted` are the spaces of the backup.
    pub fn lacking(
        &self,
        backup: &Backup,
        encrypted: &[(String, KeyId)],
    ) -> Result<Option<String>> {
        let admin_key = backup.settings().cluster()?.admin_key();
        let words = if backup.has_lost_clients(self) {
            CLIENT_LIST
        } else if backup.has_rival_clients(self) {
            "changes of clients that the backup has"
        } else if backup.clients_without_key(self).contains(&0)
            || self.lacking_clients().contains(&0)
        {
            "the newest key of client 0"
        } else if self.admin_key().is_none() && (admin_key.is_some() || !self.has_servers_keys()) {
            "the admin key, or the servers' keys"
        } else if backup.archive.client_list() > self.client_list()
            && self.cluster.admin_key().is_some()
            && self.cluster.admin_key() != admin_key
        {
            "the newest admin key"
        } else {
            let keys = self.space_keys();
            return Ok(lacking_spaces(encrypted, |space, id| keys.find(space, id).is_some()));
        };
        Ok(Some(words.to_owned()))
    }
}

impl Folder {
    /// As [`SavedKeys::lacking`], for the keys that this folder has last saved or taken.
    pub fn lacking_in_saved_keys(
        &self,
        backup: &Backup,
        encrypted: &[(String, KeyId)],
    ) -> Result<Option<String>> {
        // The file itself counts if it is here, because a colleague may have updated it.
        let file = self.saved_keys_path().filter(|path| path.is_file());
        if let Some(saved) = file.and_then(|path| SavedKeys::read(&path).ok())
            && saved.check_cluster(&self.cluster, self.paths.dir()).is_ok()
        {
            return saved.lacking(backup, encrypted);
        }
        let Some(note) = Note::load(&self.paths) else { return Ok(Some("all keys".to_owned())) };
        // A new key of client 0 and a new admin key both come with a new client list (F8).
        if backup.archive.client_list() > note.client_list {
            return Ok(Some(CLIENT_LIST.to_owned()));
        }
        if self.cluster.admin_key().is_some() && !note.has_admin_key {
            return Ok(Some("the admin key".to_owned()));
        }
        let own = SpaceKeys::read(&self.paths).unwrap_or_default();
        Ok(lacking_spaces(encrypted, |space, id| note.has_space_key(&own, space, id)))
    }
}

impl Note {
    /// `own` are the keys of the folder.
    fn has_space_key(&self, own: &SpaceKeys, space: &str, id: KeyId) -> bool {
        let names = |id: KeyId| {
            self.space_keys.contains(&id.to_string())
                || self.space_keys.contains(&format!("next {id}"))
        };
        // The note names no earlier key, but those were saved together with their successor.
        let has_saved_successor = own
            .present()
            .any(|file| file.space == space && file.id.counter > id.counter && names(file.id));
        names(id) || has_saved_successor && own.find(space, id).is_some()
    }
}

fn lacking_spaces(
    encrypted: &[(String, KeyId)],
    is_saved: impl Fn(&str, KeyId) -> bool,
) -> Option<String> {
    let unsaved = encrypted.iter().filter(|(space, id)| !is_saved(space, *id));
    let names: Vec<_> = unsaved.map(|(space, _)| space).collect();
    (!names.is_empty()).then(|| format!("the key of {}", name_spaces(&names)))
}
