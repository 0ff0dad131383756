//! Confines the process that is about to become QEMU, with Landlock and seccomp (X7).
//!
//! The guest in the virtual machine may be an attacker's, and may take over QEMU. QEMU runs as the
//! user of the trusted host agent, and its own option `-sandbox` still allows files and sockets.
//! Without this jail, such a guest could read the host's keys.
//!
//! In the jail, QEMU can read only the system's programs and libraries and the files of its own
//! machine. It can write only `/dev/kvm`, the guest's disk and the *write file*, in which the guest
//! passes data to its host. If any step fails, QEMU does not start.
//!
//! `docs/internals/protocol` has the rules that labels such as X7 name, and a glossary.

use std::error::Error;
use std::fs::File;
use std::os::fd::IntoRawFd;
use std::path::{Path, PathBuf};
use std::{env, io};

use caps::CapSet;
use landlock::{
    ABI, Access, AccessFs, CompatLevel, Compatible, Ruleset, RulesetAttr, RulesetCreated,
    RulesetCreatedAttr, RulesetError, Scope, path_beneath_rules,
};
use nix::unistd::{dup, dup2_stdin, dup2_stdout};
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;

use super::{IMAGE_VARIABLE, KVM, archive, filter};

/// The variable with which the guard asks its child to enter the jail. It holds the server's id.
pub(super) const SERVER_VARIABLE: &str = "DIFATO_MACHINE_OF";
/// Where QEMU finds its libraries and its firmware.
const SYSTEM: [&str; 4] = ["/usr", "/lib", "/lib64", "/etc/ld.so.cache"];

/// A Landlock ruleset that allows nothing yet. The jail relies on Landlock's first version, so this
/// fails without it. The restrictions of later versions are used where the kernel has them.
fn ruleset() -> Result<RulesetCreated, RulesetError> {
    Ruleset::default()
        .set_compatibility(CompatLevel::HardRequirement)
        .handle_access(AccessFs::from_all(ABI::V1))?
        .set_compatibility(CompatLevel::BestEffort)
        .handle_access(AccessFs::from_all(ABI::V3))?
        .scope(Scope::from_all(ABI::V6))?
        .create()
}

/// Checks that the jail would hold on this host. The error completes the sentence "the wall `vm`
/// needs ...".
pub(super) fn check(paths: &Paths) -> Result<(), &'static str> {
    filter::for_this_process(0).map_err(|_| "an x86-64 (amd64) processor; use the sandbox here")?;
    ruleset().map_err(|_| "Landlock; boot Linux 5.13 or newer with `landlock` in `lsm=`")?;
    // QEMU may read everything under `SYSTEM`, so no secret may lie there, even behind a link.
    let keys = paths.keys().read_dir().into_iter().flatten().flatten().map(|file| file.path());
    let mut private = keys.chain([paths.dir().into()]).filter_map(|path| path.canonicalize().ok());
    if private.any(|path| SYSTEM.iter().any(|open| path.starts_with(open))) {
        return Err("the folder and its keys outside /usr and /lib, which QEMU reads; move them");
    }
    Ok(())
}

/// Puts this process into the jail, in which it can still execute `program`. Does nothing without
/// [`SERVER_VARIABLE`], because every sandboxed child of the guard passes through here.
///
/// Only descriptors 0 to 2 may be open, so that the next two get the numbers that QEMU expects.
pub(crate) fn enter(program: &Path) -> Result<(), Box<dyn Error + Send + Sync>> {
    let Ok(me) = env::var(SERVER_VARIABLE) else { return Ok(()) };
    let here = Paths::new(".");
    let me = ServerId(me.parse()?);
    // The guard passes two sockets as standard input and output: the host agent's doorbell, and the
    // port to the relay. They move to descriptors 3 and 4, and stay open.
    let _ = [dup(io::stdin())?.into_raw_fd(), dup(io::stdout())?.into_raw_fd()];
    // The machine's console then reads nothing, and writes to the guest's log.
    dup2_stdin(File::open("/dev/null")?)?;
    dup2_stdout(io::stderr())?;
    let kernel = PathBuf::from(env::var_os(IMAGE_VARIABLE).unwrap_or_default()).join("vmlinuz");
    let programs = SYSTEM.map(Path::new).into_iter().chain([program]);
    let read = [kernel, archive(&here, me), here.read_file(me)];
    // Holes must not free the write file's blocks, which the host agent has reserved. If the file's
    // length is unknown, no hole is allowed.
    let holes_from = here.write_file(me).metadata().map_or(u64::MAX, |file| file.len());
    let written = [KVM.into(), here.write_file(me), here.snapshot_disk(me)];
    ruleset()?
        .add_rules(path_beneath_rules(programs, AccessFs::from_read(ABI::V1)))?
        .add_rules(path_beneath_rules(read, AccessFs::ReadFile))?
        .add_rules(path_beneath_rules(written, AccessFs::ReadFile | AccessFs::WriteFile))?
        .restrict_self()?;
    // A guard may run as root, and QEMU needs no capability. Landlock has set `no_new_privs`, so
    // even root does not get the capabilities back when it executes QEMU.
    caps::clear(None, CapSet::Permitted)?;
    // The filter comes last, because it forbids the calls that the steps above need.
    Ok(seccompiler::apply_filter(&filter::for_this_process(holes_from)?)?)
}
