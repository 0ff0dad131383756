//! Enables caching for the register files' memory, by changing each processor's page attribute
//! table.
//!
//! Linux maps device memory as uncached. The register files are ordinary host memory, which all
//! their other users cache. On AMD processors, unlike on Intel's, KVM honours the guest's memory
//! type. Every word of a record would then cost a bus access.
//!
//! This module redefines that memory type as write-back, which also keeps stores in order. All
//! other devices of the machine are emulated, so the type does not affect them.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::VmError;

/// One folder for each processor, with its registers as a file (module `msr`).
const PROCESSORS: &str = "/dev/cpu";
/// The register that says what each of eight memory types means, one byte for each.
const PAGE_ATTRIBUTES: u64 = 0x277;
/// Uncached, unless other registers say otherwise: what Linux chooses for the memory of devices.
const UNCACHED: u8 = 7;
const WRITE_BACK: u8 = 6;

/// Makes device memory cached from now on.
pub(super) fn cache() -> Result<(), VmError> {
    let all = || -> io::Result<()> {
        for processor in fs::read_dir(PROCESSORS)? {
            cache_on(&processor?.path())?;
        }
        Ok(())
    };
    all().map_err(VmError::step("enable caching for the register files' memory"))
}

fn cache_on(processor: &Path) -> io::Result<()> {
    let registers = OpenOptions::new().read(true).write(true).open(processor.join("msr"))?;
    let mut types = [0; 8];
    registers.read_exact_at(&mut types, PAGE_ATTRIBUTES)?;
    registers.write_all_at(&types.map(cached), PAGE_ATTRIBUTES)
}

fn cached(memory_type: u8) -> u8 {
    if memory_type == UNCACHED { WRITE_BACK } else { memory_type }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_type_of_devices_memory_changes() {
        // As Linux sets them.
        let types = [6, 1, 7, 0, 6, 5, 7, 4];
        assert_eq!(types.map(cached), [6, 1, 6, 0, 6, 5, 6, 4]);
    }
}
