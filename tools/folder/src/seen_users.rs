//! `seen-users.toml`: the spaces in which a front end of this folder has seen authentication on.
//!
//! etcd's users are stored in their space, so a restore can bring back a time without them. The
//! servers may be gone by then, so only the front end's own disk can remember the users (A11).

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Paths, parse_keys};

use crate::error::bad_input;
use crate::files::read_settings;
use crate::{LockedFolder, folder};

/// One policy of a space, as a front end has loaded it.
#[derive(Clone, PartialEq)]
pub struct SeenPolicy {
    pub space: String,
    /// An id that stays when the cluster's servers change, and changes with a restore.
    pub history: Vec<u8>,
    pub counter: u64,
    pub is_enabled: bool,
}

/// The latest policy of a space that had authentication on.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Note {
    history: String,
    counter: u64,
}

/// The contents of the file, by the names of the spaces.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SeenUsers(BTreeMap<String, Note>);

impl SeenUsers {
    pub fn path(paths: &Paths) -> PathBuf {
        paths.dir().join("seen-users.toml")
    }

    /// Without the file, no space has had users.
    pub fn load(paths: &Paths) -> Result<SeenUsers> {
        let path = SeenUsers::path(paths);
        if !path.exists() {
            return Ok(SeenUsers::default());
        }
        parse_keys(&read_settings(paths, &path)?).map_err(|why| {
            bad_input(format!(
                "cannot read {}: {why}; delete it, and check that etcd's authentication is on",
                path.display()
            ))
        })
    }

    /// The counter that a policy must exceed to switch authentication off. `None` if the space has
    /// had no users. The counters of two histories cannot be compared, so after a restore no
    /// policy may switch it off.
    pub fn enabled_until(&self, space: &str, history: &[u8]) -> Option<u64> {
        let note = self.0.get(space)?;
        Some(if note.history == hex::encode(history) { note.counter } else { u64::MAX })
    }

    /// Whether the file needs no change for this policy.
    pub fn covers(&self, policy: &SeenPolicy) -> bool {
        match self.enabled_until(&policy.space, &policy.history) {
            Some(counter) => policy.counter <= counter,
            None => !policy.is_enabled,
        }
    }

    fn observe(&mut self, policy: &SeenPolicy) {
        if self.covers(policy) {
            return;
        }
        if policy.is_enabled {
            let note = Note { history: hex::encode(&policy.history), counter: policy.counter };
            self.0.insert(policy.space.clone(), note);
        } else {
            self.0.remove(&policy.space);
        }
    }
}

/// Gives the folder that a restore makes the notes of the `old` one.
pub(crate) fn copy_notes(old: &Paths, new: &Paths) -> Result<()> {
    let notes = SeenUsers::load(old)?;
    if notes.0.is_empty() {
        return Ok(());
    }
    folder::write_toml(new, &SeenUsers::path(new), &notes)
}

impl LockedFolder {
    pub fn note_seen_policy(&self, policy: &SeenPolicy) -> Result<()> {
        self.change_seen_users(|notes| notes.observe(policy))
    }

    /// For a space that gets all its contents anew, with or without users.
    pub fn forget_seen_users(&self, space: &str) -> Result<()> {
        self.change_seen_users(|notes| drop(notes.0.remove(space)))
    }

    fn change_seen_users(&self, change: impl FnOnce(&mut SeenUsers)) -> Result<()> {
        let before = SeenUsers::load(&self.paths)?;
        let mut notes = before.clone();
        change(&mut notes);
        if notes == before {
            return Ok(());
        }
        folder::write_toml(&self.paths, &SeenUsers::path(&self.paths), &notes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(history: u8, counter: u64, is_enabled: bool) -> SeenPolicy {
        SeenPolicy { space: "a/b".into(), history: vec![history], counter, is_enabled }
    }

    #[test]
    fn a11_only_a_later_policy_of_the_same_history_ends_the_note() {
        for (next, expected) in [
            (policy(1, 0, false), Some(5)),
            (policy(1, 5, false), Some(5)),
            (policy(1, 3, true), Some(5)),
            (policy(1, 7, true), Some(7)),
            (policy(2, 9, true), Some(5)),
            (policy(2, 9, false), Some(5)),
            (policy(1, 6, false), None),
        ] {
            let mut notes = SeenUsers::default();
            notes.observe(&policy(1, 5, true));
            notes.observe(&next);
            assert_eq!(notes.enabled_until("a/b", &[1]), expected);
            assert_eq!(notes.enabled_until("a/b", &[2]), expected.and(Some(u64::MAX)));
            assert_eq!(notes.enabled_until("other", &[1]), None);
        }
    }

    #[test]
    fn the_stored_form_stays_readable() {
        let notes: SeenUsers = parse_keys("[\"a/b\"]\nhistory = \"01\"\ncounter = 5\n").unwrap();
        assert_eq!(notes.enabled_until("a/b", &[1]), Some(5));
    }
}
