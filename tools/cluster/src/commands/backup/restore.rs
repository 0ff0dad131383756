//! `difato restore`: a backup goes in, and the folder of a new cluster with its state comes out.
//!
//! The whole backup is verified first. The keys stay the same: every MAC and signature covers the
//! cluster id, so nothing from the old cluster is valid in the new one.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::{fs, io};

use anyhow::{Result, anyhow};
use coordination::{Service, has_large_mark, with_large_mark};
use guest_replica::offline;
use protocol::lanes::{shares_from_the_start, sharing_from_the_start};
use protocol::snapshot::{NotCut, restore_application};
use serde_json::json;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::crypto::ClusterId;
use shared_registers::ids::{Micros, OrderNumber, ServerId};

use super::archive::{Archive, DAMAGED, Format};
use super::limits::CLOCK_SKEW;
use super::planned::write_read_file;
use super::{CLIENTS, cannot_create, date, finish_despite_signals, now};
use crate::cluster_text::ClusterText;
use crate::commands::backup::args::{Guests, RestoreArgs};
use crate::commands::generation::{host, switch};
use crate::commands::{members, server};
use crate::error::bad_input;
use crate::files::sync_all;
use crate::remote::next_steps;
use crate::{addresses, new_folder, output, server_settings, shell};

/// Runs `difato restore`.
pub fn run(args: &RestoreArgs) -> Result<()> {
    if let Some(plan) = &args.plan {
        return switch::restore(&args.file, args.before, &args.dir, plan);
    }
    new_folder::check_unused(&args.dir)?;
    let refused = |why: &str| bad_input(format!("cannot restore {}: {why}", args.file.display()));
    let (mut archive, dropped) =
        read(&args.file, args.before).map_err(|error| refused(&error.to_string()))?;
    let time = now();
    check_clock(&archive, time).map_err(|why| refused(&why))?;
    let cluster = reconfigure(&mut archive.config, args)?;
    let restored = archive.snapshot.restored_as(&cluster.id(), clock(&archive, &cluster, time));
    archive.snapshot = restored.map_err(|_| refused(DAMAGED))?;
    archive.header.guests = args.guests.unwrap_or(archive.header.guests);
    finish_despite_signals()?;
    new_folder::create(&args.dir, |paths| {
        write_all(paths, &cluster, &archive, time)
            .map_err(|error| cannot_create(&args.dir, &error))?;
        members::keys::remove_fixed_keys(paths)
    })?;
    addresses::warnings(&cluster.servers).iter().for_each(|warning| output::eprint(warning));
    output::print(&summary(args, &cluster, &archive, dropped))
}

/// Reads a backup up to the request `before` (U10). Also returns how many requests that drops.
pub(super) fn read(file: &Path, before: Option<OrderNumber>) -> Result<(Archive, u64)> {
    let mut archive = if file == Path::new("-") {
        Archive::read(io::stdin())?
    } else {
        Archive::read(File::open(file)?)?
    };
    let last = archive.snapshot.delivered();
    if let Some(number) = before {
        let cut = archive.snapshot.before(&archive.config.cluster()?.id(), number);
        archive.snapshot = cut.map_err(|why| match why {
            NotCut::Executed(_) => anyhow!("{why}; to drop request {number}, use an older backup"),
            NotCut::Absent(_) => {
                anyhow!("{why}, so it has no request {number}; leave out --before")
            }
            _ => anyhow!(DAMAGED),
        })?;
    }
    let dropped = last.0 - archive.snapshot.delivered().0;
    Ok((archive, dropped))
}

/// A line on the requests that were `dropped` from this backup, or nothing.
pub(super) fn describe_dropped(archive: &Archive, dropped: u64) -> String {
    let kept = archive.snapshot.delivered().0;
    match dropped {
        0 => String::new(),
        1 => format!("This drops 1 request of the backup: number {}.\n", kept + 1),
        _ => {
            let (first, last) = (kept + 1, kept + dropped);
            format!("This drops {dropped} requests of the backup: numbers {first} to {last}.\n")
        }
    }
}

pub(super) fn check_clock(archive: &Archive, now: Micros) -> Result<(), String> {
    if now.plus(CLOCK_SKEW).0 >= archive.header.taken_us {
        return Ok(());
    }
    Err(format!(
        "it was taken after {}, the time on this machine; set the clock, because new fencing \
         tokens are derived from it",
        date(now.0)
    ))
}

/// What the application gets as the time of the restore. The coordination service makes it its
/// revision, and may get another clock than the microseconds since 1970.
pub(super) fn clock(archive: &Archive, cluster: &Cluster, now: Micros) -> Micros {
    // A user's guest program ignores `application`.
    let is_service = cluster.application == coordination::NAME
        && archive.header.owner.as_ref().is_none_or(|owner| owner == coordination::NAME);
    if archive.format == Format::One || !is_service {
        return now;
    }
    let is_large = has_large_mark(&cluster.id().0);
    let mut service = if is_large { Service::with_large_limits() } else { Service::default() };
    let loaded = restore_application(&mut service, archive.snapshot.parts());
    loaded.map_or(now, |()| service.restore_clock(now))
}

