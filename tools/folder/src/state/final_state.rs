//! Finds the last state of a cluster that has stopped for good, in the folders of its hosts.
//!
//! A request is answered only after `f + 1` servers have voted for its PROPOSE, and a vote needs
//! that record, or an ECHO of it, on the voter's host. So any `f + 1` hosts include one that has
//! it. Each host's file is read up to its highest vote, as a change of term would do (B1). The file
//! with the highest term and batch then has every answered request, because a later term continues
//! all committed batches. The streams of different hosts therefore need no merging.
//!
//! That argument holds only for a *witness*: a file that has every record which its host has ever
//! exposed. A backup may rely on running hosts for that. Here the files are copies from other
//! machines, so each must itself show that its host stopped in order, and no other file may show
//! that the host ran on afterwards.
//!
//! A lying guest can only withhold its snapshot. One is used only if it matches `f + 1` claims in a
//! host's file, and it may come from any of the folders.

use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::fcntl::{Flock, FlockArg};
use protocol::snapshot::Content;
use shared_registers::cluster::{Cluster, Paths, Retired};
use shared_registers::ids::ServerId;
use shared_registers::layout::{SET, is_retired, read};
use shared_registers::words::explain_bus_errors;

use super::capture::{State, capture};
use super::hosts::LocalHost;
use super::stores::Stores;
use crate::error::bad_input;
use crate::{Folder, retired};

/// A state with every request that the cluster has answered.
pub(super) struct FinalState {
    pub(super) content: Content,
    /// The servers whose files vouch for that. There are more than `f`.
    pub(super) witnesses: BTreeSet<ServerId>,
    /// For each other read file, a sentence on why it does not count.
    pub(super) left_out: Vec<String>,
    /// The servers that were retired, and have not rejoined.
    pub(super) retired: Vec<ServerId>,
}

/// A read file in one of the folders.
struct StoppedHost<'a> {
    paths: &'a Paths,
    file: LocalHost,
}

/// Reads all read files in the `folders`. `stores` must have the snapshots of the same folders.
pub(super) fn find(
    folders: &[Paths],
    cluster: &Cluster,
    stores: &mut Stores,
) -> Result<FinalState> {
    explain_bus_errors().context("cannot handle SIGBUS")?;
    let _locks = keep_stopped(folders, cluster)?;
    let (mut hosts, mut left_out) = (Vec::new(), Vec::new());
    let mut leave_out = |paths: &Paths, id: ServerId, why: anyhow::Error| {
        left_out.push(format!("{} does not count: {why:#}", paths.read_file(id).display()));
    };
    let floors = highest_floors(folders, cluster)?;
    for (paths, id) in servers_in(folders, cluster).filter(|(at, id)| at.read_file(*id).exists()) {
        match open(paths, cluster, id, floors[id.index()]) {
            Ok(host) => hosts.push(host),
            Err(why) => leave_out(paths, id, why),
        }
    }
    let verdicts: Vec<_> = hosts.iter().map(|host| check_is_last(host, &hosts)).collect();
    let (mut newest, mut witnesses) = (None::<State>, BTreeSet::new());
    for (host, verdict) in hosts.iter_mut().zip(verdicts) {
        match verdict.and_then(|()| capture(&mut host.file, cluster, stores, Duration::ZERO)) {
            Ok(state) => {
                witnesses.insert(host.file.id);
                newest = newest.into_iter().chain([state]).max_by_key(|state| state.progress);
            }
            Err(why) => leave_out(host.paths, host.file.id, why),
        }
    }
    match newest {
        Some(State { content, .. }) if witnesses.len() > cluster.f => {
            let retired = ServerId::all(cluster.n()).filter(|id| is_retired(floors[id.index()]));
            Ok(FinalState { content, witnesses, left_out, retired: retired.collect() })
        }
        _ => Err(too_few(cluster, witnesses.len(), &left_out)),
    }
}

