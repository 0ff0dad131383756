//! The wall `vm`: runs a server's guest in a virtual machine without a network card (X1 to X11).
//!
//! The *guest* is the process that an attacker may control, and a *wall* keeps it from the trusted
//! host. In the [sandbox](crate::sandbox) alone, the guest makes system calls to the host's kernel.
//! In a machine it has a kernel of its own, and a guest that takes over QEMU is still in QEMU's
//! jail.
//!
//! This wall builds on the sandbox, which runs the guest's program twice. With [`IMAGE_VARIABLE`]
//! set, the run that prepares also writes the machine's boot [`archive`]. The run that serves is
//! then the *relay*, which carries the machine's connections over a serial port.
//!
//! Only a machine under KVM and inside the jail counts as a wall. So a server refuses to start on a
//! host that lacks either, and the checks here tell the operator what to do (X8).
//!
//! | module | job |
//! |---|---|
//! | `run` | starts QEMU once the host agent is there, and notices the end of either |
//! | `kvm_errors` | notices that QEMU has paused the machine after an error of KVM |
//! | `program` | finds QEMU, and asks what it can do |
//! | `qemu` | QEMU's command line |
//! | `jail`, `filter` | confine QEMU with Landlock and seccomp |
//!
//! `docs/internals/protocol` has the rules that labels such as X11 name, and a glossary.

mod filter;
pub(crate) mod jail;
pub(crate) mod kvm_errors;
mod program;
mod qemu;
pub(crate) mod run;

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use shared_registers::cluster::{ConfigError, Paths, ServerSettings};
use shared_registers::ids::ServerId;

/// The variable that names the image's folder for the processes on the host: the guest's program
/// while it prepares or relays, and the jail.
pub const IMAGE_VARIABLE: &str = "DIFATO_MACHINE_IMAGE";
/// The variable that the guest gets inside a machine. It holds four numbers: the guest's memory,
/// the milliseconds between its signs of life, 1 if the machine is emulated, and the most memory
/// that any later guest gets.
pub const INIT_VARIABLE: &str = "DIFATO_MACHINE";
/// The first byte from a program that prepares a machine. It differs from the sandbox's
/// [`HELLO`](crate::sandbox::HELLO), so that the guard can tell a program that is too old for this
/// wall.
pub const HELLO: u8 = 2;
/// The image of the package `difato-guest-image`.
pub const INSTALLED_IMAGE: &str = "/usr/lib/difato/image";
/// The cluster's folder in a machine.
pub const FOLDER: &str = "/run/difato";
const KVM: &str = "/dev/kvm";

/// What runs a guest's machine on this host.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Machine {
    /// QEMU's program.
    pub qemu: PathBuf,
    /// The folder with the kernel and its modules.
    pub image: PathBuf,
    /// Whether QEMU emulates the processor in place of using KVM. The emulator does not count as a
    /// wall, so only trial clusters use it (X8).
    pub is_emulated: bool,
    /// QEMU can leave out the keyboard's controller from version 7.0 on.
    can_omit_keyboard: bool,
}

impl Machine {
    /// Finds QEMU and the image, and checks that this host can jail QEMU. The image is the one that
    /// `server.toml` names, or else `default_image`.
    ///
    /// KVM is left to [`check_kvm`], because a trial cluster may fall back to the emulator.
    pub fn find(paths: &Paths, default_image: &Path) -> Result<Machine, ConfigError> {
        let refused = |why: &str| ConfigError(format!("the wall `vm` needs {why}"));
        jail::check(paths).map_err(refused)?;
        let qemu = program::find().map_err(|why| refused(&why))?;
        let can_omit_keyboard = program::lists(&qemu, "-machine q35,help", "i8042");
        let named = ServerSettings::load(paths)?.image;
        if named.as_deref().is_some_and(Path::is_relative) {
            return Err(refused("an absolute path as the `image` in server.toml"));
        }
        let image = named.as_deref().unwrap_or(default_image);
        let found = File::open(image.join("vmlinuz")).and_then(|_| image.canonicalize());
        let advice = if image == Path::new(INSTALLED_IMAGE) {
            program::advice().image
        } else {
            "name a folder with the file vmlinuz, such as /opt/difato-guest-image"
        };
        let missing = |why| refused(&format!("an image in {} ({why}); {advice}", image.display()));
        Ok(Machine { qemu, image: found.map_err(missing)?, is_emulated: false, can_omit_keyboard })
    }
}

/// Fails unless this process may use KVM.
pub fn check_kvm() -> Result<(), ConfigError> {
    let Err(error) = File::options().read(true).write(true).open(KVM) else { return Ok(()) };
    let advice = match error.kind() {
        ErrorKind::PermissionDenied => {
            "run `sudo usermod -aG kvm $USER` and log in again; that group must own the device"
        }
        _ => "switch virtualisation on in the firmware, or nested virtualisation in a cloud",
    };
    Err(ConfigError(format!("the wall `vm` needs {KVM} ({}); {advice}", error.kind())))
}

/// The path of the archive (initramfs) that a machine boots with. The archive includes the guest's
/// keys.
pub fn archive(paths: &Paths, me: ServerId) -> PathBuf {
    paths.run().join(format!("initramfs-{me}"))
}
