//! Reads the memory use of a process from `/proc`.

use std::fmt;
use std::fs;
use std::path::Path;

/// The resident memory of a process, in KiB.
#[derive(Clone, Copy)]
pub struct Memory {
    /// All of it (VmRSS).
    pub resident: u64,
    /// Private memory (RssAnon).
    pub private: u64,
    /// Mapped files on disk, including the executable (RssFile).
    pub file: u64,
    /// Mapped files in shared memory (RssShmem).
    pub shared: u64,
    /// The part of `file` and `shared` that belongs to register files.
    pub registers: u64,
}

impl Memory {
    /// Measures a process whose register files are in `registers`.
    ///
    /// # Panics
    ///
    /// If it does not run.
    pub fn of(pid: i32, registers: &Path) -> Memory {
        let maps = fs::read_to_string(format!("/proc/{pid}/smaps")).unwrap();
        let status = status(pid);
        let word = |name: &str| kib(&status, name).unwrap();
        Memory {
            resident: word("VmRSS:"),
            private: word("RssAnon:"),
            file: word("RssFile:"),
            shared: word("RssShmem:"),
            registers: mapped(&maps, registers),
        }
    }
}

/// The text of `/proc/PID/status`. It is empty if the process is gone.
pub(super) fn status(pid: i32) -> String {
    fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default()
}

/// The value of one line of a [`status`].
pub(super) fn kib(status: &str, name: &str) -> Option<u64> {
    status.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

/// The resident KiB of the files in `folder`, according to `smaps`.
fn mapped(maps: &str, folder: &Path) -> u64 {
    let (mut inside, mut sum) = (false, 0);
    for line in maps.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            // ADDRESSES PERMISSIONS OFFSET DEVICE INODE PATH; without a path if it is no file.
            [range, _, _, _, _, ref path @ ..] if range.contains('-') => {
                inside = path.first().is_some_and(|path| Path::new(path).starts_with(folder));
            }
            ["Rss:", kib, "kB"] if inside => sum += kib.parse::<u64>().unwrap(),
            _ => {}
        }
    }
    sum
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Memory { resident, private, file, shared, registers } = self;
        write!(
            f,
            "{resident} KiB resident: {private} private, {file} of files, {shared} shared; \
             {registers} of these are registers"
        )
    }
}
