//! Loads the image's kernel modules, and searches sysfs for the register memory, the doorbell and
//! the disk. Returns their paths.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::kmod::{ModuleInitFlags, finit_module};

use super::VmError;

/// The image's kernel modules, in the order of their names, which is the order to load them in.
const MODULES: &str = "/modules";
const PCI: &str = "/sys/bus/pci/devices";
const PORTS: &str = "/sys/class/virtio-ports";
/// `vendor:device` of shared memory as `ivshmem-plain` offers it, in BAR 2.
const SHARED_MEMORY: (&str, &str) = ("0x1af4", "0x1110");
/// The slots on the first PCI bus that tell the write file's device from the read file's.
const WRITE_SLOT: &str = "0000:00:10.0";
const READ_SLOT: &str = "0000:00:11.0";
const DISKS: &str = "/sys/block";
/// The serial number of the disk for snapshots.
const DISK_NAME: &str = "difato.snapshots";
/// How long to wait for a device to appear.
const PATIENCE: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(5);

/// The two register files' memory.
pub(super) struct Registers {
    pub(super) write: PathBuf,
    pub(super) read: PathBuf,
}

/// Loads the image's modules.
pub(super) fn load_modules() -> Result<(), VmError> {
    let list = || -> std::io::Result<Vec<PathBuf>> {
        fs::read_dir(MODULES)?.map(|entry| Ok(entry?.path())).collect()
    };
    let mut modules = list().map_err(VmError::step(format!("list {MODULES}")))?;
    modules.sort();
    for module in modules {
        let failed = || format!("load the module {}", module.display());
        let file = File::open(&module).map_err(VmError::step(failed()))?;
        // Without this option, the kernel warns about writes to model-specific registers.
        let sets_registers = module.to_string_lossy().ends_with("-msr.ko");
        let options = if sets_registers { c"allow_writes=on" } else { c"" };
        match finit_module(file, options, ModuleInitFlags::empty()) {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(error) => return Err(VmError::step(failed())(error)),
        }
    }
    Ok(())
}

/// Finds the register files, and turns their memory on.
pub(super) fn registers() -> Result<Registers, VmError> {
    let find = |slot: &str, name: &str| {
        let device = Path::new(PCI).join(slot);
        let says = |what: &str| fs::read_to_string(device.join(what)).unwrap_or_default();
        if (says("vendor").trim(), says("device").trim()) != SHARED_MEMORY {
            let what = format!("shared memory for the {name} file at {}", device.display());
            return Err(VmError::Missing { what });
        }
        fs::write(device.join("enable"), "1")
            .map_err(VmError::step(format!("enable the {name} file's memory")))?;
        // Not resource2_wc: stores must be seen in the order in which they are done.
        Ok(device.join("resource2"))
    };
    Ok(Registers { write: find(WRITE_SLOT, "write")?, read: find(READ_SLOT, "read")? })
}

/// Finds a port by its name. The console driver discovers ports asynchronously.
pub(super) fn port(wanted: &str) -> Result<PathBuf, VmError> {
    let look = || {
        let mut ports = fs::read_dir(PORTS).ok()?.filter_map(Result::ok);
        let named = |path: PathBuf| {
            let name = fs::read_to_string(path.join("name")).unwrap_or_default();
            (name.trim() == wanted).then_some(path)
        };
        let port = ports.find_map(|port| named(port.path()))?;
        Some(Path::new("/dev").join(port.file_name()?))
    };
    wait_for(look).ok_or_else(|| VmError::Missing { what: format!("virtio port {wanted}") })
}

/// Finds the snapshot disk, if there is a writable one. Its driver detects it while loading, so
/// there is no need to wait.
pub(super) fn disk() -> Option<PathBuf> {
    let disk = fs::read_dir(DISKS).ok()?.filter_map(Result::ok).find(|disk| {
        let serial = fs::read_to_string(disk.path().join("serial")).unwrap_or_default();
        serial.trim() == DISK_NAME
    })?;
    let path = Path::new("/dev").join(disk.file_name());
    File::options().read(true).write(true).open(&path).ok().map(|_| path)
}

/// Polls `look` until it returns a value or the time is up.
pub(crate) fn wait_for<T>(look: impl Fn() -> Option<T>) -> Option<T> {
    let end = Instant::now() + PATIENCE;
    loop {
        match look() {
            None if Instant::now() < end => thread::sleep(POLL_EVERY),
            seen => return seen,
        }
    }
}
