//! Prints the properties of a booted guest VM for the test to check.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result};

/// The register that says what each memory type means, and the type of what is mapped of a device.
const PAGE_ATTRIBUTES: u64 = 0x277;
const OF_DEVICES: usize = 2;

pub(crate) fn describe() -> Result<()> {
    let left = ["/given", "/sys/firmware/qemu_fw_cfg/by_name/opt/difato"];
    let left = left.iter().filter(|path| Path::new(path).exists()).count();
    println!("intruder: {left} folders of keys besides the guest's");
    let limits = fs::read_to_string("/proc/self/limits")?;
    let files = limits.lines().find(|line| line.starts_with("Max open files"));
    let files = files.and_then(|line| line.split_whitespace().nth(4));
    println!("intruder: may open {} files", files.context("no limit of open files")?);
    let mut types = [0; 8];
    let registers = File::open("/dev/cpu/0/msr");
    let read = registers.and_then(|file| file.read_exact_at(&mut types, PAGE_ATTRIBUTES));
    match read {
        Ok(()) => println!("intruder: memory of devices is of type {}", types[OF_DEVICES]),
        Err(error) => println!("intruder: cannot see the type of memory: {error}"),
    }
    Ok(())
}
