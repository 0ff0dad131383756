//! Finds the program that restores a snapshot for a member: `etcdutl`, or `etcdctl` before 3.6.
//! It must be of etcd's own release, because it writes that release's files.

use std::env::split_paths;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use cluster_tools::error::bad_input;

use super::process::Process;
use super::system::{self, Account, PATH, command_as, parent, run};
use crate::etcd::takeover::types::{Found, STATE_DIR, Starter, unrecognised};

/// The 4 of etcd 3.4, whose settings and snapshots are the oldest that are known here.
const OLDEST_RELEASE: u32 = 4;
/// The last release whose `etcdctl` can restore.
const LAST_WITH_ETCDCTL: u32 = 5;

pub(super) struct Tool {
    path: PathBuf,
    /// A unit's programs run as etcd's user and group, who may be able to change them.
    pub(super) account: Option<Account>,
}

impl Tool {
    /// For a static pod, the tool may be in the container, and go away with it.
    pub(super) fn for_running(
        process: &Process,
        starter: &Starter,
        owner: Account,
    ) -> Result<Tool> {
        match starter {
            Starter::Unit(_) => Tool::beside(&process.program()?, Some(owner)),
            Starter::StaticPod(_) => Tool::beside(&process.inside(&process.program()?), None),
        }
    }

    pub(super) fn for_stopped(found: &Found) -> Result<Tool> {
        match found.starter {
            Starter::Unit(_) => Tool::beside(&found.installed.program, Some(found.installed.owner)),
            Starter::StaticPod(_) => Tool::kept(),
        }
    }

    fn beside(etcd: &Path, account: Option<Account>) -> Result<Tool> {
        let wanted = release(etcd, "--version", account).map_err(|why| {
            bad_input(format!("etcd could not start again: {why:#}; install it again"))
        })?;
        if wanted < OLDEST_RELEASE {
            return Err(unrecognised(format!("etcd 3.{wanted} is older than 3.{OLDEST_RELEASE}")));
        }
        let names = match wanted {
            OLDEST_RELEASE => &["etcdctl"][..],
            LAST_WITH_ETCDCTL => &["etcdutl", "etcdctl"],
            _ => &["etcdutl"],
        };
        let folders = [parent(etcd).to_owned()].into_iter().chain(split_paths(PATH));
        let mut paths = folders.flat_map(|folder| names.iter().map(move |name| folder.join(name)));
        let fits = |path: &PathBuf| {
            path.is_file() && release(path, "version", account).ok() == Some(wanted)
        };
        paths.find(fits).map(|path| Tool { path, account }).ok_or_else(|| {
            bad_input(format!(
                "a hand-back needs {} of etcd 3.{wanted}, which is missing; install its package \
                 (etcd-client in Debian), or copy it to /usr/local/bin",
                names[0]
            ))
        })
    }

    /// Copies the tool out of the container, and checks that the copy runs.
    pub(super) fn keep(&self) -> Result<()> {
        let file = File::open(&self.path)
            .with_context(|| format!("cannot read {}", self.path.display()))?;
        system::write(&kept_path(), file, 0o700)?;
        Tool::kept().map(drop)
    }

    fn kept() -> Result<Tool> {
        let path = kept_path();
        release(&path, "version", None).map_err(|why| {
            bad_input(format!("a hand-back needs etcd's etcdutl at {}: {why:#}", path.display()))
        })?;
        Ok(Tool { path, account: None })
    }

    pub(super) fn restore(&self, snapshot: &Path) -> Command {
        let mut restore = command_as(&self.path, self.account);
        restore.args(["snapshot", "restore"]).arg(snapshot);
        restore
    }
}

/// Copies etcd's own program out of its container, for the trial before a hand-back. One that does
/// not run outside is not kept.
pub(super) fn keep_etcd(process: &Process) -> Result<()> {
    system::write(&kept_etcd(), File::open(process.entry("exe"))?, 0o700)?;
    release(&kept_etcd(), "--version", None).map(drop).or_else(|_| system::remove(&kept_etcd()))
}

pub(super) fn kept_etcd() -> PathBuf {
    Path::new(STATE_DIR).join("etcd")
}

fn kept_path() -> PathBuf {
    Path::new(STATE_DIR).join("etcdutl")
}

/// The 5 of a program that prints `etcd Version: 3.5.30`.
fn release(program: &Path, argument: &str, account: Option<Account>) -> Result<u32> {
    // etcd 3.4 runs on arm64 only with this variable.
    let text =
        run(command_as(program, account).arg(argument).env("ETCD_UNSUPPORTED_ARCH", "arm64"))?;
    let rest = text.split_whitespace().find_map(|word| word.strip_prefix("3."));
    let release = rest.and_then(|rest| rest.split('.').next()?.parse().ok());
    release.with_context(|| format!("{} is not of etcd 3", program.display()))
}
