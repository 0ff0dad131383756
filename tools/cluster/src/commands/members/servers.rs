//! Finds out which client list and which keys the servers use, from the read files in a folder.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use cluster_folder::{Folder, registers};
use protocol::roster::slots::{Notice, Table};
use protocol::roster::{Roster, slots};
use shared_registers::cluster::load_keys;
use shared_registers::ids::ServerId;
use shared_registers::layout::read;
use shared_registers::words::{MappedReadOnly, Words};

use crate::addresses::span_machines;
use crate::error::bad_input;
use crate::final_check::hosts::own_notice;
use crate::health::counters::Counters;
use crate::health::{STATUS_TIMEOUT, is_verified};
use crate::session::{self, Operator};

/// How long a running host agent may take to use a new list.
const FOLLOW_WITHIN: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// How long a guest may take to show which release it runs.
const STATUS_WITHIN: Duration = Duration::from_millis(500);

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

/// Refuses a change that would fork the list, or that a guest could not follow.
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
    let (0, Ok(keys)) = (old.version, load_keys(&folder.paths.operator_keys())) else {
        return Ok(());
    };
    let query = client::admin::query_status(&folder.cluster, &keys, STATUS_WITHIN);
    for (server, status) in session::runtime()?.block_on(query).into_iter().enumerate() {
        if status.is_ok_and(|it| is_verified(&it) && it.client_list().is_none()) {
            return Err(bad_input(format!(
                "guest {server} runs a release that cannot change clients; update all host agents \
                 and guests first"
            )));
        }
    }
    Ok(())
}

/// Waits until each host agent that runs in this folder uses this version or a later one.
pub(super) fn await_local_hosts(folder: &Folder, version: u32) -> Result<()> {
    let follows = |host| own_notice(folder, host).is_some_and(|it| it.version >= version);
    await_hosts(folder, &format!("version {version} of the client list"), follows)
}

/// Waits until each host agent that runs in this folder allows only tickets, and its read file has
/// no reply keys (E6).
pub(super) fn await_only_tickets(folder: &Folder) -> Result<()> {
    let Folder { paths, cluster } = folder;
    let follows = |file: MappedReadOnly, host| {
        let table = slots::load::<Table>(&file, &cluster.geometry(host), cluster.n());
        file.load(read::ONLY_TICKETS, Ordering::Relaxed) == 1
            && table.is_none_or(|table| table.replies.is_empty())
    };
    await_hosts(folder, "the change to expiring keys", |host| {
        registers::open(paths, cluster, host).is_some_and(|file| follows(file, host))
    })
}

fn await_hosts(folder: &Folder, change: &str, follows: impl Fn(ServerId) -> bool) -> Result<()> {
    let deadline = Instant::now() + FOLLOW_WITHIN;
    for host in folder.hosts() {
        while Folder::host_runs(&folder.paths, host) && !follows(host) {
            if Instant::now() > deadline {
                bail!(
                    "{change} is stored, but host agent {host} does not use it yet; read its log, \
                     and restart it if it runs an older release"
                );
            }
            thread::sleep(LOOK_EVERY);
        }
    }
    Ok(())
}
