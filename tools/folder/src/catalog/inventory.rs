//! The client machines and the settings of the backups.
//!
//! A folder has them in `machines.toml` and `backups.toml`, which people edit. A three-way merge
//! tells such an edit from a change that the folder has missed (F6). What a file lacks is never an
//! edit.

use anyhow::Result;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::Paths;

use crate::LockedFolder;
use crate::daily::settings::{BackupPolicy, NamedSettings};
use crate::machines::{Machine, Machines};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inventory {
    pub machines: Vec<Machine>,
    pub backups: Option<BackupPolicy>,
}

/// The result of a merge.
pub struct Merged {
    pub inventory: Inventory,
    /// Names what this folder had set, and has lost to the cluster.
    pub overruled: Vec<String>,
}

/// What the two files of a folder say.
pub struct OwnFiles {
    pub(super) machines: Machines,
    pub(super) backups: NamedSettings,
}

/// The value that counts, and whether an edit of this folder may have lost.
fn choose<T: PartialEq + Clone>(base: Option<&T>, own: &T, theirs: &T) -> (T, bool) {
    match base {
        Some(base) if base == theirs => (own.clone(), false),
        _ => (theirs.clone(), own != theirs && base != Some(own)),
    }
}

/// Without its line `spaces`, a machine would get the keys of all spaces.
pub(crate) fn with_lost_lines(own: &Machine, base: Option<&Machine>) -> Machine {
    let mut whole = own.clone();
    let Some(base) = base else { return whole };
    whole.spaces = whole.spaces.or_else(|| base.spaces.clone());
    whole.front_end = whole.front_end.or(base.front_end);
    if whole.front_end_spaces.is_empty() {
        whole.front_end_spaces.clone_from(&base.front_end_spaces);
    }
    whole
}

impl OwnFiles {
    pub fn read(paths: &Paths) -> Result<OwnFiles> {
        Ok(OwnFiles { machines: Machines::load(paths)?, backups: NamedSettings::load(paths)? })
    }

    /// Joins the edits since `base` with the cluster's inventory. Without a base, the cluster wins.
    pub fn merge(&self, base: Option<&Inventory>, theirs: &Inventory) -> Merged {
        let mut overruled = Vec::new();
        let base_machines = base.map_or(&[][..], |it| &it.machines);
        let machines = self.merge_machines(base_machines, &theirs.machines, &mut overruled);
        let base_backups = base.and_then(|it| it.backups.as_ref());
        let backups = self.merge_backups(base_backups, theirs.backups.as_ref(), &mut overruled);
        Merged { inventory: Inventory { machines, backups }, overruled }
    }

    fn merge_machines(
        &self,
        base: &[Machine],
        theirs: &[Machine],
        overruled: &mut Vec<String>,
    ) -> Vec<Machine> {
        let mut all = theirs.to_vec();
        for own in self.machines.all() {
            let index = all.iter().position(|it| it.client == own.client);
            let base = base.iter().find(|it| it.client == own.client);
            let own = &with_lost_lines(own, base);
            let (chosen, has_lost) = match index {
                Some(index) => choose(base, own, &all[index]),
                None => (own.clone(), false),
            };
            let is_rival = |other: &Machine| {
                other.client != own.client
                    && other.name.eq_ignore_ascii_case(&chosen.name)
                    && self.machines.is_active(other)
                    && self.machines.is_active(own)
            };
            let is_taken = all.iter().any(is_rival);
            if has_lost || is_taken {
                overruled.push(format!("the entry of {} in machines.toml", own.name));
            }
            match index {
                _ if is_taken => {}
                Some(index) => all[index] = chosen,
                None => all.push(chosen),
            }
        }
        all
    }

    fn merge_backups(
        &self,
        base: Option<&BackupPolicy>,
        theirs: Option<&BackupPolicy>,
        overruled: &mut Vec<String>,
    ) -> Option<BackupPolicy> {
        let Some(theirs) = theirs else { return self.backups.over(base) };
        let mut merged = theirs.clone();
        if let Some(daily) = &self.backups.daily {
            let has_lost;
            (merged.daily, has_lost) = choose(base.map(|it| &it.daily), daily, &theirs.daily);
            overruled.extend(has_lost.then(|| format!("`daily = {daily}` in backups.toml")));
        }
        if let Some(ship) = &self.backups.ship {
            let has_lost;
            (merged.ship, has_lost) = choose(base.map(|it| &it.ship), ship, &theirs.ship);
            overruled.extend(has_lost.then(|| format!("`ship = {ship:?}` in backups.toml")));
        }
        if let Some(every) = self.backups.every {
            let has_lost;
            (merged.every, has_lost) =
                choose(base.map(|it| &it.every), &Some(every), &theirs.every);
            overruled.extend(has_lost.then(|| format!("`every = \"{every}\"` in backups.toml")));
        }
        Some(merged)
    }

    /// Whether the files say all of this, and nothing else.
    pub fn have(&self, inventory: &Inventory) -> bool {
        self.has_machines(inventory) && self.has_backups(inventory)
    }

    fn has_machines(&self, inventory: &Inventory) -> bool {
        self.machines.all() == inventory.machines
    }

    fn has_backups(&self, inventory: &Inventory) -> bool {
        let Some(settings) = &inventory.backups else { return true };
        let default = BackupPolicy::default();
        !self.backups.is_empty() && self.backups.over(Some(&default)).as_ref() == Some(settings)
    }
}

impl LockedFolder {
    /// Writes the files that differ, so the others keep their comments.
    pub fn set_inventory(&self, inventory: &Inventory) -> Result<()> {
        let own = OwnFiles::read(&self.paths)?;
        if !own.has_machines(inventory) {
            self.set_machines(inventory.machines.clone())?;
        }
        match inventory.backups.as_ref().filter(|_| !own.has_backups(inventory)) {
            Some(settings) => self.set_backup_settings(&settings.to_text()?),
            None => Ok(()),
        }
    }
}
