//! Lets `difato restore` take its keys from the folder of the old cluster, in place of the saved
//! keys. That folder is only read.

use std::path::Path;

use anyhow::Result;
use shared_registers::cluster::Paths;
use shared_registers::ids::ClientId;

use super::forms::{self, Opened};
use super::{ADMIN_KEY, Note, SavedKeys, admin_key_in};
use crate::bundle::LABEL;
use crate::state::read_whole;
use crate::{LockedFolder, folder, seen_users};

/// Unpacked saved keys look like a cluster's folder too, but they have a label.
fn is_clusters_folder(path: &Path) -> bool {
    Paths::new(path).cluster_toml().exists() && !path.join(LABEL).exists()
}

impl SavedKeys {
    /// As [`Self::read`], but it also takes what a cluster's folder would save.
    pub fn read_for_restore(path: &Path) -> Result<SavedKeys> {
        if !is_clusters_folder(path) {
            return SavedKeys::read(path);
        }
        if !Paths::new(path).client_keys(ClientId(0)).exists() {
            let why = "has no keys/client-0.key; name the operator's folder, or the saved keys";
            return Err(forms::refused(path, why));
        }
        SavedKeys::checked(path, Opened { files: forms::read_folder(path)?, ..Opened::default() })
    }

    /// The cluster's folder from which these keys come, if they do.
    pub fn old_folder(&self) -> Option<&Path> {
        Some(self.path.as_path()).filter(|path| is_clusters_folder(path))
    }

    /// Tells a restored folder where its keys are saved.
    pub(crate) fn hand_over_to(&self, new: &LockedFolder) -> Result<()> {
        let Some(old) = self.old_folder().map(Paths::new) else { return self.note_in(new) };
        // The old folder is about to be deleted, and may have the only copy of the admin key.
        if let Some(bytes) = self.files.get(ADMIN_KEY)
            && admin_key_in(bytes, &new.cluster).is_some()
        {
            new.write_keys(&new.paths.dir().join(ADMIN_KEY), bytes)?;
        }
        seen_users::copy_notes(&old, &new.paths)?;
        // A restore saves no key, so the old note stays true.
        if Note::path(&old).exists() {
            folder::write(&new.paths, &Note::path(&new.paths), &read_whole(&Note::path(&old))?)?;
        }
        Ok(())
    }
}
