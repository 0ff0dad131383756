//! The replicated state in a folder and in a backup.
//!
//! This trusts the hosts' read files, and nothing that a guest has written.
//!
//! | module | job |
//! |---|---|
//! | `hosts` | decides whether the local read files hold every answered request |
//! | `capture` | turns one read file and a snapshot into the cluster's state |
//! | `tags` | finds torn records in a read file |
//! | `stores` | loads and verifies snapshots |
//! | `decoding` | has locked processes decode all that a guest has written |
//! | `keeper` | keeps large snapshots out of memory |
//! | `streamed`, `spool_file` | a backup that takes little memory, and no second copy on the disk |
//! | `archive` | the format of a backup |
//! | `writing` | writes a backup, and reads it again |
//! | `own_files` | what a backup takes from the folder, and not from a host |
//! | `backup`, `restore` | a backup that is read and verified; a whole cluster from it |
//! | `loaded` | tries out a backup's state and files |
//! | `closed_spaces` | names and blocks the restored spaces that lack their keys |
//! | `saved_space` | the plain entries of one space in a backup |
//! | `final_state`, `regrow` | the last state of a stopped cluster; larger rings for it |
//! | `planned` | the first state of a plan's generation |
//! | `read_file` | the first read file of a restored server |

pub mod archive;
pub mod backup;
mod capture;
pub mod closed_spaces;
pub mod decoding;
mod final_state;
mod hosts;
mod keeper;
mod limits;
pub mod loaded;
mod own_files;
pub mod planned;
mod read_file;
pub mod regrow;
pub mod restore;
pub mod saved_space;
mod spool_file;
mod stores;
pub(crate) mod streamed;
mod tags;
pub(crate) mod writing;

use std::fs::File;
use std::io;
use std::io::{ErrorKind, Read};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use protocol::snapshot::{Content, Snapshot};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::Micros;
use shared_registers::words::explain_bus_errors;
use zeroize::Zeroizing;

use self::limits::MAX_FILE_BYTES;
use crate::cluster_text::ClusterText;
use crate::error::bad_input;
use crate::files::open_regular;
use crate::state::archive::{Archive, Format, Header};
use crate::state::stores::Stores;
use crate::steps::sync_parent;
use crate::{clients, server_settings};

/// The state on this machine, without the clients.
pub fn local(
    paths: &Paths,
    cluster: &Cluster,
    timeout: Duration,
    allow_stale: bool,
) -> Result<Archive> {
    explain_bus_errors().context("cannot handle SIGBUS")?;
    let (taken, mut stores) = (now(), Stores::new(paths, cluster));
    let (content, may_be_stale) =
        hosts::newest_state(paths, cluster, &mut stores, timeout, allow_stale)?;
    let mut archive = archive_of((paths, cluster), &stores, &content, taken)?;
    archive.header.may_be_stale = may_be_stale;
    Ok(archive)
}

pub(crate) fn read_whole(path: &Path) -> Result<Zeroizing<Vec<u8>>> {
    let read = || -> io::Result<_> {
        let file = open_regular(path)?;
        let length = file.metadata()?.len();
        if length > MAX_FILE_BYTES {
            return Err(ErrorKind::FileTooLarge.into());
        }
        let mut bytes = Zeroizing::new(Vec::with_capacity(length as usize));
        file.take(length).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    read().with_context(|| format!("cannot read {}", path.display()))
}

/// Creates the file atomically, with mode 0600. Returns its size.
pub fn save(archive: &Archive, parent: &Path, path: &Path) -> io::Result<u64> {
    save_with(parent, path, |file| archive.write(file))
}

/// The same for whatever `write` writes.
pub fn save_with(
    parent: &Path,
    path: &Path,
    write: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<u64> {
    let file = tempfile::Builder::new().prefix(".difato-backup-").tempfile_in(parent)?;
    write(file.as_file())?;
    file.as_file().sync_all()?;
    let bytes = file.persist_noclobber(path)?.metadata()?.len();
    sync_parent(parent).map(|()| bytes)
}

/// The folder in which `target` is to be created.
pub fn parent_of(target: &Path) -> Result<&Path> {
    let parent = target.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    if !parent.is_dir() {
        return Err(bad_input(format!("there is no folder {}; create it first", parent.display())));
    }
    Ok(parent)
}

pub fn exists(target: &Path) -> anyhow::Error {
    let at = target.display();
    bad_input(format!("{at} exists already and was not changed; choose another name"))
}

pub fn cannot_create(target: &Path, error: &io::Error) -> anyhow::Error {
    let (at, kind) = (target.display(), error.kind());
    match kind {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
            anyhow::anyhow!("cannot create {at}: {kind}; free some space, or use another disk")
        }
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
            bad_input(format!("cannot create {at}: {kind}; choose a folder that you can write to"))
        }
        ErrorKind::ResourceBusy => bad_input(format!(
            "cannot replace {at}, a mount point or the current folder; name a new folder inside it"
        )),
        _ => anyhow::anyhow!("cannot create {at}: {error}"),
    }
}

pub fn now() -> Micros {
    Micros(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64)
}

pub fn date(micros: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_micros(micros)).to_string()
}

fn archive_of(
    (paths, cluster): (&Paths, &Cluster),
    stores: &Stores,
    content: &Content,
    taken: Micros,
) -> Result<Archive> {
    let header = Header {
        taken_us: taken.0,
        may_be_stale: false,
        guests: stores.guests(),
        owner: stores.owner(),
        clients: None,
        keys: Vec::new(),
        publics: clients::first_publics(paths, cluster),
        always_sync_first: server_settings::always_syncs_first(paths),
        server_settings: server_settings::of_host(paths),
        knows_lost_lines: true,
        noted_programs: crate::programs::noted(paths, cluster),
    };
    Ok(Archive {
        format: Format::Two,
        header,
        config: ClusterText::load(paths)?,
        key_contents: Vec::new(),
        snapshot: Snapshot::initial(&cluster.id(), cluster.n(), content),
    })
}
