//! The listed machines that lack something. No server knows what a machine has, so this relies on
//! the open items. A command may have ended between a visit and its note, hence "may lack".

use std::collections::{BTreeMap, BTreeSet};

use cluster_folder::machines::FrontEnd;
use cluster_folder::open_items::{Item, Kind, key_tag, may_have_key};
use cluster_folder::shell::quote;

use super::View;
use crate::health::warnings::Warning;
use crate::remote::machines::RESTORE_CONDITIONS;

/// One warning for each thing that machines lack.
pub(super) fn warnings(view: &View) -> Vec<Warning> {
    let mut all = Vec::new();
    for kind in Kind::OF_MACHINES {
        let mut lacking = BTreeMap::<String, BTreeSet<u32>>::new();
        for item in view.items(kind).filter(|item| is_listed(view, item.client())) {
            if let Some(thing) = lacking_thing(view, kind, item) {
                lacking.entry(thing).or_default().insert(item.client());
            }
        }
        for (thing, clients) in lacking {
            match kind {
                Kind::FrontEnd => all.extend(clients.iter().filter_map(|id| set_up(view, *id))),
                _ => all.push(update(view, kind, &thing, &clients)),
            }
        }
    }
    all
}

/// A folder that is behind may not know the machine yet.
fn is_listed(view: &View, client: u32) -> bool {
    let is_behind = view.reported.list_version > Some(view.list.roster.version.into());
    match view.machines.of_client(client) {
        Some(machine) => view.machines.is_active(machine),
        None => is_behind && !view.list.roster.is_revoked(client),
    }
}

/// `None` while the machine needs nothing, because the servers do not use the new key.
fn lacking_thing(view: &View, kind: Kind, item: Item) -> Option<String> {
    let is_in_force = view.reported.list_version >= Some(item.subject());
    let thing = match kind {
        Kind::ClientKey => is_in_force.then_some("the new client key")?,
        Kind::ClientList => is_in_force.then_some("the new list of clients")?,
        Kind::SpaceKey => {
            let mut keys = view.reported.space_keys.iter();
            let (space, _) = keys.find(|(_, id)| key_tag(**id) == item.subject())?;
            let machine = view.machines.of_client(item.client());
            let is_needed = machine.is_none_or(|machine| may_have_key(machine, space));
            return is_needed.then(|| format!("the new key of the space {space:?}"));
        }
        Kind::Addresses => "the servers' new addresses",
        Kind::Restore => "the files of the restored cluster",
        _ => "the keys that machines.toml names",
    };
    Some(thing.to_owned())
}

fn update(view: &View, kind: Kind, thing: &str, clients: &BTreeSet<u32>) -> Warning {
    let name = |id: &u32| view.machines.of_client(*id).map(|machine| machine.name.as_str());
    let describe = |id: &u32| match name(id) {
        Some(name) => format!("{name} (client {id})"),
        None => format!("the machine of client {id}"),
    };
    let machines: Vec<String> = clients.iter().map(describe).collect();
    // Without names, the command updates all machines.
    let names: Option<String> =
        clients.iter().map(|id| Some(format!(" {}", quote(name(id)?)))).collect();
    let command = format!("difato client update --dir {}{}", view.dir, names.unwrap_or_default());
    // A machine that has not followed a restore refuses every other update too.
    let awaits_restore = view.items(Kind::Restore).any(|item| clients.contains(&item.client()));
    let advice = if awaits_restore {
        format!("if {RESTORE_CONDITIONS}, run `{command} --confirm-restore`")
    } else if kind == Kind::ClientList {
        format!(
            "until then, its secrets miss new clients, or are open to replaced keys; run \
             `{command}`"
        )
    } else {
        format!("run `{command}`")
    };
    Warning { what: format!("{} may lack {thing}", machines.join(", ")), advice }
}

/// Only `client setup` gives a front end its rights, and enables its unit.
fn set_up(view: &View, client: u32) -> Option<Warning> {
    let machine = view.machines.of_client(client)?;
    let (name, dir) = (&machine.name, &view.dir);
    (machine.front_end == Some(FrontEnd::Serving)).then(|| Warning {
        what: format!("the set-up of the front end on {name} is unfinished"),
        advice: format!("run `difato client setup --dir {dir} {} --etcd`", quote(name)),
    })
}
