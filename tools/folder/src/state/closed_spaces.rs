//! Compares a backup's encrypted spaces with the keys in a folder (G9). The spaces that its clients
//! cannot use after the restore come out.

use std::path::Path;

use anyhow::Result;
use coordination::KeyId;
use coordination_client::key_file::KeyFile;
use shared_registers::cluster::Paths;

use crate::LockedFolder;
use crate::catalog::seen::Seen;
use crate::saved_keys::USUAL_NAME;
use crate::shell::quote_path;
use crate::space_keys::SpaceKeys;

#[derive(Default)]
pub struct ClosedSpaces {
    /// The folder lacks the key that these have in the backup.
    pub without_key: Vec<String>,
    /// The folder has that key only as a spare, and no client goes back to it (S9).
    pub with_earlier_key: Vec<(String, KeyId)>,
}

impl ClosedSpaces {
    /// The result is the same before and after [`LockedFolder::expect_spaces`].
    pub fn find(paths: &Paths, encrypted: &[(String, KeyId)]) -> Result<ClosedSpaces> {
        let mut keys = SpaceKeys::read(paths)?;
        keys.merge(SpaceKeys::blocking(encrypted));
        let mut closed = ClosedSpaces::default();
        for (space, id) in encrypted {
            if keys.find(space, *id).is_none() {
                closed.without_key.push(space.clone());
            } else if !keys.present().any(|file| file.space == *space && file.id == *id) {
                closed.with_earlier_key.push((space.clone(), *id));
            }
        }
        closed.without_key.sort();
        Ok(closed)
    }

    /// Lines that name them, with the commands that open them in the folder `dir`.
    pub fn describe(&self, dir: &Path) -> String {
        let dir = quote_path(dir);
        let mut text = String::new();
        if !self.without_key.is_empty() {
            text += &format!(
                "No key here opens {}, so clients are blocked there.\n\
                 Fetch the newest saved keys, or a client's file from keys/spaces (NAME.next if \
                 that client has switched, else NAME.key), and give that \
                 to:\n  difato cluster restore-keys --dir {dir} {USUAL_NAME}\n",
                name_spaces(&self.without_key)
            );
        }
        for (space, id) in &self.with_earlier_key {
            text += &format!(
                "The space {space} has an earlier key in the backup. Once the cluster serves, \
                 run:\n  difato space encrypt {space} --dir {dir} --client 0 --from {id}\n"
            );
        }
        text
    }
}

/// Names one or more encrypted spaces in a sentence.
pub fn name_spaces(names: &[impl AsRef<str>]) -> String {
    name_all("encrypted space", names)
}

/// Names one or more things of a kind in a sentence, as in "the spaces a, b".
pub fn name_all(kind: &str, names: &[impl AsRef<str>]) -> String {
    let s = if names.len() == 1 { "" } else { "s" };
    let names = Vec::from_iter(names.iter().map(AsRef::as_ref));
    format!("the {kind}{s} {}", names.join(", "))
}

impl LockedFolder {
    /// Gives each space the key that it has in a backup, or else a file that blocks it. A newer key
    /// stays the present one, and an older one becomes a spare.
    pub fn expect_spaces(&self, encrypted: &[(String, KeyId)]) -> Result<()> {
        let keys = SpaceKeys::read(&self.paths)?;
        let file = |(space, id): &(String, KeyId)| {
            keys.find(space, *id).cloned().unwrap_or_else(|| KeyFile::blocking(space, *id))
        };
        self.merge_space_keys(SpaceKeys::of(encrypted.iter().map(file)))
    }

    /// The same for a restore. The keys that are missing may be lost for good, and the operator has
    /// been told. So commands do not wait for them (F4).
    pub fn restore_spaces(&self, encrypted: &[(String, KeyId)]) -> Result<()> {
        self.expect_spaces(encrypted)?;
        let keys = SpaceKeys::read(&self.paths)?;
        let closed = encrypted.iter().filter(|(space, id)| keys.find(space, *id).is_none());
        let mut seen = Seen::load(&self.paths);
        seen.closed_spaces = closed.map(|(space, id)| (space.clone(), id.to_string())).collect();
        self.set_seen(&seen)
    }
}
