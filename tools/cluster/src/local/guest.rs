//! A user's program on this machine: finds the file of `--guest`, and tries it.

use std::env;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cluster_folder::programs::Program;
use cluster_folder::shell::quote_path;
use guest_replica::named::trial::{self, Trial, Unfit};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::unistd::{AccessFlags, access};
use shared_registers::cluster::Cluster;

use crate::addresses::is_local;
use crate::error::bad_input;

/// Whether all servers are on this machine, as those of a trial cluster are.
pub(crate) fn runs_here(cluster: &Cluster) -> bool {
    cluster.servers.iter().all(|server| is_local(&server.trusted))
}

/// Gives a program the trial that a host would give it (J6), for a server on this machine.
pub(crate) fn try_here(program: &Program, trial: Trial<'_>) -> Result<()> {
    program.check_processor(env::consts::ARCH, "this machine")?;
    run_trial(program, trial)?.map_err(|why| unfit(program, &why))
}

/// The same for servers on other machines. A program that cannot start here may still run there, so
/// only a program that starts can fail. Returns whether it has started.
pub(crate) fn try_for_others(program: &Program, trial: Trial<'_>) -> Result<bool> {
    match run_trial(program, trial)? {
        Ok(()) => Ok(true),
        Err(Unfit::DoesNotStart(_)) => Ok(false),
        Err(why) => Err(unfit(program, &why)),
    }
}

/// Asks a program whether clients may listen (N3). Returns `None` if it does not say.
pub(crate) fn order_is_public(program: &Program) -> Result<Option<bool>> {
    with_copy(program, trial::order_is_public)?.map_err(|why| unfit(program, &why))
}

fn run_trial(program: &Program, trial: Trial<'_>) -> Result<Result<(), Unfit>> {
    with_copy(program, |path| trial::run(path, trial))
}

fn with_copy<T>(program: &Program, run: impl FnOnce(&Path) -> T) -> Result<T> {
    // The user's file need not be executable, and no folder is made before the program has passed.
    let copy = memfd_create("program", MFdFlags::MFD_CLOEXEC).context("cannot copy the program")?;
    let mut copy = File::from(copy);
    copy.write_all(&program.bytes).context("cannot copy the program")?;
    Ok(run(Path::new(&format!("/proc/self/fd/{}", copy.as_raw_fd()))))
}

fn unfit(program: &Program, why: &Unfit) -> anyhow::Error {
    bad_input(format!("{} {why}", program.describe()))
}

/// Looks a name without a slash up in `PATH`, as a shell does, and then in the current folder.
pub(crate) fn find(name: &Path) -> Result<PathBuf> {
    let can_run = |path: &PathBuf| path.is_file() && access(path, AccessFlags::X_OK).is_ok();
    let search = env::var_os("PATH").filter(|_| name.parent() == Some(Path::new("")));
    let folders = search.iter().flat_map(env::split_paths).chain([".".into()]);
    folders.map(|folder| folder.join(name)).find(can_run).ok_or_else(|| {
        let word = quote_path(name);
        bad_input(if name.is_file() {
            format!("--guest {word} is not executable; run `chmod +x {word}`")
        } else {
            format!("there is no program {word}; build it, and give its file to --guest")
        })
    })
}
