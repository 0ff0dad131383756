//! Which items each change of access opens, and which a visit to a machine closes. Call each
//! `note_` function before its change.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use client::directory;
use coordination::KeyId;
use coordination_client::key_file::{KeyFile, SPARE};
use protocol::generation::Origin;
use shared_registers::cluster::{Cluster, Paths};

use super::{Item, Kind, key_tag};
use crate::LockedFolder;
use crate::admin::replacing_path;
use crate::catalog::seen::Seen;
use crate::clients::descent::Undone;
use crate::clients::list::ClientList;
use crate::machines::{FrontEnd, Machine, Machines};
use crate::plan_file::PlanFile;
use crate::space_keys::SpaceKeys;
use crate::space_keys::holders::Holders;

/// The tags of a folder's space keys.
#[derive(Default)]
struct Tags {
    /// The keys that their spaces have or may get, each with its space and its id.
    current: BTreeMap<u64, (String, KeyId)>,
    /// The keys that a bundle has, or that one of its keys has replaced.
    delivered: BTreeSet<u64>,
}

impl Tags {
    /// A damaged key file has its own warning, and must not hold up a revocation.
    fn read(paths: &Paths) -> Tags {
        let keys = SpaceKeys::read(paths).unwrap_or_default();
        let present: BTreeMap<_, _> = keys.present().map(|file| (&file.space, file.id)).collect();
        let mut tags = Tags::default();
        for (name, text) in keys.files() {
            let Some(file) = KeyFile::parse(text.as_bytes()) else { continue };
            let is_replaced = present
                .get(&file.space)
                .is_some_and(|id| *id != file.id && id.counter >= file.id.counter);
            if file.key.is_some() && (is_replaced || !name.ends_with(SPARE)) {
                tags.delivered.insert(key_tag(file.id));
            }
            if !is_replaced {
                tags.current.insert(key_tag(file.id), (file.space, file.id));
            }
        }
        tags
    }
}

/// Whether the machine's entry has given one of its accounts the key of this space. A front end
/// that is shut out keeps the keys that it had.
pub fn may_have_key(machine: &Machine, space: &str) -> bool {
    let names = |spaces: &[String]| spaces.iter().any(|name| name == space);
    (machine.user && machine.spaces.as_deref().is_none_or(names))
        || (machine.front_end.is_some() && names(&machine.front_end_spaces))
}

/// Whether the machine needs a new key of this space.
fn uses_key(machine: &Machine, space: &str) -> bool {
    let front_end = machine.front_end.filter(|state| *state != FrontEnd::Excluded);
    may_have_key(&Machine { front_end, ..machine.clone() }, space)
}

/// What a folder's bundles have at one time.
pub struct Delivery {
    list_version: u32,
    space_keys: BTreeSet<u64>,
    /// Whether the operator has confirmed a restore, which may bring an older client list.
    pub confirms_restore: bool,
    /// Whether the front end is admitted and started too.
    pub starts_front_end: bool,
    /// Whether the bundles have space keys, which they lack if the rights are unknown (F13).
    pub has_space_keys: bool,
}

impl Delivery {
    pub fn read(paths: &Paths) -> Delivery {
        Delivery {
            list_version: directory::load(paths).unwrap_or_default().version,
            space_keys: Tags::read(paths).delivered,
            confirms_restore: false,
            starts_front_end: false,
            has_space_keys: true,
        }
    }

    /// Whether the item is done once its client's machine has accepted this delivery.
    pub fn closes(&self, item: Item) -> bool {
        if item.is(Kind::ClientKey) || item.is(Kind::ClientList) {
            self.confirms_restore || item.subject() <= u64::from(self.list_version)
        } else if item.is(Kind::SpaceKey) {
            self.has_space_keys && self.space_keys.contains(&item.subject())
        } else if item.is(Kind::Files) {
            self.has_space_keys
        } else if item.is(Kind::FrontEnd) {
            self.starts_front_end
        } else {
            Kind::OF_MACHINES.into_iter().any(|kind| item.is(kind))
        }
    }
}

impl LockedFolder {
    /// A mistake in `machines.toml` must not hold up a revocation, so the catalog's list stands in.
    fn listed_machines(&self) -> Vec<Machine> {
        match Machines::load_with_lost(&self.paths) {
            Ok(machines) => machines.active().cloned().collect(),
            Err(_) => Seen::load(&self.paths).inventory.unwrap_or_default().machines,
        }
    }

    /// The hosts get these items too, so that colleagues need no saved keys to see them.
    pub fn expose(&self, items: Vec<Item>) -> Result<()> {
        let news = super::exposed::news(&super::exposed::load(&self.paths), items);
        // The note comes last, because the run after a crash skips what is noted.
        self.open_items(news.clone())?;
        self.note_exposed(news)
    }

