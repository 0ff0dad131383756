//! Reads what a member has left in its files, after its etcd has failed (O15). It runs on the
//! member's machine.

use std::fs::File;
use std::io::{BufReader, Seek, Write};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use etcd_snapshot::{Fingerprint, Log, write_with_hash};
use serde::{Deserialize, Serialize};

use super::last_state::{fingerprint, log_files, log_folder, member_folder, open_stopped};
use crate::etcd::takeover::member;
use crate::etcd::takeover::types::Found;

/// What a member's log says.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct LogSummary {
    pub(super) member_id: u64,
    /// The term and the index of the last entry. Raft orders logs by these.
    pub(super) last: (u64, u64),
    /// Whether an entry asks for a change of keys, leases or users.
    pub(super) has_changes: bool,
    /// The index of the last change of the members. `None` if etcd has deleted the log's start.
    pub(super) last_member_change: Option<u64>,
}

/// Returns the files, what they hold, and whether the first begins the log.
fn read_log(found: &Found) -> Result<(Vec<PathBuf>, Log, bool)> {
    let folder = log_folder(found);
    let cannot = || format!("cannot read etcd's log in {}", folder.display());
    let files = log_files(&folder).with_context(cannot)?;
    ensure!(!files.is_empty(), "{} has no log of etcd", folder.display());
    let mut log = Log::default();
    for (path, _) in &files {
        let read = File::open(path).and_then(|file| log.read(&mut BufReader::new(file)));
        read.with_context(|| format!("cannot read {}", path.display()))?;
    }
    let has_start = files[0].1 == 0;
    Ok((files.into_iter().map(|(path, _)| path).collect(), log, has_start))
}

pub(super) fn summarize_log(found: &Found) -> Result<LogSummary> {
    let (_, log, has_start) = read_log(found)?;
    let last_member_change = has_start.then_some(log.last_member_change);
    Ok(LogSummary {
        member_id: log.member_id,
        last: log.last,
        has_changes: log.has_changes,
        last_member_change,
    })
}

/// The state after all of the member's log. Unless that is `known`, the `output` gets a snapshot.
pub(super) fn final_state(
    found: &Found,
    known: &Fingerprint,
    output: &mut dyn Write,
) -> Result<Fingerprint> {
    let folder = member_folder(found);
    let path = folder.join("snap/db");
    let mut database = open_stopped(&path)?;
    let (files, log, _) = read_log(found)?;
    if log.has_changes {
        database = member::replay(found, &folder, &files, &log)?;
    }
    let (_, state) = fingerprint(database.try_clone()?, &path)?;
    if state != *known {
        database.rewind()?;
        write_with_hash(&mut database, output)?;
    }
    Ok(state)
}
