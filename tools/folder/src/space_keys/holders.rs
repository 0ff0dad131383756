//! `keys/spaces/holders`: which client was given which space keys (F14).
//!
//! A revocation must replace every space key that its client may hold, and must not cut off a
//! client that no command can reach. No server knows either, so each command notes a key here
//! before it hands the key out.
//!
//! The notes form a state-based CRDT: every number only grows, and a merge takes the maximum. So
//! folders, hosts and saved keys can exchange them in any order, without a ballot. The file lies
//! beside the space keys, because release 0.7.0 refuses saved keys with a new file elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::Result;
use client::directory;
use coordination::KeyId;
use coordination_client::key_file::{self, FOLDER};
use serde::{Deserialize, Serialize};
use shared_registers::cluster::Paths;
use zeroize::Zeroizing;

use super::SpaceKeys;
use crate::cluster_text::ClusterText;
use crate::machines::{Machines, client_count};
use crate::state::{self, read_whole};
use crate::{Folder, LockedFolder, folder};

const FILE: &str = "keys/spaces/holders";
/// A host's copy, which has the notes of all operators.
pub(crate) const HOST_FILE: &str = "catalog.holders";
/// Only a release that takes these notes can begin a cluster at this level.
const FIRST_NOTING_LEVEL: u32 = 6;
/// A higher counter in the notes is forged. Following it could use up a space's counters.
const MAX_BELIEVED_COUNTER: u32 = 3 << 30;

/// The files of the saved keys, by their paths in a folder.
type Files = BTreeMap<String, Zeroizing<Vec<u8>>>;
/// By space, the highest counter among the keys that were handed out.
type Counters = BTreeMap<String, u32>;

/// What one client was given.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Given {
    /// The time of its last export, in seconds since 1970. It is 0 if none is noted.
    exported_at: u32,
    /// The operator has said that no export up to this time is in use. An export that the operator
    /// could not know of has a later time, and so still counts.
    cleared_at: u32,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    exported: Counters,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    on_machine: Counters,
    /// By space, the next key that its exported files have.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    prepared: BTreeMap<String, Prepared>,
}

/// An exported next key. Two folders may each have prepared one, so a counter does not identify it.
/// A client's folder keeps the higher counter, or else the later export, as this order does.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Prepared {
    counter: u32,
    exported_at: u32,
    id: String,
}

impl Given {
    fn note_prepared(&mut self, space: &str, key: &Prepared) {
        if self.prepared.get(space).is_none_or(|known| known < key) {
            self.prepared.insert(space.to_owned(), key.clone());
        }
    }
}

/// By client id, what was handed out. This is the part of the notes that the hosts keep.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct HandOuts(BTreeMap<String, Given>);

/// The origin of the newest key of a space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Made {
    counter: u32,
    /// The version of the client list at that time.
    list: u32,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Notes {
    /// Whether a damaged file has lost notes.
    has_gaps: bool,
    /// These travel only with the keys themselves. A host that could forge them could make a stolen
    /// key pass for a new one.
    made: BTreeMap<String, Made>,
    clients: HandOuts,
}

/// The notes of a folder.
pub struct Holders {
    notes: Notes,
    /// Whether every export since the cluster's start is noted.
    is_complete: bool,
}

fn raise(counters: &mut Counters, space: &str, counter: u32) {
    let known = counters.entry(space.to_owned()).or_default();
    *known = counter.max(*known);
}

fn covers(counters: &Counters, space: &str, key: KeyId) -> bool {
    counters.get(space).is_some_and(|counter| *counter >= key.counter)
}

impl HandOuts {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn of(&mut self, client: u32) -> &mut Given {
        self.0.entry(client.to_string()).or_default()
    }

