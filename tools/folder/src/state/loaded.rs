//! Tries out a backup before anything relies on it (G9). An archive goes in, and what a restore
//! needs to know of its state comes out.

use std::ops::Deref;

use anyhow::Result;
use client::directory::Directory;
use coordination::KeyId;
use protocol::roster::GuestPublics;
use protocol::snapshot::Snapshot;
use shared_registers::cluster::{HostKeys, decode, parse_keys};
use shared_registers::ids::Micros;
use zeroize::Zeroizing;

use super::archive::{Archive, Format};
use super::backup::Backup;
use super::decoding::{self, Failure};
use super::{now, restore};
use crate::clients::list::ClientList;
use crate::error::bad_input;

/// What a backup's state has shown.
#[derive(Debug)]
pub struct StateFacts {
    /// Whether the application's part was loaded too. Only the coordination service's can be.
    pub is_loaded: bool,
    /// What the application gets as the time of the restore. The coordination service makes it its
    /// revision, and may get another clock than the microseconds since 1970.
    pub clock: Micros,
    pub capacity: Option<u64>,
    pub encrypted: Vec<(String, KeyId)>,
}

/// A backup whose state is whole and loads.
pub struct LoadedBackup {
    backup: Backup,
    pub facts: StateFacts,
}

impl LoadedBackup {
    pub fn new(backup: Backup) -> Result<LoadedBackup> {
        Ok(LoadedBackup { facts: backup.archive.load(now())?, backup })
    }
}

impl Deref for LoadedBackup {
    type Target = Backup;

    fn deref(&self) -> &Backup {
        &self.backup
    }
}

pub(super) fn does_not_load<E>(_: E) -> anyhow::Error {
    bad_input(
        "the state in this backup does not load; use the release that the servers ran, or another \
         backup",
    )
}

pub(super) fn has_crashed(failure: Failure) -> anyhow::Error {
    anyhow::Error::new(failure).context(
        "the state in this backup does not load here; it needs more memory or, if it also crashes \
         the guests, --before with the number that `difato status` and their logs name",
    )
}

impl Archive {
    /// Builds the state as a restore at `time` does, and drops it.
    pub fn load(&self, time: Micros) -> Result<StateFacts> {
        self.load_from(self.snapshot.clone(), time)
    }

    /// As [`Self::load`], with half the memory. The archive has no state afterwards.
    pub fn use_up(&mut self) -> Result<StateFacts> {
        let snapshot = self.snapshot.clone();
        self.snapshot.take_parts();
        self.load_from(snapshot, now())
    }

    /// Checks the state without the application's part, which takes little memory.
    pub fn check_whole(&self) -> Result<()> {
        self.check_snapshot(&self.snapshot)
    }

    fn check_snapshot(&self, snapshot: &Snapshot) -> Result<()> {
        self.config.first_settings()?;
        let first = decoding::restored(snapshot, &self.config.cluster()?, now())?;
        first.map(drop).map_err(does_not_load)
    }

    fn load_from(&self, mut snapshot: Snapshot, time: Micros) -> Result<StateFacts> {
        self.check_snapshot(&snapshot)?;
        if !restore::is_service(&self.header, &self.config.cluster()?, &snapshot) {
            let encrypted = Vec::new();
            return Ok(StateFacts { is_loaded: false, clock: time, capacity: None, encrypted });
        }
        let answer = decoding::service(&self.config, snapshot.take_parts(), time);
        let facts = answer.map_err(has_crashed)?.map_err(does_not_load)?;
        Ok(match self.format {
            Format::One => StateFacts { clock: time, ..facts },
            Format::Two => facts,
        })
    }

    /// Fails if a file that restored servers or clients read was damaged before the backup.
    pub fn check_files(&self) -> Result<()> {
        let damaged = |name: &str| {
            bad_input(format!(
                "{name} was damaged when this backup was made; mend it and make another, or \
                 restore with new keys, which does not need it"
            ))
        };
        if self.header.clients.iter().any(|text| parse_keys::<Directory>(text).is_err()) {
            return Err(damaged("clients.toml"));
        }
        let mut files = self.header.keys.iter().zip(&self.key_contents);
        match files.find(|(name, bytes)| is_damaged(name, bytes)) {
            Some((name, _)) => Err(damaged(&format!("keys/{name}"))),
            None => Ok(()),
        }
    }
}

/// Whether this is a key file with which no server starts.
pub(crate) fn is_damaged(name: &str, bytes: &[u8]) -> bool {
    let text = || Zeroizing::new(decode(bytes).unwrap_or_default());
    let party = name.strip_suffix(".key").and_then(|stem| stem.split_once('-'));
    match party.filter(|(_, id)| id.parse::<u16>().is_ok()) {
        Some(("host", _)) => parse_keys::<HostKeys>(&text()).is_err(),
        Some(("guest", _)) => parse_keys::<GuestPublics>(&text()).is_err(),
        _ => name == "clients.key" && ClientList::parse(bytes).is_none(),
    }
}
