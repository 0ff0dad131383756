//! Compares client lists by descent (F1), and undoes the changes of a folder whose list has lost
//! against another. A higher version alone proves nothing, because two folders count on their own.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use client::directory::{self, Directory};
use coordination_client::admin::sealing_key;
use protocol::signing::SigningKey;
use shared_registers::cluster::{ClientKeys, load_keys};
use shared_registers::crypto::{PublicKey, Secret};
use shared_registers::ids::ClientId;
use zeroize::Zeroizing;

use super::list::{ClientList, listed_key};
use crate::machines::Machines;
use crate::{Folder, LockedFolder, steps};

/// Whether `later` has every revocation and every key of `earlier`. These are two `clients.toml`.
pub fn continues(later: &Directory, earlier: &Directory) -> bool {
    let histories = |directory: &Directory| {
        let mut all = BTreeMap::<u32, Vec<PublicKey>>::new();
        directory.sealing.iter().for_each(|it| all.entry(it.client).or_default().push(it.key));
        all
    };
    let now = histories(later);
    let is_kept = |(id, keys): (&u32, &Vec<_>)| now.get(id).is_some_and(|it| it.starts_with(keys));
    later.revoked.is_superset(&earlier.revoked) && histories(earlier).iter().all(is_kept)
}

impl ClientList {
    /// Whether this list equals `earlier`, or was made from it.
    pub fn follows(&self, earlier: &ClientList) -> bool {
        self.roster.first_signer == earlier.roster.first_signer
            && self.roster.follows(&earlier.roster).is_ok()
            && earlier.roster.members.keys().all(|id| self.has_keys_of(earlier, *id))
    }

    /// Whether one of the two was made from the other.
    pub fn is_related_to(&self, other: &ClientList) -> bool {
        self.follows(other) || other.follows(self)
    }

    fn has_keys_of(&self, other: &ClientList, client: u32) -> bool {
        self.sealing_keys(client).starts_with(other.sealing_keys(client))
    }
}

/// The changes of a folder that the cluster has never had, by client.
pub struct Undone {
    pub added: BTreeSet<u32>,
    pub rotated: BTreeSet<u32>,
    pub revoked: BTreeSet<u32>,
}

impl Folder {
    /// The signing key in a client's key file.
    pub fn signing_key(&self, client: u32) -> Result<SigningKey> {
        let keys: ClientKeys = load_keys(&self.paths.client_keys(ClientId(client)))?;
        Ok(SigningKey::new(&keys.signing))
    }

    /// Whether the folder has the key that this client has in the list.
    pub fn has_present_key(&self, list: &ClientList, client: u32) -> bool {
        let member = list.roster.members.get(&client);
        load_keys(&self.paths.client_keys(ClientId(client)))
            .is_ok_and(|own| member.is_none_or(|it| it.key == Some(listed_key(&own))))
    }

    /// The public sealing keys that a client has had, oldest first.
    pub(crate) fn key_history(&self, list: &ClientList, client: u32) -> Vec<PublicKey> {
        let first = self.cluster.sealing_keys.get(client as usize);
        first.into_iter().chain(list.sealing_keys(client)).copied().collect()
    }
}

impl LockedFolder {
    /// Replaces the folder's list by a rival. No key is deleted. A second run finishes the first.
    pub fn undo_clients(&self, own: &ClientList, theirs: &ClientList) -> Result<Undone> {
        let ids = || own.roster.members.keys().copied();
        let is_same_client = |id: &u32| {
            *id < self.cluster.clients
                || own.sealing_keys(*id).first() == theirs.sealing_keys(*id).first()
        };
        let with_lost_key = ids().filter(|id| !theirs.has_keys_of(own, *id));
        let (rotated, added): (BTreeSet<_>, BTreeSet<_>) = with_lost_key.partition(is_same_client);
        let is_revived = |id: &u32| own.roster.is_revoked(*id) && !theirs.roster.is_revoked(*id);
        let revoked = ids().filter(is_revived).filter(is_same_client).collect();

        // A mistake in that file must not hold up a revocation.
        let mut machines = Machines::load(&self.paths).unwrap_or_default().all().to_vec();
        if machines.iter().any(|it| added.contains(&it.client)) {
            machines.retain(|it| !added.contains(&it.client));
            self.set_machines(machines)?;
        }
        for id in &added {
            self.set_key_aside(*id)?;
            steps::remove(&directory::former_keys_path(&self.paths, ClientId(*id)))?;
        }
        for id in &rotated {
            self.go_back_to_listed_key(theirs, *id)?;
        }
        self.withdraw_next_keys()?;
        let undone = Undone { added, rotated, revoked };
        self.note_undone(&undone, own, theirs)?;
        self.install(theirs)?;
        Ok(undone)
    }

    /// Keeps a key that no list has under a name that no program reads.
    pub(crate) fn keep_lost_key(&self, client: u32, keys: &ClientKeys) -> Result<()> {
        let ending = format!("{}.lost", hex::encode(&sealing_key(&keys.signing).bytes()[..4]));
        let path = self.paths.client_keys(ClientId(client)).with_extension(ending);
        self.write_keys(&path, Zeroizing::new(toml::to_string(keys)?).as_bytes())
    }

    fn set_key_aside(&self, client: u32) -> Result<()> {
        let path = self.paths.client_keys(ClientId(client));
        let Ok(keys) = load_keys(&path) else { return Ok(()) };
        self.keep_lost_key(client, &keys)?;
        Ok(steps::remove(&path)?)
    }

    /// The rotation has kept the earlier key, unless the cluster has no secrets.
    fn go_back_to_listed_key(&self, list: &ClientList, client: u32) -> Result<()> {
        let path = self.paths.client_keys(ClientId(client));
        let history = self.key_history(list, client);
        let is_listed = |signing: &Secret| history.last() == Some(&sealing_key(signing));
        let Ok(lost) = load_keys::<ClientKeys>(&path) else { return Ok(()) };
        if is_listed(&lost.signing) {
            return Ok(());
        }
        self.keep_lost_key(client, &lost)?;
        let former = directory::former_keys(&self.paths, ClientId(client))?;
        let signing = former.signing.into_iter().find(is_listed);
        let keys = signing.and_then(|signing| {
            // With a plan, all other keys derive from the signing key.
            let is_enough = !self.cluster.plan().is_empty();
            let bare = ClientKeys {
                signing: signing.clone(),
                orders: vec![],
                replies: vec![],
                listen_only: false,
            };
            list.client_file(client, signing, self.cluster.n()).or(is_enough.then_some(bare))
        });
        match keys {
            Some(keys) => {
                self.write_keys(&path, Zeroizing::new(toml::to_string(&keys)?).as_bytes())
            }
            // The file of client 0 marks the operator's folder.
            None if client == 0 => Ok(()),
            None => Ok(steps::remove(&path)?),
        }
    }
}
