//! `difato server move`: a server's new addresses go in, and a changed `cluster.toml` comes out.
//!
//! Running host agents and guests reread the addresses of the other servers from that file. Only
//! the processes that move need a restart.

use std::fs;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::json;
use shared_registers::cluster::{Cluster, Paths, ServerAddresses, names};

use super::UNIT;
use crate::cluster_text::{self, ClusterText};
use crate::files::{become_owner, cannot_replace, sync};
use crate::server::args::MoveArgs;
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
    let paths = Paths::new(&args.dir);
    Cluster::load(&paths)?;
    let _lock = cluster_text::lock(&paths)?;
    let path = paths.cluster_toml();
    let cannot = || format!("cannot change {}", path.display());
    let mut text = ClusterText::new(&fs::read(&path).with_context(cannot)?)?;
    let mut cluster = text.cluster()?;
    let (id, old) = cluster.server(args.id)?;
    let trusted = args.trusted.unwrap_or(old.trusted);
    let new = ServerAddresses { trusted, payload: args.payload.unwrap_or(old.payload), ..old };
    cluster.servers[id.index()] = new;
    text.set_addresses(&cluster.servers)?;
    replace(&path, text.as_bytes()).map_err(|error| cannot_replace(&path, error))?;
    addresses::warnings(&cluster.servers).iter().for_each(|warning| output::eprint(warning));
    Ok((old, new))
}

/// Replaces a file atomically. It keeps its owner and its mode, and a link to it stays a link.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let (mut path, mut old) = (std::path::absolute(path)?, path.symlink_metadata()?);
    if old.is_symlink() {
        // Whoever owns the folder can change the link, and must not lead root to another file.
        become_owner(&path.parent().unwrap_or(&path).metadata()?)?;
        (path, old) = (path.canonicalize()?, path.metadata()?);
    }
    let folder = path.parent().unwrap_or(&path);
    let new = tempfile::Builder::new().prefix(".cluster-").tempfile_in(folder)?;
    let mut file = new.as_file();
    file.write_all(bytes)?;
    // The owner may not be a member of the file's group.
    let owned = fchown(file, Some(old.uid()), Some(old.gid()))
        .or_else(|_| fchown(file, Some(old.uid()), None));
    // On a shared volume, a file that everyone can read may change its owner.
    if old.mode() & 0o004 == 0 {
        owned?;
    }
    file.set_permissions(old.permissions())?;
    file.sync_all()?;
    new.persist(&path)?;
    sync(folder)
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
        "{text}First run this command on each other machine that has a copy of cluster.toml.\n\
         Under the unit, `systemctl restart {UNIT}` then restarts both processes.\n\
         The other servers follow by themselves. Clients, and guests in virtual machines,\n\
         learn a new payload address at their next start."
    )
}