    fn merge(&mut self, other: &HandOuts) {
        for (client, theirs) in &other.0 {
            let own = self.0.entry(client.clone()).or_default();
            own.exported_at = own.exported_at.max(theirs.exported_at);
            own.cleared_at = own.cleared_at.max(theirs.cleared_at);
            for (space, counter) in &theirs.exported {
                raise(&mut own.exported, space, *counter);
            }
            for (space, counter) in &theirs.on_machine {
                raise(&mut own.on_machine, space, *counter);
            }
            theirs.prepared.iter().for_each(|(space, key)| own.note_prepared(space, key));
        }
    }

    /// Tells whether the hosts of this folder's generation have had exactly these notes.
    pub fn fingerprint(&self, folder: &Folder) -> String {
        let bytes = serde_json::to_vec(self).expect("it has only text and numbers");
        blake3::keyed_hash(blake3::hash(&folder.cluster.id().0).as_bytes(), &bytes).to_string()
    }
}

impl Notes {
    /// A damaged file must not hold up a revocation, so it counts as one that knows nothing.
    fn parse(bytes: &[u8]) -> Notes {
        let text = migration::transcode(bytes);
        let parsed = toml::from_str(&text).ok().filter(|_| !text.trim().is_empty());
        parsed.unwrap_or(Notes { has_gaps: true, ..Notes::default() })
    }

    fn load(paths: &Paths) -> Notes {
        if !path(paths).exists() {
            return Notes::default();
        }
        Notes::parse(&read_whole(&path(paths)).unwrap_or_default())
    }

    fn note_made(&mut self, space: &str, made: Made) {
        let known = self.made.entry(space.to_owned()).or_insert(made);
        *known = made.max(*known);
    }

    fn merge(&mut self, other: &Notes) {
        self.has_gaps |= other.has_gaps;
        other.made.iter().for_each(|(space, made)| self.note_made(space, *made));
        self.clients.merge(&other.clients);
    }
}

fn path(paths: &Paths) -> PathBuf {
    paths.dir().join(FILE)
}

impl Holders {
    pub fn load(paths: &Paths) -> Holders {
        let notes = Notes::load(paths);
        let first = ClusterText::load(paths).and_then(|text| text.first_settings()).ok().flatten();
        let began_noting = first.is_some_and(|first| first.level >= FIRST_NOTING_LEVEL);
        Holders { is_complete: began_noting && !notes.has_gaps, notes }
    }

    pub fn hand_outs(&self) -> &HandOuts {
        &self.notes.clients
    }

    fn given(&self, client: u32) -> Option<&Given> {
        self.notes.clients.0.get(&client.to_string())
    }

    fn made(&self, space: &str, key: KeyId) -> Option<&Made> {
        self.notes.made.get(space).filter(|made| made.counter <= key.counter)
    }

    /// Whether every client that got this key is noted. Release 0.7.0 noted none.
    pub fn knows_all_holders(&self, space: &str, key: KeyId) -> bool {
        self.is_complete || self.made(space, key).is_some()
    }

    /// The version of the client list under which this key was made, if that is noted.
    pub fn list_version_of(&self, space: &str, key: KeyId) -> Option<u32> {
        self.made(space, key).map(|made| made.list)
    }

    /// Whether the client's listed machine was offered this key, or a later one.
    pub fn was_sent(&self, client: u32, space: &str, key: KeyId) -> bool {
        self.given(client).is_some_and(|given| covers(&given.on_machine, space, key))
    }

    /// Whether the notes know the client's listed machine, and show that it has never had this key.
    pub fn was_never_sent(&self, client: u32, space: &str, key: KeyId) -> bool {
        let sent = self.given(client).map(|given| &given.on_machine);
        self.knows_all_holders(space, key)
            && sent.is_some_and(|sent| !sent.is_empty() && !sent.contains_key(space))
    }

    /// Whether the client's exported files have exactly this key as their next one.
    pub fn has_next_key(&self, client: u32, space: &str, key: KeyId) -> bool {
        let prepared = self.given(client).and_then(|given| given.prepared.get(space));
        prepared.is_some_and(|prepared| prepared.id == key.to_string())
    }

