//! Keeps a power failure from looking like an attack. The write file is never synced, so it may
//! hold torn frames after a reboot. The host checks and drops them like any others. This module
//! takes those drops out of the counters again, where they would accuse the guest.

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

    /// Resets the counters if the frames may be torn. Returns whether more of them wait.
    pub(super) fn excuse(&self, host: &MappedHost) -> bool {
        if !self.damaged && self.boot == host.registers().header(read::BOOT) {
            return false;
        }
        self.counts.iter().for_each(|(word, count)| self.file.store(*word, *count, Relaxed));
        host.registers().has_frames()
    }
}
