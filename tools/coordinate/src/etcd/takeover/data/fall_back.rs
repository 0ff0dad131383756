//! Brings the space up to the files of stopped members, after a hand-back whose etcd has failed
//! (O15).
//!
//! That etcd may have answered writes, and no running member can tell. Each answered write is in
//! the logs of a majority. So by Raft's election rule, the latest log of any majority has them all.

use std::cmp::Reverse;
use std::fs::File;

use anyhow::{Error, Result, anyhow, bail, ensure};
use cluster_tools::side_by_side::side_by_side;
use etcd_snapshot::{Fingerprint, Log, Snapshot};

use super::calls::Machine;
use super::files::LogSummary;
use super::inward::{Copied, complete, open_import, spool, unreadable};
use super::outward::admit_operator;
use super::space::{LeaseKeeper, fit_space};
use super::steps::Step;
use super::{Rehearsal, setting};
use crate::etcd::takeover::link::Streams;
use crate::etcd::takeover::space::Destination;
use crate::etcd::takeover::types::{NewEtcd, unrecognised};
use crate::etcd::wanted_space::WantedSpace;

/// What the files hold, compared with the space.
pub(crate) enum Files {
    /// The same keys, leases and users.
    Unchanged(Copied),
    Changed(Changed),
}

pub(crate) struct Changed {
    snapshot: File,
    state: Fingerprint,
}

fn summarize_log(member: &impl Machine) -> Result<LogSummary> {
    let step = Step::SummarizeLog(member.found().clone().into());
    Ok(serde_json::from_value(member.run(step, Streams::default())?)?)
}

/// Fails if a log shows that these files may not have etcd's data. It also works while etcd runs.
pub(crate) fn check_logs(members: &[impl Machine], restored: &NewEtcd) -> Result<()> {
    // The log of a running member may end within a record. `compare_files` reads all again.
    let logs = members.iter().zip(side_by_side(members, summarize_log));
    let mut read = logs.filter_map(|(member, log)| Some((member, log.ok()?)));
    read.try_for_each(|(member, log)| check_log(member, &log, restored))
}

fn check_log(member: &impl Machine, log: &LogSummary, restored: &NewEtcd) -> Result<()> {
    // Each way back has its own token, so the id tells its data from any that was put back.
    let own = restored.peers.iter().find(|peer| peer.name == member.found().name);
    let own_id = own.map(|peer| Log::restored_member_id(&peer.peer_urls, &restored.token));
    if own_id != Some(log.member_id) {
        return Err(unrecognised(format!(
            "etcd's data on {} is not what the hand-back has restored; put that back, or repair \
             etcd and take it over as usual",
            member.name()
        )));
    }
    // A restore begins the log with one entry for each member.
    let members = restored.peers.len();
    let why = match log.last_member_change {
        Some(index) if index <= members as u64 => return Ok(()),
        Some(_) => "etcd's members were changed",
        None => "etcd has dropped the start of its log",
    };
    Err(unrecognised(format!(
        "{why} since the hand-back, so these machines may not have all of its data; repair etcd, \
         and take it over as usual"
    )))
}

/// The members must be stopped, and may read the closed space.
pub(crate) fn compare_files(
    members: &[impl Machine],
    restored: &NewEtcd,
    to: &Destination,
) -> Result<Files> {
    admit_operator(to)?;
    let keeper = LeaseKeeper::start(to, to.space.clone());
    let mut failure = None;
    let mut logs = Vec::new();
    for (member, log) in members.iter().zip(side_by_side(members, summarize_log)) {
        match log {
            Ok(log) => logs.push((member, check_log(member, &log, restored).map(|()| log)?)),
            Err(why) => failure = Some(why),
        }
    }
    if logs.len() * 2 <= members.len() {
        let why = failure.unwrap_or_else(|| anyhow!("no machine is named"));
        bail!("too few members have a log, so an answered write could be missing: {why:#}");
    }
    logs.sort_by_key(|(_, log)| Reverse(log.last));
    let (first, latest) = logs[0];
    let held = first.read_space(to)?;

    // If no log has a change, every database is as it was restored, and a damaged one is no loss.
    let has_changes = logs.iter().any(|(_, log)| log.has_changes);
    let mut failure: Option<Error> = None;
    for (member, _) in logs.iter().filter(|(_, log)| log.last == latest.last || !has_changes) {
        let snapshot = spool()?;
        let step = Step::FinalState { found: member.found().clone().into(), known: held.into() };
        match member.run(step, Streams { input: None, output: Some(&snapshot) }) {
            Ok(state) => {
                let state: Fingerprint = serde_json::from_value(state)?;
                return Ok(if state == held {
                    Files::Unchanged(Copied::new(held.leases.count as usize, keeper))
                } else {
                    Files::Changed(Changed { snapshot, state })
                });
            }
            Err(why) => failure = failure.or(Some(why)),
        }
    }
    Err(failure.expect("the member with the latest log was tried"))
}

/// Replaces all that the space holds.
pub(crate) fn import_files(
    members: &[impl Machine],
    to: &Destination,
    Changed { snapshot, state }: Changed,
) -> Result<Copied> {
    ensure!(!members.is_empty(), "no machine is named");
    let opened = Snapshot::open(snapshot.try_clone()?).map_err(unreadable)?;
    let leases = opened.leases(usize::MAX).map_err(unreadable)?;
    let wanted = WantedSpace::of(|name| setting(members[0].found(), name));
    to.clear()?;
    fit_space(&Rehearsal { bytes: opened.summary().bytes, wanted, ..Rehearsal::default() }, to)?;
    let import = open_import(snapshot, to)?;
    complete(&members[0], to, import, &leases, state)
}