    /// Notes what follows from the changes that lead from `old` to `new`.
    pub(crate) fn note_changed_clients(&self, old: &ClientList, new: &ClientList) -> Result<()> {
        let (machines, tags) = (self.listed_machines(), Tags::read(&self.paths));
        let (known, version) = (old.roster.clients(self.cluster.clients), new.roster.version);
        let changed = |id: &u32| old.roster.members.get(id) != new.roster.members.get(id);
        let withdrawn = new.roster.members.keys().copied().filter(|id| *id < known && changed(id));
        let (revoked, rotated): (BTreeSet<u32>, BTreeSet<u32>) =
            withdrawn.partition(|id| new.roster.is_revoked(*id));

        let (holders, mut exposures) = (Holders::load(&self.paths), Vec::new());
        for (kind, clients) in [(Kind::KeyOfRevoked, &revoked), (Kind::KeyOfRotated, &rotated)] {
            for (tag, (space, key)) in &tags.current {
                // The command adds the keys that follow from the rights, once it can ask (F15).
                let had_key = |id: &&u32| {
                    let machine = machines.iter().find(|machine| machine.client == **id);
                    let is_allowed = machine.is_none_or(|machine| may_have_key(machine, space));
                    **id == 0
                        || holders.was_given(**id, space, *key)
                        || (is_allowed && !holders.knows_all_holders(space, *key))
                };
                exposures.extend(clients.iter().find(had_key).map(|id| Item::new(kind, *id, *tag)));
            }
        }
        self.expose(exposures)?;

        // `replace-keys` rotates one client after the other, and visits all machines at its end.
        let others_need_list = !replacing_path(&self.paths).exists();
        self.change_open_items(|items| {
            items.close(|item| revoked.contains(&item.client()) && !item.is_exposure());
            items.close(|item| rotated.contains(&item.client()) && item.is(Kind::UndoneRotation));
            for &Machine { client, .. } in &machines {
                let kind = if rotated.contains(&client) {
                    Kind::ClientKey
                } else if others_need_list && !new.roster.is_revoked(client) {
                    Kind::ClientList
                } else {
                    continue;
                };
                // The new list has all that the earlier ones had. So one item is enough, however
                // many rotations a dead machine misses.
                items.close(|earlier| earlier.is(kind) && earlier.client() == client);
                items.open(Item::new(kind, client, version.into()));
            }
        })
    }

    /// Notes the keys that work again, because the list `theirs` replaces the folder's `own` (F1).
    pub(crate) fn note_undone(
        &self,
        undone: &Undone,
        own: &ClientList,
        theirs: &ClientList,
    ) -> Result<()> {
        let Undone { added, rotated, revoked } = undone;
        // The other folder may have withdrawn the same key.
        let keeps_old_key = |id: &&u32| {
            !theirs.roster.is_revoked(**id)
                && own.sealing_keys(**id).starts_with(theirs.sealing_keys(**id))
        };
        let version = theirs.roster.version.into();
        self.change_open_items(|items| {
            let has_lost_key = |id: u32| added.contains(&id) || rotated.contains(&id);
            // The hosts' items may be about the clients of the list that has won.
            items.unshared.retain(|item| item.is_exposure() || !has_lost_key(item.client()));
            // No machine needs the list that has lost. The winner has noted who lacks its own.
            items.unshared.retain(|item| !item.is(Kind::ClientList));
            for id in revoked {
                items.open(Item::new(Kind::UndoneRevocation, *id, 0));
            }
            for id in rotated.difference(revoked).filter(keeps_old_key) {
                items.open(Item::new(Kind::UndoneRotation, *id, version));
            }
        })
    }

    /// Notes that the machines of a space need this key, which the space is about to get.
    pub fn note_new_space_key(&self, file: &KeyFile) -> Result<()> {
        self.note_made_key(&file.space, file.id)?;
        let machines = self.listed_machines();
        let users = machines.iter().filter(|machine| uses_key(machine, &file.space));
        let tag = key_tag(file.id);
        // A machine that lacks a replaced key also has an item for the key that has replaced it.
        let Tags { current, delivered } = Tags::read(&self.paths);
        let is_replaced = |tag: u64| delivered.contains(&tag) && !current.contains_key(&tag);
        self.change_open_items(|items| {
            items.close(|item| item.is(Kind::SpaceKey) && is_replaced(item.subject()));
            users.for_each(|machine| items.open(Item::new(Kind::SpaceKey, machine.client, tag)));
        })
    }

    /// Notes what a machine gains and loses if its entry changes from `old` to `new`.
    pub fn note_changed_machine(&self, old: Option<&Machine>, new: &Machine) -> Result<()> {
        let tags = Tags::read(&self.paths);
        let had_key = |space: &str| old.is_some_and(|old| may_have_key(old, space));
        let holders = Holders::load(&self.paths);
        let lost = tags.current.iter().filter(|(_, (space, key))| {
            had_key(space) && !holders.was_never_sent(new.client, space, *key)
        });
        let lost = lost.filter(|(_, (space, _))| !may_have_key(new, space));
        self.expose(
            lost.map(|(tag, _)| Item::new(Kind::KeyOfNarrowed, new.client, *tag)).collect(),
        )?;

        let gains_key =
            tags.current.values().any(|(space, _)| uses_key(new, space) && !had_key(space));
        let gains_account = old.is_none_or(|old| old.name != new.name || (new.user && !old.user));
        let gains_front_end = new.front_end == Some(FrontEnd::Serving)
            && old.is_none_or(|old| old.front_end.is_none());
        if gains_front_end {
            self.open_items([Item::new(Kind::FrontEnd, new.client, 0)])
        } else if gains_key || gains_account {
            self.open_items([Item::new(Kind::Files, new.client, 0)])
        } else {
            Ok(())
        }
    }

    /// Notes what the machines and the hosts need once the folder has moved to this plan.
    pub(crate) fn note_generation(&self, file: &PlanFile) -> Result<()> {
        if self.cluster.id() == file.new.id() {
            return Ok(());
        }
        let addresses = |cluster: &Cluster| -> BTreeSet<_> {
            cluster.payload_addresses().into_iter().collect()
        };
        let kind = match file.plan().origin {
            Origin::Backup(_) => Some(Kind::Restore),
            _ => (addresses(&self.cluster) != addresses(&file.new)).then_some(Kind::Addresses),
        };
        let machines = self.listed_machines();
        self.change_open_items(|items| {
            // New hosts have no items.
            items.unshared.extend(&items.on_hosts);
            for machine in &machines {
                kind.into_iter().for_each(|kind| items.open(Item::new(kind, machine.client, 0)));
            }
        })
    }
}
