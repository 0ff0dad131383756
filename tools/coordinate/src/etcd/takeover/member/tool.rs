//! Finds the program that restores a snapshot for a member: `etcdutl`, or `etcdctl` before 3.6.
//! It must be of etcd's own release, because it writes that release's files.

use std::env::split_paths;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use cluster_tools::error::bad_input;

use super::process::Process;
use super::system::{self, PATH, command, parent, run};
use crate::etcd::takeover::types::{Found, STATE_DIR, Starter, unrecognised};

/// The 4 of etcd 3.4, whose settings and snapshots are the oldest that are known here.
const OLDEST_RELEASE: u32 = 4;
/// The last release whose `etcdctl` can restore.
const LAST_WITH_ETCDCTL: u32 = 5;

pub(super) struct Tool(PathBuf);

impl Tool {
    /// For a static pod, the tool may be in the container, and go away with it.
    pub(super) fn for_running(process: &Process, starter: &Starter) -> Result<Tool> {
        let program = match starter {
            Starter::Unit(_) => process.program()?,
            Starter::StaticPod(_) => process.inside(&process.program()?),
        };
        Tool::beside(&program)
    }

    pub(super) fn for_stopped(found: &Found) -> Result<Tool> {
        match found.starter {
            Starter::Unit(_) => Tool::beside(&found.installed.program),
            Starter::StaticPod(_) => Tool::kept(),
        }
    }

    fn beside(etcd: &Path) -> Result<Tool> {
        let wanted = release(etcd, "--version").map_err(|why| {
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
        let fits = |path: &PathBuf| path.is_file() && release(path, "version").ok() == Some(wanted);
        paths.find(fits).map(Tool).ok_or_else(|| {
            bad_input(format!(
                "the way back needs {} of etcd 3.{wanted}, which is missing; install its package \
                 (etcd-client in Debian), or copy it to /usr/local/bin",
                names[0]
            ))
        })
    }

    /// Copies the tool out of the container, and checks that the copy runs.
    pub(super) fn keep(&self) -> Result<()> {
        let file =
            File::open(&self.0).with_context(|| format!("cannot read {}", self.0.display()))?;
        system::write(&kept_path(), file, 0o700)?;
        Tool::kept().map(drop)
    }

    fn kept() -> Result<Tool> {
        let path = kept_path();
        release(&path, "version").map_err(|why| {
            bad_input(format!("the way back needs etcd's etcdutl at {}: {why:#}", path.display()))
        })?;
        Ok(Tool(path))
    }

    pub(super) fn restore(&self, snapshot: &Path) -> Command {
        let mut restore = command(&self.0);
        restore.args(["snapshot", "restore"]).arg(snapshot);
        restore
    }
}

fn kept_path() -> PathBuf {
    Path::new(STATE_DIR).join("etcdutl")
}

/// The 5 of a program that prints `etcd Version: 3.5.30`.
fn release(program: &Path, argument: &str) -> Result<u32> {
    // etcd 3.4 runs on arm64 only with this variable.
    let text = run(command(program).arg(argument).env("ETCD_UNSUPPORTED_ARCH", "arm64"))?;
    let rest = text.split_whitespace().find_map(|word| word.strip_prefix("3."));
    let release = rest.and_then(|rest| rest.split('.').next()?.parse().ok());
    release.with_context(|| format!("{} is not of etcd 3", program.display()))
}