fn servers_in<'a>(
    folders: &'a [Paths],
    cluster: &Cluster,
) -> impl Iterator<Item = (&'a Paths, ServerId)> + use<'a> {
    let n = cluster.n();
    folders.iter().flat_map(move |paths| ServerId::all(n).map(move |id| (paths, id)))
}

/// Takes the locks that a host agent needs to start, so that no file changes while it is read.
fn keep_stopped(folders: &[Paths], cluster: &Cluster) -> Result<Vec<Flock<File>>> {
    let is_running = |paths: &Paths| {
        bad_input(format!(
            "a server is running in {}; stop all servers of the cluster, and run this command again",
            paths.dir().display()
        ))
    };
    if let Some(paths) = folders.iter().find(|paths| Folder::any_server_runs(paths)) {
        return Err(is_running(paths));
    }
    let mut locks = Vec::new();
    for (paths, id) in servers_in(folders, cluster) {
        // Without this folder, there is no read file to protect.
        if let Ok(registers) = File::open(paths.registers(id)) {
            let lock = Flock::lock(registers, FlockArg::LockSharedNonblock);
            locks.push(lock.map_err(|_| is_running(paths))?);
        }
    }
    Ok(locks)
}

/// For each server, the lowest incarnation that any of the folders still accepts (R6).
fn highest_floors(folders: &[Paths], cluster: &Cluster) -> Result<Vec<u32>> {
    let mut highest = vec![0; cluster.n()];
    for paths in folders {
        let list = Retired::load(paths)?;
        for (highest, floor) in highest.iter_mut().zip(retired::floors(paths, cluster, &list)) {
            *highest = floor.max(*highest);
        }
    }
    Ok(highest)
}

/// Opens a file, unless its records may not be the cluster's. Those could be more than the true
/// ones, so such a file must not make another one look outdated either.
fn open<'a>(
    paths: &'a Paths,
    cluster: &Cluster,
    id: ServerId,
    floor: u32,
) -> Result<StoppedHost<'a>> {
    let file = LocalHost::open(paths, cluster, id)?;
    ensure!(!is_retired(floor), "its server is retired");
    ensure!(
        file.streams.incarnation() >= u64::from(floor),
        "its server has recovered since this copy was made; copy its folder again"
    );
    ensure!(
        file.streams.differing().count_ones() as usize <= cluster.f,
        "most hosts have another history than this one"
    );
    Ok(StoppedHost { paths, file })
}

/// Fails unless the file is as its host left it at its last stop, and lacks nothing.
fn check_is_last(host: &StoppedHost<'_>, all: &[StoppedHost<'_>]) -> Result<()> {
    let StoppedHost { file, .. } = host;
    // A restore writes such a file. The server may then have run on a copy of it, elsewhere.
    ensure!(file.word(read::BOOT) != 0, "no host has run on it; copy the folder in which it ran");
    ensure!(
        file.streams.recovering().is_none(),
        "its host had lost records, and was still recovering; start the cluster until that has \
         ended, and stop it again"
    );
    ensure!(
        file.word(read::CLEAN) == SET,
        "it was copied while its host ran, or that host was killed; let the server run, stop it \
         with SIGTERM, and then copy its folder"
    );
    let own_records = file.streams.copied(file.id);
    if let Some(later) = all.iter().find(|other| other.file.exposed(file.id) > own_records) {
        bail!(
            "{} has later records of this server, so it ran again after this copy was made; stop \
             all servers before you copy the first folder",
            later.paths.read_file(later.file.id).display()
        );
    }
    Ok(())
}

fn too_few(cluster: &Cluster, witnesses: usize, left_out: &[String]) -> anyhow::Error {
    let mut text = format!(
        "these folders have the last records of {witnesses} of the {} servers, and it takes {} to \
         be sure of every answered request; stop all servers, and name a copy of each one's folder",
        cluster.n(),
        cluster.f + 1
    );
    text.extend(left_out.iter().map(|why| format!("\n  {why}")));
    bad_input(text)
}
