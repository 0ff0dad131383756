//! `machines.toml`: the client machines that the operator's commands keep up to date.
//!
//! The machine of a revoked client stays in the file, so that its id keeps a name. It is not
//! *active*, and gets no ssh, because it may be stolen. Neither is an entry active whose client
//! does not exist.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::Result;
use client::directory;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Cluster, Paths, decode};
use shared_registers::limits::MAX_CLIENTS;

use crate::catalog::inventory::with_lost_lines;
use crate::catalog::seen::Seen;
use crate::error::bad_input;
use crate::files::read_current;
use crate::{LockedFolder, folder};

pub(crate) const FILE: &str = "machines.toml";
/// More than a user's name and a name in the DNS have together.
const MAX_NAME_BYTES: usize = 512;

/// One client machine.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Machine {
    /// What ssh gets.
    pub name: String,
    pub client: u32,
    /// Whether the user who logs in there gets the keys.
    #[serde(default)]
    pub user: bool,
    /// The only spaces whose keys that user may get. `None` sets no limit. Each key also needs a
    /// right in its space (F13).
    pub spaces: Option<Vec<String>>,
    pub front_end: Option<FrontEnd>,
    /// The same for the front end. It was set up for the first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub front_end_spaces: Vec<String>,
}

/// What the unit `difato-etcd` of a machine is meant to do.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FrontEnd {
    /// It has its keys, but etcd has its place. No command starts it.
    Held,
    Serving,
    /// A take-over or the way back has taken its rights. It gets no files, no restart and no
    /// rights, until the operator sets it up again.
    Excluded,
}

/// The list, in the order in which commands reach the machines.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Machines {
    #[serde(default, rename = "machine")]
    all: Vec<Machine>,
    #[serde(skip)]
    revoked: BTreeSet<u32>,
    /// The number of client ids, if the list is that of a cluster's folder.
    #[serde(skip)]
    clients: Option<u32>,
}

