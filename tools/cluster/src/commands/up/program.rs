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
use guard::program_note;
use nix::unistd::{AccessFlags, access};
use shared_registers::cluster::{ClientAuth, Cluster, Durability, Limits, Paths, ProgramDigest};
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
            supervisor::Program { path, fault: None, standalone: true, subcommand: None }
        }
        (Some(named), given) => {
            let path = provide(paths, cluster, named, given)?;
            if given.is_none() {
                let short = named.short();
                output::eprint_nonblocking(&format!(
                    "running the folder's copy of the program {short}"
                ));
            }
            // Every program accepts this subcommand, and with one the guest gets its wall.
            let subcommand = Some("guest-replica");
            supervisor::Program { path, fault: None, standalone: false, subcommand }
        }
    };
    Ok(ServerId::all(cluster.n()).map(|id| (id, program.clone())).collect())
}

/// Lets any program start on the data of the folder's servers (J11).
pub(super) fn forget_notes(paths: &Paths, cluster: &Cluster) -> Result<()> {
    // The guests of a `cluster up` that still runs must keep their notes.
    let _processes = Folder::lock_processes(paths)?;
    Ok(ServerId::all(cluster.n()).try_for_each(|id| program_note::forget(paths, id))?)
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
        // The advice would delete the folder under a `cluster up` that still runs.
        drop(Folder::lock_processes(paths)?);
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
    // Only a trial has all servers in its folder. Any other folder holds the keys of real machines.
    let folder = Folder { paths: paths.clone(), cluster: cluster.clone() };
    if !runs_here(cluster) || folder.servers().count() < cluster.n() {
        return format!("{cause}; change the program with `difato cluster change --guest {guest}`");
    }
    let keep = format!(
        "to keep the data, take a backup, and run `difato restore BACKUP --dir NEW --guest {guest} \
         --replay`"
    );
    let real = paths.dir().canonicalize().unwrap_or(paths.dir().into());
    if other.path.canonicalize().is_ok_and(|program| program.starts_with(&real)) {
        return format!("{cause}; {keep}; for a fresh cluster, run `difato cluster init` anew");
    }
    // `rm` refuses a name such as `.`, and would not remove the folder behind a link.
    let given: PathBuf = paths.dir().components().collect();
    let is_plain = given.file_name().is_some() && !given.is_symlink();
    let dir = quote_path(if is_plain { &given } else { &real });
    let flags = init_flags(paths, cluster);
    format!(
        "{cause}; {keep}; to delete this cluster and get a fresh one, run:\n  rm -r {dir} && difato \
         cluster init {dir} --guest {guest}{flags} && difato cluster up {dir} --guest {guest}"
    )
}

/// The flags of `cluster init` for the cluster's settings, as far as they are not the defaults.
fn init_flags(paths: &Paths, cluster: &Cluster) -> String {
    let (limits, usual) = (cluster.limits, Limits::default());
    let flags = [
        (cluster.f != 1, format!("--f {}", cluster.f)),
        (cluster.clients != DEFAULT_CLIENTS, format!("--clients {}", cluster.clients)),
        (matches!(with_wall_vm(paths), Ok(Some(_))), "--wall vm".to_owned()),
        (limits.durability == Durability::Process, "--durability process".to_owned()),
        (cluster.client_auth == ClientAuth::Signature, "--client-auth signature".to_owned()),
        (cluster.timing.spin_us > 0, format!("--spin-us {}", cluster.timing.spin_us)),
        (
            limits.retain_messages != usual.retain_messages,
            format!("--retain-messages {}", limits.retain_messages),
        ),
        (
            limits.retain_bytes != usual.retain_bytes,
            format!("--retain-bytes {}", limits.retain_bytes),
        ),
    ];
    let needed = flags.into_iter().filter(|(is_needed, _)| *is_needed);
    needed.fold(String::new(), |line, (_, flag)| line + " " + &flag)
}
