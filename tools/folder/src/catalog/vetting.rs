//! Checks the entries of `machines.toml` before they reach the catalog (F6).
//!
//! What a file lacks is never an edit, so an entry that has reached the catalog comes back into
//! every folder. An entry for an id that no client has could not even be revoked, and its machine
//! would get the key of whichever client is later added under that id.

use anyhow::Result;
use coordination_client::key_file;

use super::seen::Seen;
use crate::machines::{Machine, Machines};
use crate::{Folder, LockedFolder};

/// The result of [`LockedFolder::undo_bad_entries`].
#[derive(Default)]
pub struct Vetted {
    /// A sentence for each entry that was removed or put back.
    pub undone: Vec<String>,
    /// Whether the hosts' catalog has a bad entry, which an earlier release has let through.
    pub catalog_is_affected: bool,
}

impl LockedFolder {
    /// Removes the entries of unknown clients, also from the note of the catalog, and undoes the
    /// edits that name unknown spaces or revoked machines. A file that cannot be read stays as it
    /// is.
    pub fn undo_bad_entries(&self) -> Result<Vetted> {
        let mut vetted = Vetted::default();
        let mut seen = Seen::load(&self.paths);
        let mut no_machines = Vec::new();
        let noted = seen.inventory.as_mut().map_or(&mut no_machines, |noted| &mut noted.machines);
        if let Some(clients) = crate::machines::client_count(&self.paths) {
            vetted.catalog_is_affected = noted.iter().any(|machine| machine.client >= clients);
            noted.retain(|machine| machine.client < clients);
        }
        let own = Machines::load(&self.paths).unwrap_or_default();
        let mut kept = Vec::new();
        for machine in own.all() {
            let entry = format!("the entry of {} in machines.toml", machine.name);
            if own.is_unknown(machine) {
                let client = machine.client;
                // The entry that the catalog has for that machine comes back at the next merge.
                let is_edit = noted.iter().any(|before| before.name == machine.name);
                vetted.undone.push(if is_edit {
                    format!("the edit of {entry} is undone, because there is no client {client}")
                } else {
                    format!(
                        "{entry} is removed, because there is no client {client}; `difato client \
                         setup` adds a machine"
                    )
                });
                continue;
            }
            let mut machine = machine.clone();
            let before = noted.iter().find(|before| before.client == machine.client);
            if let Some(before) = before.filter(|before| before.name != machine.name)
                && let Some(revoked) = own.revoked_namesake(&machine)
            {
                vetted.undone.push(format!(
                    "the edit of `name` in {entry} is undone, because that is the machine of the \
                     revoked client {revoked}; if you have reinstalled it, run `difato client \
                     setup`"
                ));
                machine.name.clone_from(&before.name);
            }
            if let Some(before) = before
                && let Some(space) = self.unknown_space(&machine, before)
            {
                vetted.undone.push(format!(
                    "the edit of `spaces` in {entry} is undone, because this folder has no key for \
                     the space {space:?}"
                ));
                machine.spaces.clone_from(&before.spaces);
            }
            kept.push(machine);
        }
        if vetted.catalog_is_affected || !vetted.undone.is_empty() {
            Folder::become_owner(self.paths.dir())?;
            self.set_seen(&seen)?;
        }
        if !vetted.undone.is_empty() {
            self.set_machines(kept)?;
        }
        Ok(vetted)
    }

    /// A misspelt name would take the space that was meant from the machine, at its next key.
    fn unknown_space(&self, edited: &Machine, before: &Machine) -> Option<String> {
        let is_known = |space: &&String| {
            before.spaces.as_ref().is_some_and(|spaces| spaces.contains(space))
                || key_file::spaces(&self.paths).contains(space)
                || key_file::spaces_with_next_key(&self.paths).contains(space)
        };
        edited.spaces.iter().flatten().find(|space| !is_known(space)).cloned()
    }
}
