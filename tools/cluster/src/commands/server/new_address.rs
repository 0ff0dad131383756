//! `difato server move`: a server's new addresses go in, and a changed `cluster.toml` comes out.
//!
//! Running host agents and guests reread the addresses of the other servers from that file. Only
//! the processes that move need a restart.

use std::net::SocketAddr;

use anyhow::Result;
use cluster_folder::Folder;
use serde_json::json;
use shared_registers::cluster::{ServerAddresses, names};

use crate::commands::server::args::MoveArgs;
use crate::remote::unit::UNIT;
use crate::{addresses, output};

pub(super) fn run(args: &MoveArgs) -> Result<()> {
    let (old, new) = set_addresses(args)?;
    for address in [args.trusted, args.payload].iter().flatten() {
        if names::find(address, 0).is_err() {
            output::eprint(&format!(
                "{} has no usable address on this machine; the server waits until it has one",
                names::to_text(address)
            ));
        }
    }
    let processes =
        [("host-agent", old.trusted, new.trusted), ("guest-replica", old.payload, new.payload)];
    let moved = Vec::from_iter(processes.into_iter().filter(|(_, old, new)| old != new));
    if !args.json {
        return output::print(&summary(args.id, &moved));
    }
    let [trusted, payload] = [&new.trusted, &new.payload].map(names::to_text);
    let restart = Vec::from_iter(moved.iter().map(|(process, ..)| process));
    let result = json!({"id": args.id, "trusted": trusted, "payload": payload, "restart": restart});
    output::print(&result.to_string())
}

/// Returns the server's old and new addresses.
fn set_addresses(args: &MoveArgs) -> Result<(ServerAddresses, ServerAddresses)> {
    let mut folder = Folder::lock(&args.dir)?;
    let mut cluster = folder.cluster.clone();
    let (id, old) = cluster.server(args.id)?;
    let trusted = args.trusted.unwrap_or(old.trusted);
    let new = ServerAddresses { trusted, payload: args.payload.unwrap_or(old.payload), ..old };
    cluster.servers[id.index()] = new;
    folder.edit(|text| text.set_addresses(&cluster.servers))?;
    addresses::warnings(&cluster.servers).iter().for_each(|warning| output::eprint(warning));
    Ok((old, new))
}

fn summary(id: u16, moved: &[(&str, SocketAddr, SocketAddr)]) -> String {
    if moved.is_empty() {
        return format!("Server {id} has this address already.");
    }
    let mut text = String::new();
    for (process, old, new) in moved {
        let [old, new] = [old, new].map(names::to_text);
        text += &format!("Server {id}: {process} moves from {old} to {new} when you restart it.\n");
    }
    format!(
        "{text}Every copy of cluster.toml needs this change first: the servers' and the clients'.\n\
         Under the unit, `systemctl restart {UNIT}` then restarts both processes.\n\
         The other servers follow by themselves. Clients, and guests in virtual machines,\n\
         learn a new payload address at their next start."
    )
}
