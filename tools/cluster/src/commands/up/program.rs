//! Chooses what the guests of `cluster up` run (J2).
//!
//! A program changes only with a generation, and this command cannot seal a cluster. So it refuses
//! a rebuilt program, and tells a developer how to get a fresh cluster for it.

use std::path::{Path, PathBuf};

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::programs::Program;
use cluster_folder::server_settings::with_wall_vm;
use cluster_folder::shell::quote_path;
use nix::unistd::{AccessFlags, access};
use shared_registers::cluster::{Cluster, Paths, ProgramDigest};
use shared_registers::ids::ServerId;

use crate::error::Exit;
use crate::local::guest::{find, runs_here};
use crate::local::new_cluster::DEFAULT_CLIENTS;
use crate::local::supervisor::{self, Programs};
use crate::output;

/// The exit code for input that the user has to correct.
const BAD_INPUT: u8 = 2;

/// The programs of all guests, or none if they run the built-in one. `given` is that of `--guest`.
pub(super) fn choose(paths: &Paths, cluster: &Cluster, given: Option<&Path>) -> Result<Programs> {
    let program = match (cluster.program(), given) {
        (None, None) => return Ok(Programs::new()),
        (None, Some(name)) => {
            let path = find(name)?;
            output::eprint_nonblocking(
                "warning: this cluster does not name the program of --guest, so another version \
                 could undo answered requests; make clusters with `difato cluster init --guest`",
            );
            supervisor::Program { path, fault: None, standalone: true, subcommand: None }
        }
        (Some(named), given) => {
            let path = provide(paths, cluster, named, given)?;
            // Every program accepts this subcommand, and with one the guest gets its wall.
            let subcommand = Some("guest-replica");
            supervisor::Program { path, fault: None, standalone: false, subcommand }
        }
    };
    Ok(ServerId::all(cluster.n()).map(|id| (id, program.clone())).collect())
}

/// Returns the folder's copy of the `named` program, once that is intact and can be executed.
fn provide(
    paths: &Paths,
    cluster: &Cluster,
    named: ProgramDigest,
    given: Option<&Path>,
) -> Result<PathBuf> {
    let given = given.map(Program::read).transpose()?;
    if let Some(other) = given.as_ref().filter(|given| given.digest != named) {
        // An error is printed as one line, but a command to paste needs a line of its own.
        output::eprint(&refusal(paths, cluster, named, other));
        return Err(Exit::with(BAD_INPUT, String::new()));
    }
    let path = paths.program(named);
    let can_run = access(&path, AccessFlags::X_OK).is_ok();
    if !can_run || Program::find(paths, named).is_none() {
        let program = given.or_else(|| Program::find(paths, named));
        let program = program.ok_or_else(|| cluster_folder::programs::lacking(paths, named))?;
        Folder::lock_host(paths.dir())?.store_program(&program)?;
    }
    Ok(path)
}

fn refusal(paths: &Paths, cluster: &Cluster, named: ProgramDigest, other: &Program) -> String {
    let guest = quote_path(&other.path);
    let cause = format!(
        "this cluster runs the program {}, but {guest} is now {}, and could undo answered requests",
        named.short(),
        other.digest.short()
    );
    // Nobody should be advised to delete the folder of a cluster on real machines.
    if !runs_here(cluster) {
        return format!("{cause}; change the program with `difato cluster change --guest {guest}`");
    }
    // `rm` refuses a name such as `.`, and would remove only a link.
    let dir = paths.dir();
    let is_plain = dir.file_name().is_some() && !dir.is_symlink();
    let dir =
        quote_path(&if is_plain { dir.into() } else { dir.canonicalize().unwrap_or(dir.into()) });
    let mut flags = String::new();
    if cluster.f != 1 {
        flags += &format!(" --f {}", cluster.f);
    }
    if cluster.clients != DEFAULT_CLIENTS {
        flags += &format!(" --clients {}", cluster.clients);
    }
    if matches!(with_wall_vm(paths), Ok(Some(_))) {
        flags += " --wall vm";
    }
    format!(
        "{cause}; to keep the data, restore a backup with --guest and --replay; to delete this cluster \
         and get a fresh one, run:\n  rm -r {dir} && difato cluster init {dir} --guest \
         {guest}{flags} && difato cluster up {dir} --guest {guest}"
    )
}