/// Sets a new cluster id, and what the flags give.
fn reconfigure(config: &mut ClusterText, args: &RestoreArgs) -> Result<Cluster> {
    let mut servers = config.cluster()?.servers;
    let n = servers.len();
    let given = |flag: &str, list: &Option<Vec<SocketAddr>>, index: usize| match list {
        Some(list) if list.len() != n => {
            Err(bad_input(format!("--{flag} needs {n} addresses, not {}", list.len())))
        }
        _ => Ok(list.as_ref().map(|list| list[index])),
    };
    for (index, server) in servers.iter_mut().enumerate() {
        server.trusted = given("trusted", &args.trusted, index)?.unwrap_or(server.trusted);
        server.payload = given("payload", &args.payload, index)?.unwrap_or(server.payload);
    }
    config.set_addresses(&servers)?;
    args.ring_bytes.map(|bytes| config.set_ring_bytes(bytes)).transpose()?;
    let mut id = [0; 32];
    getrandom::fill(&mut id).map_err(|error| anyhow!("cannot get random bytes: {error}"))?;
    // A backup without a snapshot is replayed on the first state, which the marks select.
    let (old, id) = (config.cluster()?.id(), ClusterId(id));
    let id = if shares_from_the_start(&old) { sharing_from_the_start(id) } else { id };
    config.set_id(if has_large_mark(&old.0) { ClusterId(with_large_mark(id.0)) } else { id })?;
    config.cluster()
}

fn write_all(paths: &Paths, cluster: &Cluster, archive: &Archive, time: Micros) -> io::Result<()> {
    let Archive { header, config, key_contents, snapshot, .. } = archive;
    let folder = |path: &Path| DirBuilder::new().recursive(true).mode(0o700).create(path);
    let file = |path: &Path| OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    fs::write(paths.cluster_toml(), config.as_bytes())?;
    server_settings::write(paths, header.always_sync_first)?;
    header.clients.iter().try_for_each(|text| fs::write(paths.dir().join(CLIENTS), text))?;
    folder(&paths.keys())?;
    for (name, contents) in header.keys.iter().zip(key_contents) {
        file(&paths.keys().join(name))?.write_all(contents)?;
    }
    for server in ServerId::all(cluster.n()) {
        write_read_file((paths, cluster, server), snapshot, time)?;
        let store = paths.snapshots(server);
        store.parent().map_or(Ok(()), folder)?;
        match header.guests {
            Guests::Process => offline::create_folder(&store, snapshot, header.owner.as_deref())?,
            Guests::Vm => offline::create_disk(&paths.snapshot_disk(server), snapshot)?,
        }
    }
    sync_all(paths.dir(), header.keys.len())
}

/// The key files of the servers and the operator that the backup did not have.
fn missing_keys(paths: &Paths, cluster: &Cluster) -> Vec<String> {
    let files = ServerId::all(cluster.n()).flat_map(|id| {
        let secret = (!cluster.plan().is_empty()).then(|| host::secret_path(paths, id));
        [paths.host_keys(id), paths.guest_keys(id)].into_iter().chain(secret)
    });
    let missing = files.chain([paths.operator_keys()]).filter(|file| !file.exists());
    missing.filter_map(|file| Some(file.file_name()?.to_str()?.to_owned())).collect()
}

fn summary(args: &RestoreArgs, cluster: &Cluster, archive: &Archive, dropped: u64) -> String {
    let (header, order) = (&archive.header, archive.snapshot.delivered().0);
    let (at, id, taken) = (args.dir.display(), hex::encode(cluster.id().0), date(header.taken_us));
    let missing = missing_keys(&Paths::new(&args.dir), cluster);
    if args.json {
        let result = json!({
            "dir": at.to_string(), "cluster_id": id, "order": order, "taken": taken,
            "may_be_stale": header.may_be_stale, "guests": header.guests, "missing_keys": missing,
            "dropped": dropped,
        });
        return result.to_string();
    }
    let mut text = format!(
        "Restored all requests up to number {order} in {at}, from the backup of {taken}.\n\
         The new cluster id is {id}.\n"
    );
    text += &describe_dropped(archive, dropped);
    if header.may_be_stale {
        text += "The backup was made with --allow-stale, and may lack earlier answered requests.\n";
    }
    text += "Next:\n  Stop the old cluster, and give every client the new cluster.toml.\n";
    let is_vm = matches!(header.guests, Guests::Vm);
    if !missing.is_empty() {
        let what = match is_vm {
            true => "Give each machine its old folder keys/".to_owned(),
            false => format!("Put the old key files into {at}/keys"),
        };
        text += &format!("  {what}. The backup lacks {}.\n", missing.join(", "));
        if !cluster.plan().is_empty() {
            text += "  If they are lost, restore with `difato cluster change --backup` instead.\n";
        }
    }
    // The backup does not know of later changes.
    let place = if is_vm { "on each host" } else { "in the new folder" };
    text += &format!(
        "  If clients were ever changed, run `difato client apply` {place}, with the newest \
         keys/clients.key.\n"
    );
    if is_vm {
        text + "  Copy cluster.toml, server.toml, registers/I and snapshots/I.disk to each host I, \
                and start it."
    } else if addresses::span_machines(&cluster.servers) {
        let steps = next_steps::on_machines(&args.dir, cluster);
        format!("{text}  On each machine, move the old {} away.\n{steps}", server::DIR)
    } else {
        format!("{text}  difato cluster up {}", shell::quote_path(&args.dir))
    }
}
