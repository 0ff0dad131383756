//! Boots a guest as the only process of a virtual machine. Takes the files and devices that the
//! host provides, and arranges them in [`FOLDER`] as a cluster folder. From then on, the guest runs
//! like an ordinary process.
//!
//! All guests use the same image. It holds only a kernel, a few modules and this program, which is
//! the init. It has no shell and no secret. Everything else comes from the host:
//!
//! | what | where the host puts it | where it is laid out |
//! |---|---|---|
//! | `cluster.toml` | `/given/cluster.toml` | `cluster.toml` |
//! | this guest's keys | `/given/guest.key` | `keys/guest-I.key` |
//! | write and read file | two `ivshmem-plain` devices, by slot | links in `registers/I` |
//! | doorbell | a virtio port named `difato.bell` | a link in `run` |
//! | disk for snapshots | a virtio disk with serial `difato.snapshots` | the link `snapshots/I` |
//!
//! The files come in a second archive, which the kernel unpacks after the image's. They do not use
//! fw_cfg, because the kernel rereads such a file from its start, byte by byte, for each page.
//!
//! The disk outlives the machine, and the guest that wrote it may have been compromised. The kernel
//! therefore reads no file system from it, and the store trusts none of its contents. Without a
//! disk, snapshots stay in memory and are lost when the machine stops.
//!
//! | module | job |
//! |---|---|
//! | `devices` | loads kernel modules and finds devices |
//! | `given` | reads the files from the host |
//! | `memory` | enables caching for the register files' memory |

pub(crate) mod devices;
pub(crate) mod given;
mod memory;

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sys::reboot::{RebootMode, reboot};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::{Pid, getpid, sync};
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;

/// Where a machine's cluster folder is laid out.
pub const FOLDER: &str = guard::machine::FOLDER;

/// Whether `vm/run-guest` says on the kernel's command line that QEMU emulates the processor.
pub(crate) fn is_emulated() -> bool {
    std::env::var_os("DIFATO_EMULATED").is_some_and(|value| value == "1")
}

/// Why a virtual machine cannot boot as a guest.
#[derive(Debug, thiserror::Error)]
pub enum VmError {
    /// This is not a machine's first process.
    #[error("--vm must run as process 1, the init of a guest's image; use --dir and --id instead")]
    NotInit,
    /// A system call failed.
    #[error("cannot {what}: {source}")]
    Step {
        /// The operation that failed.
        what: String,
        /// The system error.
        source: io::Error,
    },
    /// A device or file is missing.
    #[error("there is no {what}: start this machine with `vm/run-guest`")]
    Missing {
        /// What is missing.
        what: String,
    },
    /// A file from the host is invalid.
    #[error("{item} from the host is invalid: {why}")]
    Config {
        /// Which file.
        item: String,
        /// What is wrong with it.
        why: String,
    },
}

impl VmError {
    /// Returns a function that adds the failed operation to a system error.
    pub(crate) fn step<E: Into<io::Error>>(what: impl Into<String>) -> impl FnOnce(E) -> VmError {
        let what = what.into();
        move |error| VmError::Step { what, source: error.into() }
    }
}

/// Prepares a [machine](crate::machine) with a relay. Returns the path of the relay's port.
pub fn boot_without_network(me: ServerId) -> Result<PathBuf, VmError> {
    prepare_kernel()?;
    lay_out(&Paths::new(FOLDER), me)?;
    devices::port("difato.relay")
}

/// Mounts the kernel's file systems, and loads its modules.
pub(crate) fn prepare_kernel() -> Result<(), VmError> {
    if getpid() != Pid::from_raw(1) {
        return Err(VmError::NotInit);
    }
    mount_all()?;
    // `vm/run-guest` looks for this line when it tries an accelerator.
    tracing::info!("this machine has booted");
    raise_hard_limit()?;
    devices::load_modules()?;
    if let Err(error) = memory::cache() {
        // Reads of records then bypass the processor's cache, but stay correct.
        tracing::warn!("{error}; this guest still works, but much more slowly");
    }
    Ok(())
}

/// Raises the hard limit of open files to the kernel's maximum. The initial limit of process 1 is
/// lower than the number of connections that a guest may have.
fn raise_hard_limit() -> Result<(), VmError> {
    let raise = || -> io::Result<()> {
        let most = fs::read_to_string("/proc/sys/fs/nr_open")?;
        let most = most.trim().parse().map_err(io::Error::other)?;
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
        Ok(setrlimit(Resource::RLIMIT_NOFILE, soft, hard.max(most))?)
    };
    raise().map_err(VmError::step("raise the hard limit of open files"))
}

/// Powers the machine off.
pub fn power_off() {
    sync();
    let Err(error) = reboot(RebootMode::RB_POWER_OFF);
    tracing::error!("cannot power off: {error}");
}

fn mount_all() -> Result<(), VmError> {
    for (kind, at) in [("proc", "/proc"), ("sysfs", "/sys"), ("devtmpfs", "/dev")] {
        mount_one(kind, Path::new(at))?;
    }
    Ok(())
}

fn mount_one(kind: &str, at: &Path) -> Result<(), VmError> {
    let failed = || format!("mount {kind} at {}", at.display());
    fs::create_dir_all(at).map_err(VmError::step(failed()))?;
    let nothing = None::<&str>;
    mount(Some(kind), at, Some(kind), MsFlags::empty(), nothing).map_err(VmError::step(failed()))
}

/// Lays everything out as the folder of a cluster.
pub(crate) fn lay_out(paths: &Paths, me: ServerId) -> Result<(), VmError> {
    let registers = devices::registers()?;
    let bell = devices::port("difato.bell")?;
    let failed = || VmError::step(format!("set up {}", paths.dir().display()));
    let mut folders = DirBuilder::new();
    folders.recursive(true).mode(0o700);
    let snapshots = paths.snapshots(me);
    let all_snapshots = snapshots.parent().unwrap_or(&snapshots).to_owned();
    for folder in [paths.keys(), paths.registers(me), paths.run(), all_snapshots] {
        folders.create(folder).map_err(failed())?;
    }
    given::move_to(given::CLUSTER, &paths.cluster_toml())?;
    given::move_to(given::KEYS, &paths.guest_keys(me))?;
    // `vm/run-guest` gives none if the server's folder has none.
    let _ = given::move_to(given::FIRST_SETTINGS, &paths.dir().join(given::FIRST_SETTINGS));
    given::remove()?;
    let links = [
        (registers.write, paths.write_file(me)),
        (registers.read, paths.read_file(me)),
        (bell, paths.bell(me)),
    ];
    for (device, path) in links {
        symlink(device, path).map_err(failed())?;
    }
    if let Some(disk) = devices::disk() {
        return symlink(disk, snapshots).map_err(failed());
    }
    tracing::warn!(
        "this machine has no disk for snapshots: they stay in memory and are lost when it stops"
    );
    // By default tmpfs uses at most half of the memory. A full store only stops claims.
    mount_one("tmpfs", &snapshots)
}
