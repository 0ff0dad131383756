//! A host's copy of the catalog. The host is an acceptor of Paxos (F3): it promises a ballot, and
//! then stores no catalog with a lower one. So of two commands at once, only one gets a majority.

use std::io;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;
use shared_registers::layout::write;

use super::SignedCatalog;
use crate::daily::notice::write_words;
use crate::daily::settings::BackupPolicy;
use crate::error::bad_input;
use crate::space_keys::holders;
use crate::state::read_whole;
use crate::{LockedFolder, clients, folder, open_items};

pub const CATALOG: &str = "catalog.json";
/// Has the highest ballot that the host has promised, as a decimal number.
pub const PROMISE: &str = "catalog.promise";

const OVERTAKEN: &str = "another command is changing the catalog";

pub(crate) fn files(paths: &Paths) -> [PathBuf; 4] {
    [CATALOG, PROMISE, open_items::host::FILE, holders::HOST_FILE]
        .map(|name| paths.dir().join(name))
}

/// A damaged file counts as none, so that the next change mends it.
fn stored(paths: &Paths) -> Option<SignedCatalog> {
    SignedCatalog::parse(&read_whole(&paths.dir().join(CATALOG)).ok()?)
}

/// The highest ballot of a host that has these two files.
pub fn highest_ballot(promise: &[u8], stored: Option<&SignedCatalog>) -> u64 {
    let promised = str::from_utf8(promise).ok().and_then(|text| text.trim().parse().ok());
    promised.max(stored.map(|it| it.ballot)).unwrap_or(0)
}

/// F4: lets the guest report which catalog and which open items its host has.
pub fn announce(paths: &Paths, id: ServerId) -> io::Result<()> {
    let lineage = stored(paths).map(|it| it.catalog.lineage()).unwrap_or_default();
    let words: [u64; write::CATALOG_NOTICE_WORDS] = [lineage.version.into(), lineage.id()];
    write_words(paths, id, write::CATALOG_NOTICE, &words)?;
    open_items::host::announce(paths, id)
}

impl LockedFolder {
    fn highest_ballot(&self) -> u64 {
        let promise = read_whole(&self.paths.dir().join(PROMISE)).unwrap_or_default();
        highest_ballot(&promise, stored(&self.paths).as_ref())
    }

    /// Fails unless the ballot is higher than all before it.
    pub fn promise(&self, ballot: u64) -> Result<()> {
        ensure!(ballot > self.highest_ballot(), OVERTAKEN);
        let path = self.paths.dir().join(PROMISE);
        folder::write(&self.paths, &path, format!("{ballot}\n").as_bytes())
    }

    /// Stores a catalog, unless a higher ballot is promised.
    pub fn accept_catalog(&self, bytes: &[u8]) -> Result<()> {
        let publics = clients::first_publics(&self.paths, &self.cluster).unwrap_or_default();
        let first_signer = publics.first().context("this folder has no server's keys")?;
        let signed = SignedCatalog::parse(bytes).filter(|it| it.verify(first_signer).is_some());
        let signed = signed.ok_or_else(|| {
            bad_input("the catalog is damaged, of another cluster, or of a later release")
        })?;
        ensure!(signed.ballot >= self.highest_ballot(), OVERTAKEN);
        folder::write(&self.paths, &self.paths.dir().join(CATALOG), bytes)
    }

    /// F6: fails if a catalog after `version` has replaced these settings. Their command has slept.
    pub fn check_backup_settings(&self, text: &str, version: u32) -> Result<()> {
        let catalog = stored(&self.paths).map(|it| it.catalog);
        let later = catalog.filter(|it| it.lineage().version > version);
        let Some(settings) = later.and_then(|it| it.inventory?.backups) else { return Ok(()) };
        ensure!(
            BackupPolicy::parse(text).is_ok_and(|given| given == settings),
            "another command has changed the settings of the backups meanwhile"
        );
        Ok(())
    }
}
