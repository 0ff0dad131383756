//! `keys/spaces/revived`: the note that a restore has brought back replaced keys (G9).
//!
//! The restored cluster cannot know that, because it has lost the newer keys. So the operator's
//! folder keeps this note, and the saved keys carry it to other folders. The note names the admin
//! key of the restore. `cluster replace-keys` retires that key, and so ends every copy of the note,
//! also those in old saved keys.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, Result};
use client::directory::{self, Directory};
use coordination::KeyId;
use protocol::generation::SignedPlan;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Cluster, Paths, parse_keys};
use shared_registers::crypto::PublicKey;

use crate::catalog::acceptor;
use crate::catalog::seen::Seen;
use crate::clients::list::ClientList;
use crate::files::cannot_replace;
use crate::plan_file::PlanFile;
use crate::space_keys::SpaceKeys;
use crate::state::read_whole;
use crate::{Folder, LockedFolder, clients, folder, steps};

pub(crate) const FILE: &str = "keys/spaces/revived";

#[derive(Serialize, Deserialize)]
pub struct RevivedKeys {
    /// The admin key of the restore.
    pub admin_key: PublicKey,
    /// The clients that are known to have been revoked before the restore.
    #[serde(default)]
    revoked: BTreeSet<u32>,
    /// The restored spaces whose keys were missing, with their key ids. Another folder would wait
    /// for those keys (F4), and so could never replace the others.
    #[serde(default)]
    closed_spaces: BTreeSet<(String, String)>,
}

fn path(paths: &Paths) -> PathBuf {
    paths.dir().join(FILE)
}

impl RevivedKeys {
    /// The folder's note, unless all keys have been replaced since. A damaged file still counts.
    pub fn of(folder: &Folder) -> Option<RevivedKeys> {
        let path = Some(path(&folder.paths)).filter(|path| path.exists())?;
        match RevivedKeys::parse(&read_whole(&path).unwrap_or_default()) {
            Some(note) => note.is_in_force(&folder.cluster).then_some(note),
            None => {
                let admin_key = folder.cluster.admin_key()?;
                let (revoked, closed_spaces) = Default::default();
                Some(RevivedKeys { admin_key, revoked, closed_spaces })
            }
        }
    }

    /// The note in a copy of the file, unless it is damaged or has ended in this cluster.
    pub(crate) fn in_copy(bytes: &[u8], cluster: &Cluster) -> Option<RevivedKeys> {
        RevivedKeys::parse(bytes).filter(|note| note.is_in_force(cluster))
    }

    fn parse(bytes: &[u8]) -> Option<RevivedKeys> {
        // A note in another encoding must not lose its revoked clients.
        parse_keys(&migration::transcode(bytes)).ok()
    }

    /// A folder may have taken a newer admin key from saved keys that were found later. The hosts
    /// still trust the revived one then, which the signature of their plan shows.
    fn is_in_force(&self, cluster: &Cluster) -> bool {
        let plan = SignedPlan::of(cluster).ok().flatten();
        cluster.admin_key() == Some(self.admin_key)
            || plan.is_some_and(|signed| signed.is_signed_by(&self.admin_key))
    }

    /// The clients that were revoked before the restore, and that this folder has not revoked
    /// again.
    pub fn clients_to_revoke(&self, folder: &Folder) -> BTreeSet<u32> {
        let own = directory::load(&folder.paths).unwrap_or_default();
        still_active(&self.revoked, &own, &folder.cluster)
    }
}

/// Those of the `revoked` clients that the list `own` lets in. Client 0 is never revoked.
pub fn still_active(revoked: &BTreeSet<u32>, own: &Directory, cluster: &Cluster) -> BTreeSet<u32> {
    let known = 1..own.clients.max(cluster.clients);
    revoked.iter().copied().filter(|id| known.contains(id) && !own.revoked.contains(id)).collect()
}

