//! Reads and writes `registers/I/tags`, which holds the key of a host's record tags (T2).
//!
//! A *tag* is a keyed hash that the host stores behind each record. A CRC is not enough to find
//! torn records after a power failure, because clients choose the payloads and can make them fit.
//! The file also says from which offset on records have tags. It must be on the disk before a
//! record is appended, and no guest may read it.
//!
//! `docs/internals/protocol` has the rules that labels such as T2 name, and a glossary.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use shared_registers::crypto::Secret;
use shared_registers::host_side::Tags;

use crate::files::{MappedRegisters, open_file};

/// Loads the key and offsets of an earlier run. Without them, stored records are checked by their
/// CRCs alone.
pub(crate) fn load(path: &Path, n: usize) -> io::Result<Option<Tags>> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => Ok(Tags::decode(&bytes?, n)),
    }
}

/// Switches tags on or off, and brings the file at `path` up to date. `read` must be synced.
pub(crate) fn switch(
    path: &Path,
    on: bool,
    registers: &mut MappedRegisters,
    read: &File,
) -> io::Result<()> {
    // The new key is used only if there is none yet.
    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(io::Error::other)?;
    let bytes = registers.tag_records(on.then(|| Secret::new(key))).map(Tags::encode);
    match bytes {
        Some(bytes) if fs::read(path).is_ok_and(|stored| stored == *bytes) => {}
        Some(bytes) => {
            // Switching tags on may have discarded untagged records. Sync that first, or they could
            // reappear beyond the first tagged offset, and count as damage.
            read.sync_all().inspect_err(|error| registers.fail(error))?;
            let new = path.with_extension("new");
            let mut file = open_file(&new)?;
            file.write_all(&bytes).and_then(|()| file.sync_all())?;
            fs::rename(new, path)?;
        }
        None if path.exists() => fs::remove_file(path)?,
        None => {}
    }
    // A rename or a removal lasts only once the folder is synced.
    File::open(path.with_file_name("."))?.sync_all()
}