/// Checks the name of one machine, and takes off the spaces around it.
pub fn parse_name(text: &str) -> Result<String, String> {
    let name = text.trim();
    let is_allowed = |c: char| c.is_alphanumeric() || "-_.@:%+/[]\\".contains(c);
    let fits = (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.starts_with('-');
    if !fits || !name.chars().all(is_allowed) {
        return Err("expected one machine, such as app or user@10.0.0.4".to_owned());
    }
    Ok(name.to_owned())
}

fn path(paths: &Paths) -> PathBuf {
    paths.dir().join(FILE)
}

/// The number of client ids that the folder knows. `None` if its files cannot tell.
pub(crate) fn client_count(paths: &Paths) -> Option<u32> {
    directory::check_present(paths).ok()?;
    Some(Cluster::load(paths).ok()?.clients.max(directory::load(paths).ok()?.clients))
}

impl Machines {
    /// A folder without the file has no machines.
    pub fn load(paths: &Paths) -> Result<Machines> {
        let path = path(paths);
        if !path.exists() {
            return Ok(Machines::default());
        }
        let machines = Machines::parse(&read_current(paths, &path)?).map_err(|why| {
            bad_input(format!(
                "{} has a mistake: {why}; correct it, or remove it and give the saved keys to \
                 `difato cluster restore-keys`",
                path.display()
            ))
        })?;
        directory::check_present(paths)?;
        let revoked = directory::load(paths)?.revoked;
        Ok(Machines { revoked, clients: client_count(paths), ..machines })
    }

    /// The list with the entries and lines that the file has lost, which the next comparison brings
    /// back (F6). It is for commands that may run without a comparison.
    pub fn load_with_lost(paths: &Paths) -> Result<Machines> {
        let (own, seen) = (Machines::load(paths)?, Seen::load(paths));
        let has_catalog = seen.is_confirmed && seen.catalog.id() != 0;
        let Some(base) = seen.inventory.filter(|_| has_catalog) else { return Ok(own) };
        let clients = client_count(paths);
        let in_base = |id| base.machines.iter().find(|it| it.client == id);
        let kept = own.all.iter().map(|it| with_lost_lines(it, in_base(it.client)));
        // An entry with an unknown id does not come back.
        let is_lost = |id| own.of_client(id).is_none() && Some(id) < clients;
        let lost = base.machines.iter().filter(|it| is_lost(it.client)).cloned();
        let revoked = directory::load(paths)?.revoked;
        Ok(Machines { all: kept.chain(lost).collect(), revoked, clients })
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Machines, String> {
        let text = decode(bytes)?;
        let mut machines = toml::from_str::<Machines>(&text).map_err(|why| {
            let before = why.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let line = before.matches('\n').count() + 1;
            format!("{}, in line {line}", why.message().trim().replace('\n', ", "))
        })?;
        let mut ids = BTreeSet::new();
        for Machine { name, client, .. } in &mut machines.all {
            *name = parse_name(name).map_err(|why| format!("{why}, and not {name:?}"))?;
            if !(1..MAX_CLIENTS as u32).contains(client) || !ids.insert(*client) {
                return Err(format!("{name} needs a client id of its own, and not {client}"));
            }
        }
        Ok(machines)
    }

    /// The machines whose clients exist, and are not revoked.
    pub fn active(&self) -> impl Iterator<Item = &Machine> {
        self.all.iter().filter(|it| self.is_active(it))
    }

    pub fn is_active(&self, machine: &Machine) -> bool {
        !self.revoked.contains(&machine.client) && !self.is_unknown(machine)
    }

    /// The revoked client whose entry has the same name as this active one.
    pub(crate) fn revoked_namesake(&self, machine: &Machine) -> Option<u32> {
        let revoked = self.all.iter().filter(|other| self.revoked.contains(&other.client));
        let mut namesakes = revoked.filter(|other| other.name.eq_ignore_ascii_case(&machine.name));
        namesakes.next().filter(|_| self.is_active(machine)).map(|other| other.client)
    }

    /// The entries with an id that no client has. Only an edit by hand makes one.
    pub fn unknown(&self) -> impl Iterator<Item = &Machine> {
        self.all.iter().filter(|machine| self.is_unknown(machine))
    }

    pub(crate) fn is_unknown(&self, machine: &Machine) -> bool {
        self.clients.is_some_and(|clients| machine.client >= clients)
    }

    /// Also those whose clients are revoked.
    pub fn all(&self) -> &[Machine] {
        &self.all
    }

    /// Whether no machine is active.
    pub fn is_empty(&self) -> bool {
        self.active().next().is_none()
    }

    /// The active machine with this name.
    pub fn find(&self, name: &str) -> Option<&Machine> {
        self.active().find(|it| it.name.eq_ignore_ascii_case(name))
    }

    /// The machine of this client, even if that is revoked.
    pub fn of_client(&self, id: u32) -> Option<&Machine> {
        self.all.iter().find(|it| it.client == id)
    }

    /// Tells two lists apart. An empty list has none.
    pub(crate) fn digest(&self) -> Option<String> {
        let text = toml::to_string(self).ok().filter(|_| !self.all.is_empty())?;
        Some(blake3::hash(text.as_bytes()).to_string())
    }
}

impl LockedFolder {
    /// Adds a machine, or replaces the one with its client id.
    pub fn list_machine(&self, machine: &Machine) -> Result<()> {
        let mut machines = Machines::load(&self.paths)?;
        self.note_changed_machine(machines.of_client(machine.client), machine)?;
        match machines.all.iter_mut().find(|it| it.client == machine.client) {
            Some(listed) => *listed = machine.clone(),
            None => machines.all.push(machine.clone()),
        }
        folder::write_toml(&self.paths, &path(&self.paths), &machines)
    }

    pub(crate) fn set_machines(&self, all: Vec<Machine>) -> Result<()> {
        let machines = Machines { all, ..Machines::default() };
        folder::write_toml(&self.paths, &path(&self.paths), &machines)
    }

    /// Adds the machines of the saved keys that this folder does not know.
    pub(crate) fn merge_machines(&self, saved: Machines) -> Result<()> {
        let mut own = Machines::load(&self.paths)?;
        // An older entry of the saved keys would pass for an edit.
        let seen = Seen::load(&self.paths).inventory.unwrap_or_default().machines;
        let newest = |saved: Machine| {
            seen.iter().find(|it| it.client == saved.client).cloned().unwrap_or(saved)
        };
        let mut new = Vec::from_iter(saved.all.into_iter().map(newest));
        new.retain(|it| own.of_client(it.client).is_none() && own.find(&it.name).is_none());
        // Keys that an earlier release has saved may have an entry that was removed as bad.
        let clients = client_count(&self.paths).unwrap_or(u32::MAX);
        new.retain(|machine| machine.client < clients);
        if new.is_empty() {
            return Ok(());
        }
        own.all.extend(new);
        folder::write_toml(&self.paths, &path(&self.paths), &own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const APP: &str = "[[machine]]\nname = \"app\"\nclient = 32\n";

    #[test]
    fn an_editors_habits_do_not_change_the_list() {
        let digest = |text: &str| Machines::parse(text.as_bytes()).unwrap().digest();
        assert_eq!(digest(&format!("\u{feff}# mine\n{APP}").replace('\n', "\r\n")), digest(APP));
        assert_ne!(digest(&APP.replace("app", "db")), digest(APP));
        assert_eq!(digest(""), None);
    }

    #[test]
    fn no_machine_gets_client_0_or_the_id_of_another_or_a_flag_as_its_name() {
        for text in [APP.replace("32", "0"), APP.repeat(2), APP.replace("app", "-v")] {
            assert!(Machines::parse(text.as_bytes()).is_err(), "{text}");
        }
    }
}
