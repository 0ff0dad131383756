//! Finds out which client list the servers use, from the read files in a folder.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use cluster_folder::{Folder, registers};
use protocol::messages::Status;
use protocol::roster::slots::Notice;
use protocol::roster::{Roster, slots};
use shared_registers::ids::ServerId;

use crate::addresses::span_machines;
use crate::error::bad_input;
use crate::final_check::hosts::own_notice;
use crate::health::counters::by_name;
use crate::health::{STATUS_TIMEOUT, readiness};
use crate::session::{self, Operator};

/// How long a running host agent may take to use a new list.
const FOLLOW_WITHIN: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The last known list of each host. Empty if no host has run in this folder.
pub(super) fn notices(folder: &Folder) -> BTreeMap<ServerId, Notice> {
    let Folder { paths, cluster } = folder;
    let mut all = BTreeMap::<ServerId, Notice>::new();
    for here in ServerId::all(cluster.n()) {
        let Some(file) = registers::open(paths, cluster, here) else { continue };
        for host in ServerId::all(cluster.n()) {
            let found = match host == here {
                true => own_notice(folder, host),
                false => slots::load(&file, &cluster.geometry(here), host.index()),
            };
            let known = all.entry(host).or_default();
            if let Some(found) = found.filter(|found| found.version > known.version) {
                *known = found;
            }
        }
    }
    all
}

/// Whether all servers run in this folder, and so need no ssh.
pub(super) fn are_here(folder: &Folder) -> bool {
    folder.servers().count() == folder.cluster.n() && !span_machines(&folder.cluster.servers)
}

pub(super) fn any_answers(folder: &Folder) -> Result<bool> {
    let operator = Operator::load(folder.paths.dir())?;
    Ok(session::runtime()?
        .block_on(operator.query_status(STATUS_TIMEOUT))
        .iter()
        .any(Result::is_ok))
}

/// K6: refuses a listen-only client where it could not listen.
pub(super) fn check_listen_only(folder: &Folder, force: bool) -> Result<()> {
    if folder.cluster.application == coordination::NAME {
        return Err(bad_input(
            "nobody can listen to the coordination service; give an ordinary client only the right \
             to read, with `difato space change --read`",
        ));
    }
    if force || folder.has_never_run() {
        return Ok(());
    }
    // A host of release 0.7.0 takes such a client as revoked. A built-in guest has its host's
    // release, but the operator's own program says nothing about it.
    let is_upgraded = |status: &Status| {
        let is_new = by_name(status, "listener_buffer_bytes").is_some();
        if is_new || folder.cluster.program().is_some() {
            Ok(true)
        } else {
            Err("runs an earlier release, which refuses a listen-only client; upgrade".to_owned())
        }
    };
    let dir = folder.paths.dir();
    let operator = Operator::load_or_derive(dir)?;
    session::runtime()?
        .block_on(readiness::all_have_switched(&operator, dir, is_upgraded))
        .map(drop)
}

/// Refuses a change that would fork the list.
pub(super) fn check_ready(folder: &Folder, old: &Roster, new: &Roster) -> Result<()> {
    for (host, notice) in notices(folder) {
        // The same revocation gives the same list on every host.
        if notice.version > old.version && notice != Notice::of(new) {
            return Err(bad_input(format!(
                "host {host} has version {} of the client list, and this folder only {}; run \
                 `difato client apply` here with that host's keys/clients.key",
                notice.version, old.version
            )));
        }
    }
    Ok(())
}

/// Waits until each host agent that runs in this folder uses this version or a later one.
pub(super) fn await_local_hosts(folder: &Folder, version: u32) -> Result<()> {
    let follows = |host| own_notice(folder, host).is_some_and(|it| it.version >= version);
    let deadline = Instant::now() + FOLLOW_WITHIN;
    for host in folder.hosts() {
        while Folder::host_runs(&folder.paths, host) && !follows(host) {
            if Instant::now() > deadline {
                bail!(
                    "version {version} of the client list is stored, but host agent {host} does not \
                     use it yet; read its log"
                );
            }
            thread::sleep(LOOK_EVERY);
        }
    }
    Ok(())
}
