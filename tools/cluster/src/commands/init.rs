//! `difato cluster init`: creates the folder of a new cluster, and says how to start it.

pub mod args;
mod machines;
mod retention;

use std::path::Path;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::cluster_text::ClusterText;
use cluster_folder::programs::Program;
use cluster_folder::shell::quote_path;
use coordination::first_settings::FirstSettings;
use coordination::limits::DEFAULT_CAPACITY;
use guest_replica::named::trial::Trial;
use guest_replica::sizing::Retention;
use serde_json::{Value, json};
use shared_registers::cluster::{Cluster, Paths, Wall, names};

use crate::commands::init::args::{ApplicationName, InitArgs};
use crate::error::bad_input;
use crate::health::warnings;
use crate::local::first_commands::first_commands;
use crate::local::new_cluster::{Capacity, ClusterSettings, DEFAULT_CLIENTS};
use crate::local::room::Room;
use crate::local::settings_wish::NO_RETENTION;
use crate::local::{guest, new_cluster};
use crate::remote::next_steps;
use crate::units::mebibytes;
use crate::{addresses, output};

/// Runs `difato cluster init`.
pub fn run(mut args: InitArgs) -> Result<()> {
    let dir = match args.dir {
        Some(dir) => dir,
        None => machines::take_folder(args.machines.get_or_insert_default())?,
    };
    let program = args.guest.as_deref().map(Program::read).transpose()?;
    let mut f = usize::from(args.f.unwrap_or(1));
    if let Some(words) = &args.machines {
        let machines = machines::parse(words, args.f)?;
        f = machines.f;
        (args.trusted, args.payload) = (Some(machines.trusted), Some(machines.payload));
    }
    let application = match &program {
        Some(program) => program.digest.to_application(),
        None => args.application.unwrap_or(ApplicationName::Coordination).name().to_owned(),
    };
    let is_service = application == coordination::NAME;
    if args.encrypted && !is_service {
        return Err(bad_input("--encrypted needs --application coordination"));
    }
    // Each machine or person needs a client id.
    let clients = if is_service { 32 } else { DEFAULT_CLIENTS };
    let chooses_retention = args.retain_messages.is_some() || args.retain_bytes.is_some();
    if chooses_retention && is_service {
        return Err(bad_input(format!(
            "{NO_RETENTION}; for a log of messages, add --application log"
        )));
    }
    let capacity = match args.capacity {
        Some(_) if !is_service => {
            return Err(bad_input("--capacity needs --application coordination"));
        }
        Some(bytes) => Capacity::Bytes(bytes),
        None => Capacity::Automatic,
    };
    let wanted = ClusterSettings {
        f,
        clients: args.clients.unwrap_or(clients),
        application,
        trusted: args.trusted,
        payload: args.payload,
        durability: args.durability.into(),
        client_auth: args.client_auth.into(),
        spin_us: args.spin_us,
        wall: args.wall.into(),
        capacity,
        retain_messages: args.retain_messages,
        retain_bytes: args.retain_bytes,
        encrypted: is_service && !args.plain,
    };
    // Other machines try the program at the set-up. This one may be unable to run it.
    if wanted.trusted.iter().flatten().all(addresses::is_local) {
        program.iter().try_for_each(|program| guest::try_here(program, Trial::default()))?;
    }
    let cluster = new_cluster::create(&dir, &wanted)?;
    program.iter().try_for_each(|program| Folder::lock_host(&dir)?.store_program(program))?;
    let has_machines = args.machines.is_some() || addresses::span_machines(&cluster.servers);
    if has_machines {
        Folder::lock(&dir)?.begin_backups()?;
    }
    addresses::warnings(&cluster.servers).iter().for_each(|warning| output::eprint(warning));
    if cluster.f == 0 {
        output::eprint(&warnings::alone().to_string());
    }
    let first = ClusterText::load(&Paths::new(&dir))?.first_settings()?;
    let (trial, is_vm) = (new_cluster::trial_room(&dir, &cluster), wanted.wall == Wall::Vm);
    if let Some((first, room)) = first.as_ref().zip(trial) {
        capacity_warning(first, room, (&cluster, is_vm)).inspect(|it| output::eprint(it));
    }
    retention::warn(&cluster, trial, is_vm);
    if args.json {
        return output::print(&output::json_line(&to_json(&dir, &cluster, first.as_ref())));
    }
    let next = if has_machines {
        format!("\n{}", next_steps::set_up(&dir, &Folder::open(&dir)?.cluster))
    } else {
        format!(
            "Next:\n  difato cluster up {}{}\nand, in other terminals,\n{}",
            quote_path(&dir),
            // With this flag, the same command notices a rebuilt program.
            program.map(|it| format!(" --guest {}", quote_path(&it.path))).unwrap_or_default(),
            first_commands(&dir, &cluster)
        )
    };
    let sizes = first.map_or_else(|| retention::describe(&cluster), describe);
    output::print(&(summary(&dir, &cluster) + &sizes + &next))
}

