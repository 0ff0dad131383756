//! `difato backup`: the files of a host go in, and one file with the cluster's state comes out.

pub mod args;
mod check;
pub mod restore;
mod same_keys;
mod trial;
mod unsaved_keys;

use std::io;
use std::io::{ErrorKind, IsTerminal};
use std::path::Path;

use anyhow::{Context, Result};
use cluster_folder::state::archive::Archive;
use cluster_folder::state::backup::Backup;
pub use cluster_folder::state::decoding::use_decoders;
use cluster_folder::state::{cannot_create, date, exists, parent_of};
use cluster_folder::{Folder, registers, state};
use nix::sys::signal::{SigSet, Signal};
use serde_json::json;
use shared_registers::cluster::{Cluster, Paths};

use crate::commands::backup::args::BackupArgs;
use crate::error::bad_input;
use crate::{catch_up, output, remote};

/// Runs `difato backup`.
pub fn run(args: &BackupArgs) -> Result<()> {
    let Some(dir) = args.dir.as_ref().filter(|_| !args.check) else { return check::run(args) };
    let piped = args.file == Path::new("-");
    if piped && (args.json || io::stdout().is_terminal()) {
        return Err(bad_input("a backup to - needs a pipe or a file as its output, and no --json"));
    }
    if !piped && args.file.symlink_metadata().is_ok() {
        return Err(exists(&args.file));
    }
    let parent = parent_of(&args.file)?;
    if args.ssh {
        catch_up::try_compare(dir);
    }
    let (mut archive, folder) = collect(dir, args)?;
    let bytes = if piped { stream(&archive).map(|()| 0)? } else { save(&archive, parent, args)? };
    let facts = trial::run(&mut archive, &folder)?.filter(|facts| facts.is_loaded);
    if !piped {
        output::print(&summary(args, &archive, bytes, facts.is_some()))?;
    }
    let encrypted = facts.map(|facts| facts.encrypted);
    unsaved_keys::check(&folder, &Backup::cut(archive, None)?, encrypted)
}

fn stream(archive: &Archive) -> Result<()> {
    // A backup holds no key, so a file whose mode cannot be changed is no reason to go without.
    let _ = output::make_private();
    archive.stream_checked(&output::stdout_file()?).context("cannot write the backup")
}

/// Returns the size of the file.
fn save(archive: &Archive, parent: &Path, args: &BackupArgs) -> Result<u64> {
    let blocked = finish_despite_signals()?;
    let bytes = archive.save_checked(parent, &args.file).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => exists(&args.file),
        _ => cannot_create(&args.file, &error),
    })?;
    blocked.thread_unblock().context("cannot unblock signals")?;
    Ok(bytes)
}

fn summary(args: &BackupArgs, archive: &Archive, bytes: u64, is_loaded: bool) -> String {
    let (at, order) = (args.file.display(), archive.snapshot.delivered().0);
    if !args.json {
        return format!(
            "Saved all requests up to number {order} in {at} ({bytes} bytes).\n\
             It holds no keys. A restore takes them from the saved keys or the cluster folder."
        );
    }
    let result = json!({
        "file": at.to_string(), "bytes": bytes, "order": order,
        "key_files": archive.header.keys.len(), "taken": date(archive.header.taken_us),
        "may_be_stale": archive.header.may_be_stale, "state_loaded": is_loaded,
    });
    result.to_string()
}

fn collect(dir: &Path, args: &BackupArgs) -> Result<(Archive, Folder)> {
    let paths = Paths::new(dir);
    let cluster = Cluster::load(&paths)?;
    if registers::histories_differ(&paths, &cluster) {
        output::eprint(
            "the servers' histories differ, and a backup holds only one; see `difato status`",
        );
    }
    let mut archive = if args.ssh {
        remote::backup::fetch(&cluster, args.timeout, args.allow_stale)?
    } else {
        state::local(&paths, &cluster, args.timeout, args.allow_stale)?
    };
    if archive.header.may_be_stale {
        output::eprint("this backup may lack answered requests that only other hosts have");
    }
    // Read these last, so that they know every client that the state knows.
    let folder = Folder::lock(dir)?;
    if args.ssh {
        archive.take_settings_of(&folder)?;
    }
    if !archive.take_clients_of(&folder)? {
        output::eprint(
            "the host has a newer client list than this folder, and a restore needs that; run \
             `difato client apply` here with the newest keys/clients.key",
        );
    }
    Ok((archive, folder.unlock()))
}

/// Blocks the signals that it returns, so that no temporary file with keys or data stays behind.
fn finish_despite_signals() -> Result<SigSet> {
    let signals = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGXFSZ];
    let signals = SigSet::from_iter(signals);
    signals.thread_block().map(|()| signals).context("cannot block signals")
}