    /// Whether the client has got this key or a later one, on its machine or in an export.
    pub fn was_given(&self, client: u32, space: &str, key: KeyId) -> bool {
        self.was_sent(client, space, key)
            || self.given(client).is_some_and(|given| covers(&given.exported, space, key))
    }

    /// The highest counter that any folder has handed out for this space, or 0.
    pub fn highest_counter(&self, space: &str) -> u32 {
        let all = self.notes.clients.0.values();
        let counters = all.flat_map(|given| [&given.exported, &given.on_machine]);
        let believed = counters.filter_map(|counters| counters.get(space).copied());
        believed.filter(|counter| *counter <= MAX_BELIEVED_COUNTER).max().unwrap_or(0)
    }

    /// Whether the client may have an export that is not noted, and the operator has not denied it.
    pub fn is_presumed_exported(&self, client: u32, machines: &Machines) -> bool {
        !self.is_complete
            && machines.of_client(client).is_none()
            && self.given(client).is_none_or(|given| given.cleared_at == 0)
    }

    fn noted_export(&self, client: u32) -> Option<&Given> {
        self.given(client).filter(|given| given.exported_at > given.cleared_at)
    }

    /// Whether the client may have files that no command updates.
    pub fn is_exported(&self, client: u32, machines: &Machines) -> bool {
        self.is_presumed_exported(client, machines) || self.noted_export(client).is_some()
    }

    /// Whether those files may have a key of this space, of whichever age.
    pub fn is_exported_with(&self, client: u32, space: &str, machines: &Machines) -> bool {
        self.is_presumed_exported(client, machines)
            || self.noted_export(client).is_some_and(|given| given.exported.contains_key(space))
    }
}

/// The active clients that count as exported only because an earlier release noted no exports. The
/// result is empty for a folder without space keys, where that makes no difference.
pub fn presumed_exported(folder: &Folder) -> BTreeSet<u32> {
    let paths = &folder.paths;
    if key_file::spaces(paths).is_empty() {
        return BTreeSet::new();
    }
    let (holders, machines) = (Holders::load(paths), Machines::load_with_lost(paths));
    let machines = machines.unwrap_or_default();
    let revoked = directory::load(paths).unwrap_or_default().revoked;
    let active = (0..client_count(paths).unwrap_or(0)).filter(|id| !revoked.contains(id));
    let is_open = |id: &u32| {
        holders.is_presumed_exported(*id, &machines) && holders.noted_export(*id).is_none()
    };
    active.filter(is_open).collect()
}

impl LockedFolder {
    fn change_notes(&self, change: impl FnOnce(&mut Notes)) -> Result<()> {
        let before = Notes::load(&self.paths);
        let mut notes = before.clone();
        change(&mut notes);
        if notes == before {
            return Ok(());
        }
        self.create_spaces_folder()?;
        folder::write_toml(&self.paths, &path(&self.paths), &notes)
    }

    /// Notes that this key is new, so that no client that is already revoked can have it.
    pub(crate) fn note_made_key(&self, space: &str, key: KeyId) -> Result<()> {
        let made = Made { counter: key.counter, list: directory::load(&self.paths)?.version };
        self.change_notes(|notes| notes.note_made(space, made))
    }

    /// Call it before a bundle with these keys leaves for a client's listed machine.
    pub fn note_sent(&self, client: u32, keys: &SpaceKeys) -> Result<()> {
        self.change_notes(|notes| {
            for file in keys.usable() {
                raise(&mut notes.clients.of(client).on_machine, &file.space, file.id.counter);
            }
        })
    }