/// The warning if a trial is too small for its first capacity.
fn capacity_warning(first: &FirstSettings, room: Room, of: (&Cluster, bool)) -> Option<String> {
    // Free space may have shrunk since the choice, but `cluster up` adjusts an automatic capacity.
    if first.automatic && room.lower(first.capacity, of).is_some() {
        return None;
    }
    room.warning("each server here", first.capacity, of)
}

fn describe(first: FirstSettings) -> String {
    let why = match first.automatic {
        true if first.capacity < DEFAULT_CAPACITY => ", chosen for this machine",
        true => ", unless the set-up finds smaller machines",
        false => "",
    };
    let keys = first.keys.map_or("", |_| {
        "The spaces default and etcd are encrypted. No backup has their keys, which are in \
         keys/spaces.\nA lost key loses the values, so keep a copy elsewhere.\n"
    });
    format!("Its capacity is {}{why}.\n{keys}", mebibytes(first.capacity))
}

fn to_json(dir: &Path, cluster: &Cluster, first: Option<&FirstSettings>) -> Value {
    json!({
        "dir": dir.to_string_lossy(), "cluster_id": hex::encode(cluster.id().0), "f": cluster.f,
        "clients": cluster.clients, "application": cluster.application, "servers": cluster.servers,
        "capacity_bytes": first.map(|first| first.capacity),
        "retain_messages": cluster.limits.retain_messages,
        "retain_bytes": cluster.limits.retain_bytes,
        "retention_memory_bytes": Retention::of(&cluster.limits).guest_memory(),
        "encrypted": first.is_some_and(|first| first.keys.is_some()),
    })
}

fn summary(dir: &Path, cluster: &Cluster) -> String {
    let (at, n, clients) = (dir.display(), cluster.n(), cluster.clients);
    let s = if n == 1 { "" } else { "s" };
    let application = match cluster.program() {
        Some(program) => format!(" for the program {}", program.short()),
        None if cluster.application == coordination::NAME => String::new(),
        None => format!(" for the application {}", cluster.application),
    };
    let mut text = format!(
        "Made a cluster{application} with {n} server{s}, of which {} may fail:\n\
         \x20 {at}/cluster.toml  addresses, time-outs and limits, explained there\n\
         \x20 {at}/server.toml   what each server may set for itself\n\
         \x20 {at}/keys/         the keys, with those of {clients} clients; you can add more\n\
         \x20 {at}/keys/admin.key  signs each change of servers; unless this is a trial, keep it \
         offline\n",
        cluster.f
    );
    if cluster.program().is_some() {
        text +=
            &format!("  {at}/programs/     your program; keep a copy, because no backup has it\n");
    }
    for server in &cluster.servers {
        text += &format!(
            "  server {}: host on {}, guest on {}\n",
            server.id,
            names::to_text(&server.trusted),
            names::to_text(&server.payload)
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use coordination::limits::MIN_CAPACITY;
    use shared_registers::crypto::ClusterId;

    use super::*;

    #[test]
    fn an_automatic_capacity_gets_a_warning_only_if_none_fits() {
        let cluster = Cluster::new(ClusterId([1; 32]), 1, 32, coordination::NAME, Vec::new());
        let warns = |capacity, automatic, room_for| {
            let room = Room::needed_for(room_for, &cluster, false);
            let first = FirstSettings::new(capacity, automatic);
            capacity_warning(&first, room, (&cluster, false)).is_some()
        };
        assert!(!warns(512 << 20, true, 511 << 20));
        assert!(warns(512 << 20, false, 511 << 20));
        assert!(warns(MIN_CAPACITY, true, 0));
    }
}
