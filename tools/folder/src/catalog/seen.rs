//! `seen.json`: what the operator's folder has last seen of the cluster. It is the base of the next
//! merge. A folder without it takes the cluster's word for everything.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Cluster, Paths};

use super::Lineage;
use super::inventory::Inventory;
use crate::state::read_whole;
use crate::{LockedFolder, folder};

/// After more changes that no host has got, only ssh can show that the folder is ahead.
const MAX_LISTS: usize = 100;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Seen {
    /// The fingerprints of the client lists that this folder has had, oldest first.
    lists: Vec<u64>,
    /// The fingerprint of the list that the cluster had.
    pub cluster_list: Option<u64>,
    pub catalog: Lineage,
    pub ballot: u64,
    pub inventory: Option<Inventory>,
    /// F5: whether the hosts may keep the inventory.
    pub is_confirmed: bool,
    /// The spaces, with their key ids, that a restore has brought back although no key opens them.
    pub closed_spaces: Vec<(String, String)>,
    /// F14: the fingerprint of the notes on space keys that a majority of the hosts has.
    pub hand_outs_on_hosts: String,
    /// F10: by server id, the version of the client list that its host has last confirmed over ssh.
    enforced: BTreeMap<u16, u32>,
    /// The id of the generation to which those server ids belong.
    enforced_in: String,
}

fn path(paths: &Paths) -> PathBuf {
    paths.dir().join("seen.json")
}

impl Seen {
    /// A damaged file counts as none.
    pub fn load(paths: &Paths) -> Seen {
        let bytes = read_whole(&path(paths)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    pub fn has_had_list(&self, fingerprint: u64) -> bool {
        self.lists.contains(&fingerprint)
    }

    pub fn note_list(&mut self, fingerprint: u64) {
        if !self.has_had_list(fingerprint) {
            self.lists.push(fingerprint);
            self.lists.drain(..self.lists.len().saturating_sub(MAX_LISTS));
        }
    }

    /// The folder's earlier lists are no ancestors of its present one.
    pub fn forget_lists(&mut self) {
        self.lists.clear();
        self.enforced.clear();
    }

    /// By server id, the version of the client list that each host has last confirmed.
    pub fn enforced_versions(&self, cluster: &Cluster) -> BTreeMap<u16, u32> {
        let is_same_generation = self.enforced_in == hex::encode(cluster.id().0);
        if is_same_generation { self.enforced.clone() } else { BTreeMap::new() }
    }

    pub fn note_enforced(&mut self, cluster: &Cluster, versions: BTreeMap<u16, u32>) {
        self.enforced = self.enforced_versions(cluster);
        self.enforced.extend(versions);
        self.enforced_in = hex::encode(cluster.id().0);
    }
}

impl LockedFolder {
    pub fn set_seen(&self, seen: &Seen) -> Result<()> {
        if *seen == Seen::load(&self.paths) {
            return Ok(());
        }
        folder::write(&self.paths, &path(&self.paths), &serde_json::to_vec(seen)?)
    }
}
