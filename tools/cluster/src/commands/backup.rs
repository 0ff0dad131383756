//! `difato backup`: the files of a host go in, and one file with the cluster's state comes out.
//!
//! The command only reads. It trusts the hosts' read files, and nothing that a guest has written.
//!
//! | module | job |
//! |---|---|
//! | `hosts` | decides whether the local read files hold every answered request |
//! | `capture` | turns one read file and a snapshot into the cluster's state |
//! | `stores` | loads and verifies snapshots |
//! | `in_flight` | commits the batches whose votes are not in the read file yet |
//! | `remote` | fetches the state from another machine |
//! | `archive` | the format of the file |
//! | [`restore`] | `difato restore` |
//! | `planned` | the first state of a plan's generation |
//! | `read_file` | the first read file of a restored server |

mod archive;
pub mod args;
mod capture;
mod hosts;
mod in_flight;
mod limits;
pub(crate) mod planned;
mod read_file;
mod remote;
pub mod restore;
mod stores;

use std::io::{ErrorKind, IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use anyhow::{Context, Result};
use client::directory::Directory;
use nix::sys::signal::{SigSet, Signal};
use protocol::snapshot::{Content, Snapshot};
use serde_json::json;
use shared_registers::cluster::{Cluster, Paths, decode};
use shared_registers::ids::Micros;
use shared_registers::words::explain_bus_errors;
use zeroize::Zeroizing;

use self::archive::{Archive, Format, Header};
use self::limits::MAX_FILE_BYTES;
use self::stores::Stores;
use crate::cluster_text::ClusterText;
use crate::commands::backup::args::BackupArgs;
use crate::commands::generation::{admin, host};
use crate::commands::members;
use crate::error::bad_input;
use crate::files::{is_plain_name, open_regular, sync};
use crate::{cluster_text, output};

/// The public list of the clients.
const CLIENTS: &str = "clients.toml";

/// Runs `difato backup`.
pub fn run(args: &BackupArgs) -> Result<()> {
    let piped = args.file == Path::new("-");
    if piped && (args.json || io::stdout().is_terminal()) {
        return Err(bad_input("a backup to - needs a pipe or a file as its output, and no --json"));
    }
    if !piped && args.file.symlink_metadata().is_ok() {
        return Err(exists(&args.file));
    }
    let parent = parent_of(&args.file)?;
    let archive = collect(args)?;
    if piped {
        return archive.write(io::stdout().lock()).context("cannot write the backup");
    }
    finish_despite_signals()?;
    let at = args.file.display();
    let bytes = save(&archive, parent, &args.file).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => exists(&args.file),
        _ => cannot_create(&args.file, &error),
    })?;
    let (order, keys) = (archive.snapshot.delivered().0, archive.header.keys.len());
    output::print(&if args.json {
        json!({
            "file": at.to_string(), "bytes": bytes, "order": order, "key_files": keys,
            "taken": date(archive.header.taken_us), "may_be_stale": archive.header.may_be_stale,
        })
        .to_string()
    } else {
        format!(
            "Saved all requests up to number {order} and {keys} key files in {at} ({bytes} bytes)."
        )
    })
}

fn collect(args: &BackupArgs) -> Result<Archive> {
    let paths = Paths::new(&args.dir);
    let cluster = Cluster::load(&paths)?;
    let mut archive =
        if args.ssh { remote::fetch(&cluster, args)? } else { local(&paths, &cluster, args)? };
    let header = &mut archive.header;
    if header.may_be_stale {
        output::eprint("this backup may lack answered requests that only other hosts have");
    }
    // Read these last, so that they know every client that the state knows.
    let _lock = cluster_text::lock(&paths)?;
    let clients = Some(paths.dir().join(CLIENTS)).filter(|file| file.exists());
    let clients = clients.map(|file| decode(&read_whole(&file)?).map_err(bad_input)).transpose()?;
    let version = |text: &String| toml::from_str(text).map(|it: Directory| it.version).ok();
    header.clients = header.clients.take().into_iter().chain(clients).max_by_key(version);
    header.keys = if args.no_keys { Vec::new() } else { key_files(&paths)? };
    let contents = header.keys.iter().map(|name| read_whole(&paths.keys().join(name)));
    archive.key_contents = contents.collect::<Result<_>>().map_err(|error| {
        bad_input(format!("{error:#}; run the command as root, or with --no-keys"))
    })?;
    Ok(archive)
}

/// The state on this machine, without keys and clients.
fn local(paths: &Paths, cluster: &Cluster, args: &BackupArgs) -> Result<Archive> {
    explain_bus_errors().context("cannot handle SIGBUS")?;
    let (taken, mut stores) = (now(), Stores::new(paths, cluster));
    let (content, may_be_stale) = hosts::newest_state(paths, cluster, &mut stores, args)?;
    let mut archive = archive_of((paths, cluster), &stores, &content, taken)?;
    archive.header.may_be_stale = may_be_stale;
    Ok(archive)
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
        publics: members::first_publics(paths, cluster),
        always_sync_first: crate::server_settings::always_syncs_first(paths),
    };
    Ok(Archive {
        format: Format::Two,
        header,
        config: ClusterText::new(&read_whole(&paths.cluster_toml())?)?,
        key_contents: Vec::new(),
        snapshot: Snapshot::initial(&cluster.id(), cluster.n(), content),
    })
}

fn key_files(paths: &Paths) -> Result<Vec<String>> {
    let cannot = || format!("cannot list {}", paths.keys().display());
    let mut names = Vec::new();
    for entry in fs::read_dir(paths.keys()).with_context(cannot)? {
        names.extend(entry.with_context(cannot)?.file_name().into_string());
    }
    // The admin key stays offline, and a host's next key is for one use.
    let private = [admin::key_path(paths), host::next_path(paths)];
    let is_saved = |path: PathBuf| !path.is_dir() && !private.contains(&path);
    names.retain(|name| is_plain_name(name) && is_saved(paths.keys().join(name)));
    names.sort();
    Ok(names)
}

fn read_whole(path: &Path) -> Result<Zeroizing<Vec<u8>>> {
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
fn save(archive: &Archive, parent: &Path, path: &Path) -> io::Result<u64> {
    let file = tempfile::Builder::new().prefix(".difato-backup-").tempfile_in(parent)?;
    archive.write(file.as_file())?;
    file.as_file().sync_all()?;
    let bytes = file.persist_noclobber(path)?.metadata()?.len();
    sync_parent(parent).map(|()| bytes)
}

fn sync_parent(parent: &Path) -> io::Result<()> {
    match sync(parent) {
        // An unreadable folder cannot be synced. The kernel writes it soon anyway.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        synced => synced,
    }
}

/// The folder in which `target` is to be created.
fn parent_of(target: &Path) -> Result<&Path> {
    let parent = target.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    if !parent.is_dir() {
        return Err(bad_input(format!("there is no folder {}; create it first", parent.display())));
    }
    Ok(parent)
}

fn exists(target: &Path) -> anyhow::Error {
    let at = target.display();
    bad_input(format!("{at} exists already and was not changed; choose another name"))
}

fn cannot_create(target: &Path, error: &io::Error) -> anyhow::Error {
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

/// From here on the command runs to its end, so that no temporary file with keys stays behind.
fn finish_despite_signals() -> Result<()> {
    let signals = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGXFSZ];
    SigSet::from_iter(signals).thread_block().context("cannot block signals")
}

pub(crate) fn now() -> Micros {
    Micros(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64)
}

pub(crate) fn date(micros: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_micros(micros)).to_string()
}
