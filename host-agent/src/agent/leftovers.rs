//! Keeps a power failure from looking like an attack.
//!
//! A guest passes frames to its host through the *write file*. That file is never synced, so it may
//! hold torn frames after a reboot. The host checks and drops them like any others, and counts the
//! drops in its *read file*, where they would accuse the guest of being compromised.
//!
//! So this module saves those counters before the start, and restores them until the write file has
//! been empty once. It changes only counters, and never what the host admits.

use std::fs::{self, File};
use std::sync::atomic::Ordering::Relaxed;

use shared_registers::cluster::Paths;
use shared_registers::host_side::Counter;
use shared_registers::layout::{DropReason, Geometry, read};
use shared_registers::words::{MappedReadWrite, Words, WordsMut};

use crate::net::MappedHost;

/// The register files as the last host agent left them.
pub(super) struct Leftovers {
    file: MappedReadWrite,
    /// The boot of the machine in which the last agent ran.
    boot: u64,
    /// The write file is missing, or has the wrong size.
    damaged: bool,
    /// Word and value of each counter of bad frames.
    counts: Vec<(usize, u64)>,
}

impl Leftovers {
    /// Call this before the files are opened. Returns `None` without a whole read file.
    pub(super) fn find(paths: &Paths, geometry: Geometry) -> Option<Leftovers> {
        let file = File::options().read(true).write(true).open(paths.read_file(geometry.server));
        let file = MappedReadWrite::map(&file.ok()?).ok()?;
        geometry.check_read(&file).ok()?;
        let size = fs::metadata(paths.write_file(geometry.server)).map(|write| write.len());
        let others = [Counter::BadHead, Counter::OrderMacFailed].map(|counter| counter as usize);
        let counters = DropReason::ALL.map(Counter::dropped).into_iter().chain(others);
        let words = counters.map(|counter| read::COUNTERS + counter);
        Some(Leftovers {
            boot: file.load(read::BOOT, Relaxed),
            damaged: size.ok() != Some(geometry.write_file_bytes()),
            counts: words.map(|word| (word, file.load(word, Relaxed))).collect(),
            file,
        })
    }

    /// Restores the counters if the frames may be torn. Returns whether more such frames wait, so
    /// that the caller must call again.
    pub(super) fn excuse(&self, host: &MappedHost) -> bool {
        // Without a reboot, an intact write file has lost no page. A bad frame is then the guest's
        // fault, and stays counted.
        if !self.damaged && self.boot == host.registers().header(read::BOOT) {
            return false;
        }
        self.counts.iter().for_each(|(word, count)| self.file.store(*word, *count, Relaxed));
        host.registers().has_frames()
    }
}
