//! Lists and fetches the daily backups that a host keeps. It needs only shell tools there, so it
//! also works while the server is down.

use std::io::Read;
use std::path::PathBuf;

use anyhow::{Result, anyhow};
use cluster_folder::daily::name::BackupName;
use cluster_folder::daily::{self, Stored};
use cluster_folder::state::archive::Archive;
use shared_registers::cluster::{Paths, ServerAddresses};

use crate::remote::unit::DIR;
use crate::remote::{scripts, ssh};

const LIST_BACKUPS: &str = include_str!("scripts/list-backups.sh");
/// A host keeps a few dozen backups, and each takes a line of about 60 bytes.
const MAX_LIST_BYTES: u64 = 1 << 20;

/// The folder of the backups on each host.
pub(crate) fn folder() -> PathBuf {
    daily::path(&Paths::new(DIR))
}

/// Files with other names are the operator's own, and are left out.
pub(crate) fn list(server: &ServerAddresses) -> Result<Vec<Stored>> {
    let mut said = Vec::new();
    ssh::read(server, &scripts::command(LIST_BACKUPS, &[&folder().display()]), |output| {
        output.take(MAX_LIST_BYTES).read_to_end(&mut said)?;
        ssh::drain(output)
    })?;
    let parse = |line: &str| {
        let (bytes, name) = line.split_once(' ')?;
        Some(Stored { name: BackupName::parse(name)?, bytes: bytes.parse().ok()? })
    };
    Ok(String::from_utf8_lossy(&said).lines().filter_map(parse).collect())
}

/// Reads and verifies one of them.
pub(crate) fn fetch(server: &ServerAddresses, name: &BackupName) -> Result<Archive> {
    let file = folder().join(name.to_string()).display().to_string();
    ssh::read(server, &["cat", &file], |output| {
        let archive = Archive::read(&mut *output).map_err(|why| anyhow!("{why}"));
        // Otherwise `cat` would fail on a closed pipe, and its error would hide the cause.
        ssh::drain(output).and(archive)
    })
}