/// Whether the list `other` has revoked or rotated a key that the list `own` accepts. The versions
/// cannot tell that, because two folders count on their own (F1).
pub fn has_replaced_a_key(other: &Directory, own: &Directory, cluster: &Cluster) -> bool {
    let history = |list: &Directory, client: u32| -> Vec<PublicKey> {
        list.sealing.iter().filter(|key| key.client == client).map(|key| key.key).collect()
    };
    let is_rotated = |client: u32| {
        let (theirs, ours) = (history(other, client), history(own, client));
        theirs.len() > ours.len() && theirs.starts_with(&ours)
    };
    let mut active = (0..own.clients.max(cluster.clients)).filter(|id| !own.revoked.contains(id));
    active.any(is_rotated) || !still_active(&other.revoked, own, cluster).is_empty()
}

impl LockedFolder {
    /// Notes that the folder's keys may have been replaced, and that these clients were revoked.
    /// `encrypted` are the spaces of the backup.
    pub fn note_revived_keys(
        &self,
        revoked: BTreeSet<u32>,
        encrypted: &[(String, KeyId)],
    ) -> Result<()> {
        let admin_key = self.cluster.admin_key().context("the folder has lost its admin key")?;
        let keys = SpaceKeys::read(&self.paths)?;
        let closed = encrypted.iter().filter(|(space, id)| keys.find(space, *id).is_none());
        let closed_spaces = closed.map(|(space, id)| (space.clone(), id.to_string())).collect();
        self.take_revived_keys(RevivedKeys { admin_key, revoked, closed_spaces })
    }

    /// Joins a note with the one that the folder may have.
    pub(crate) fn take_revived_keys(&self, mut note: RevivedKeys) -> Result<()> {
        if let Some(own) = RevivedKeys::of(self) {
            note.revoked.extend(own.revoked);
            note.closed_spaces.extend(own.closed_spaces);
        }
        let mut seen = Seen::load(&self.paths);
        let closed: BTreeSet<_> = seen.closed_spaces.iter().chain(&note.closed_spaces).collect();
        seen.closed_spaces = closed.into_iter().cloned().collect();
        self.set_seen(&seen)?;
        self.create_spaces_folder()?;
        folder::write_toml(&self.paths, &path(&self.paths), &note)
    }

    /// Repeats the revocations that the note names, and returns those clients.
    pub fn revoke_revived_clients(&self) -> Result<BTreeSet<u32>> {
        let ids =
            RevivedKeys::of(self).map(|note| note.clients_to_revoke(self)).unwrap_or_default();
        if !ids.is_empty() {
            let (old, signer) = clients::current_list(self)?;
            let changes = ids.iter().map(|id| (*id, None)).collect();
            self.change_clients((&old, &old.changed(&changes, &signer)), &changes, false)?;
        }
        Ok(ids)
    }

    /// All keys are replaced.
    pub fn forget_revived_keys(&self) -> Result<()> {
        let path = path(&self.paths);
        steps::remove(&path).map_err(|error| cannot_replace(&path, error))
    }
}

impl LockedFolder<Paths> {
    /// Lets a host go back to the client list of a restore's plan. It would otherwise keep its own
    /// newer list, which the operator's key of client 0 may be unable to change.
    pub fn give_up_later_clients(&self, file: &PlanFile) -> Result<()> {
        let list = clients::list_path(self);
        let own = read_whole(&list).ok().and_then(|bytes| ClientList::parse(&bytes));
        let planned = ClientList::parse(file.attachment.clients.as_bytes());
        if own.is_none_or(|own| planned.is_some_and(|planned| planned.follows(&own))) {
            return Ok(());
        }
        // The list goes last, so that a second run still finds its reason to remove the others.
        let files = [self.clients_mark(), directory::path(self), list];
        for file in acceptor::files(self).into_iter().chain(files) {
            steps::remove(&file).map_err(|error| cannot_replace(&file, error))?;
        }
        Ok(())
    }
}
