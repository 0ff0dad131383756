//! `difato retire`: marks a server as permanently gone.
//!
//! A server id goes in, and an entry in `retired.toml` comes out. The host agents that use this
//! folder read the entry within seconds, and pass it to the other hosts (R6).

pub mod args;

use anyhow::Result;
use cluster_folder::{Folder, retired};
use serde_json::json;
use shared_registers::cluster::{Retired, RetiredServer};
use shared_registers::ids::ServerId;
use shared_registers::layout;

use crate::commands::retire::args::RetireArgs;
use crate::error::bad_input;
use crate::{output, question};

/// Runs `difato retire`.
pub fn run(args: &RetireArgs) -> Result<()> {
    let folder = Folder::lock(&args.dir)?;
    let Folder { paths, cluster } = &*folder;
    let (id, _) = cluster.server(args.id)?;
    if cluster.f == 0 {
        return Err(bad_input("this is the only server; if its disk is lost, restore a backup"));
    }
    let mut list = Retired::load(paths)?;
    let floors = retired::floors(paths, cluster, &list);
    let retired = |id: ServerId| layout::is_retired(floors[id.index()]);
    let registers = paths.registers(id);
    if retired(id) {
        return Err(bad_input(format!(
            "server {id} is retired already; to bring it back, remove {} on its machine and start \
             it while all other servers are running",
            registers.display()
        )));
    }
    let others = ServerId::all(cluster.n()).filter(|id| retired(*id)).count();
    if others >= cluster.f {
        let s = if others == 1 { " is" } else { "s are" };
        return Err(bad_input(format!(
            "{others} server{s} retired already, and f = {}: retiring another could lose ordered \
             requests. If the disk of server {id} is lost, start it with an empty {}: it gets its \
             records from the others",
            cluster.f,
            registers.display()
        )));
    }
    let waiting = retired::waiting_for(paths, cluster, id);
    let lost = waiting.count_ones() as usize;
    let warning = if lost > 0 && lost + others + 1 > cluster.f {
        Some(format!(
            "{} lost records, and server {id} may have the only copy: without it, messages that \
             were answered can be lost permanently. If its disk still exists, start it instead",
            layout::waits_in_words(waiting)
        ))
    } else if retired::is_running(paths, cluster, id) {
        Some(format!(
            "server {id} is still running. Retiring it stops it, and the cluster then \
             tolerates {} more failed server(s)",
            cluster.f - others - 1
        ))
    } else {
        None
    };
    warning.iter().for_each(|warning| output::eprint(warning));
    // The command asks even without a warning, because this machine does not know which hosts on
    // other machines have lost records.
    if !args.yes {
        question::ask_to(&format!("retire server {id}, and lose any write that only it has"))?;
    }
    list.retired.retain(|entry| entry.id != id.0);
    list.retired.push(RetiredServer { id: id.0, below: floors[id.index()] | 1 });
    folder.write_retired(&list)?;
    if args.json {
        return output::print(&json!({ "retired": id.0 }).to_string());
    }
    output::print(&format!(
        "Server {id} is retired: the host agents that use this folder now ignore it and no longer \
         wait for it.\nTo bring it back, remove {} on its machine and start it while all other \
         servers are running.",
        registers.display()
    ))
}
