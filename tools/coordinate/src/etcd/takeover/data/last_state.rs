//! The files of a stopped member go in, and what it has held at its end comes out.

use std::fs::{self, File};
use std::io::{BufReader, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use coordination_etcd::moving::ALARM_MEMBER;
use etcd_snapshot::{Fingerprint, Logged, Snapshot, next_logged};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::setting;
use super::survey::write_leases;
use crate::etcd::takeover::types::{Found, Starter};

#[derive(Serialize, Deserialize)]
pub(super) struct LastState {
    pub(super) database: Fingerprint,
    /// The first request since the copy that the alarm has not held back.
    pub(super) late: Option<Late>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Late {
    Users,
    Members,
    /// In etcd 3.4 and 3.5, even a change of `NOSPACE` lets writes pass again.
    Alarms,
}

/// The copy has the log up to the index `after`. The `output` gets the leases.
pub(super) fn read(found: &Found, after: u64, output: &mut dyn Write) -> Result<LastState> {
    let path = member_folder(found).join("snap/db");
    let (opened, database) = fingerprint(open_stopped(&path)?, &path)?;
    write_leases(&opened, output)?;
    let log = log_folder(found);
    let late = read_log(&log, after);
    let late = late.with_context(|| format!("cannot read etcd's log in {}", log.display()))?;
    Ok(LastState { database, late })
}

/// The stop of a static pod moves this folder aside.
pub(super) fn member_folder(found: &Found) -> PathBuf {
    match &found.starter {
        Starter::StaticPod(pod) if pod.kept_member().exists() => pod.kept_member(),
        _ => found.data_dir.join("member"),
    }
}

pub(super) fn log_folder(found: &Found) -> PathBuf {
    setting(found, "wal-dir").map_or_else(|| member_folder(found).join("wal"), Into::into)
}

/// Opens a database that no etcd has open.
pub(super) fn open_stopped(path: &Path) -> Result<File> {
    let shown = path.display();
    let file = File::open(path).with_context(|| format!("cannot read {shown}"))?;
    if flock(&file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK) {
        bail!("{shown} is locked, so etcd still runs; find out what has started it");
    }
    Ok(file)
}

/// `path` names the database in an error.
pub(super) fn fingerprint(file: File, path: &Path) -> Result<(Snapshot<File>, Fingerprint)> {
    let unreadable = |why| anyhow!("{} {why}", path.display());
    let database = Snapshot::open_database(file).map_err(unreadable)?;
    let fingerprint = database.fingerprint().map_err(unreadable)?;
    Ok((database, fingerprint))
}

/// The files of a log in their order, each with the index of its first entry.
pub(super) fn log_files(folder: &Path) -> Result<Vec<(PathBuf, u64)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        files.extend(first_index(&path).map(|first| (path, first)));
    }
    files.sort();
    Ok(files)
}

fn read_log(folder: &Path, after: u64) -> Result<Option<Late>> {
    let files = log_files(folder)?;
    let start = files.iter().rposition(|(_, first)| *first <= after.saturating_add(1));
    let mut has_alarm = false;
    // The file before may end with the alarm.
    for (path, _) in &files[start.context("it begins after the snapshot")?.saturating_sub(1)..] {
        let mut file = BufReader::new(File::open(path)?);
        while let Some((index, logged)) = next_logged(&mut file)? {
            match logged {
                Logged::Raise(ALARM_MEMBER) => has_alarm = true,
                _ if index <= after => {}
                Logged::Users => return Ok(Some(Late::Users)),
                Logged::Members => return Ok(Some(Late::Members)),
                Logged::Raise(_) | Logged::Disarm => return Ok(Some(Late::Alarms)),
                _ => {}
            }
        }
    }
    // This also shows that the format was understood.
    ensure!(has_alarm, "it ends before the alarm");
    Ok(None)
}

/// A file of the log is named `NUMBER-INDEX.wal`, in hexadecimal.
fn first_index(path: &Path) -> Option<u64> {
    let (_, index) = path.file_name()?.to_str()?.strip_suffix(".wal")?.split_once('-')?;
    u64::from_str_radix(index, 16).ok()
}
