//! `difato backup`: the files of a host go in, and one file with the cluster's state comes out.

pub mod args;
mod check;
pub mod restore;
mod same_keys;
mod trial;

use std::io;
use std::io::{ErrorKind, IsTerminal};
use std::path::Path;

use anyhow::{Context, Result};
use cluster_folder::state::archive::Archive;
pub use cluster_folder::state::decoding::use_decoders;
use cluster_folder::state::{cannot_create, date, exists, parent_of, save};
use cluster_folder::{Folder, registers, state};
use nix::sys::signal::{SigSet, Signal};
use serde_json::json;
use shared_registers::cluster::{Cluster, Paths};

use crate::commands::backup::args::BackupArgs;
use crate::error::bad_input;
use crate::health::operator_folder;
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
    operator_folder::remind(dir);
    if piped {
        archive.write(io::stdout().lock()).context("cannot write the backup")?;
        return trial::run(&mut archive, &folder).map(drop);
    }
    let blocked = finish_despite_signals()?;
    let at = args.file.display();
    let bytes = save(&archive, parent, &args.file).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => exists(&args.file),
        _ => cannot_create(&args.file, &error),
    })?;
    blocked.thread_unblock().context("cannot unblock signals")?;
    let is_loaded = trial::run(&mut archive, &folder)?;
    let (order, keys) = (archive.snapshot.delivered().0, archive.header.keys.len());
    output::print(&if args.json {
        json!({
            "file": at.to_string(), "bytes": bytes, "order": order, "key_files": keys,
            "taken": date(archive.header.taken_us), "may_be_stale": archive.header.may_be_stale,
            "state_loaded": is_loaded,
        })
        .to_string()
    } else {
        format!(
            "Saved all requests up to number {order} and {keys} key files in {at} ({bytes} bytes)."
        )
    })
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
    if !args.no_keys {
        archive.take_keys_of(&folder).map_err(|error| {
            bad_input(format!("{error:#}; run the command as root, or with --no-keys"))
        })?;
    }
    Ok((archive, folder.unlock()))
}

/// Blocks the signals that it returns, so that no temporary file with keys stays behind.
fn finish_despite_signals() -> Result<SigSet> {
    let signals = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGXFSZ];
    let signals = SigSet::from_iter(signals);
    signals.thread_block().map(|()| signals).context("cannot block signals")
}