    /// Call it before `difato client export` writes a bundle with these keys. A bundle without
    /// space keys needs no note, because no new key can cut its clients off.
    pub fn note_exported(&self, clients: &BTreeSet<u32>, keys: &SpaceKeys) -> Result<()> {
        let now = u32::try_from(state::now().0 / 1_000_000).unwrap_or(u32::MAX);
        self.change_notes(|notes| {
            for client in clients.iter().filter(|_| keys.usable().next().is_some()) {
                let given = notes.clients.of(*client);
                given.exported_at =
                    now.max(given.exported_at.max(given.cleared_at).saturating_add(1));
                for file in keys.usable() {
                    raise(&mut given.exported, &file.space, file.id.counter);
                }
                for (space, file) in &keys.next {
                    let (counter, id) = (file.id.counter, file.id.to_string());
                    let key = Prepared { counter, exported_at: given.exported_at, id };
                    given.note_prepared(space, &key);
                }
            }
        })
    }

    /// Notes the operator's word that no exported files of these clients are in use. The keys that
    /// such files had still count as held.
    pub fn note_not_exported(&self, clients: &BTreeSet<u32>) -> Result<()> {
        self.change_notes(|notes| {
            for client in clients {
                let given = notes.clients.of(*client);
                given.cleared_at = given.cleared_at.max(given.exported_at).max(1);
            }
        })
    }

    /// Takes what a host has answered.
    pub fn take_hand_outs(&self, theirs: &HandOuts) -> Result<()> {
        self.change_notes(|notes| notes.clients.merge(theirs))
    }

    /// On a host: adds a folder's notes to those of the other folders, and returns them all.
    pub fn accept_hand_outs(&self, theirs: &HandOuts) -> Result<HandOuts> {
        let path = self.paths.dir().join(HOST_FILE);
        // The other hosts and the folders make up for a damaged file.
        let stored = serde_json::from_slice(&read_whole(&path).unwrap_or_default());
        let mut all: HandOuts = stored.unwrap_or_default();
        all.merge(theirs);
        folder::write(&self.paths, &path, &serde_json::to_vec(&all)?).map(|()| all)
    }

    /// Takes the notes of the saved keys.
    pub(crate) fn take_holders(&self, saved: &Files) -> Result<()> {
        let Some(bytes) = saved.get(FILE) else { return Ok(()) };
        self.change_notes(|notes| notes.merge(&Notes::parse(bytes)))
    }

    /// Gives the folder and the saved keys each other's notes.
    pub(crate) fn save_holders(&self, saved: &mut Files) -> Result<()> {
        self.take_holders(saved)?;
        let notes = Notes::load(&self.paths);
        if notes != Notes::default() && self.paths.dir().join(FOLDER).is_dir() {
            saved.insert(FILE.to_owned(), toml::to_string(&notes)?.into_bytes().into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holders(text: &str) -> Holders {
        let notes = Notes::parse(text.as_bytes());
        Holders { is_complete: !notes.has_gaps, notes }
    }

    #[test]
    fn f14_an_export_outlasts_the_word_of_an_operator_who_did_not_know_of_it() {
        let cleared = "[clients.2]\nexported_at = 5\ncleared_at = 5\nexported = { db = 1 }";
        let again = "[clients.2]\nexported_at = 9\nexported = { db = 3 }";
        let none = Machines::default();
        assert!(!holders(cleared).is_exported(2, &none));
        for (own, theirs) in [(cleared, again), (again, cleared)] {
            let mut merged = holders(own);
            merged.notes.merge(&holders(theirs).notes);
            assert!(merged.is_exported_with(2, "db", &none));
            assert!(!merged.is_exported_with(2, "other", &none));
            assert_eq!(merged.highest_counter("db"), 3);
        }
    }

    #[test]
    fn f14_after_damage_every_client_counts_as_exported() {
        assert!(!holders("has_gaps = false").is_exported(2, &Machines::default()));
        for damaged in ["", "[clients.2", "clients = 7"] {
            assert!(holders(damaged).is_exported(2, &Machines::default()), "{damaged}");
        }
    }
}
