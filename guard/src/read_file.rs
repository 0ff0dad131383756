//! Gives the guard and the commands read-only access to a host's *read file*, which holds each
//! server's append-only *stream* of records.
//!
//! They use the same reader as the guest process for which the host keeps the file, so the format
//! has one parser. That reader can also append through a second file. Here it gets a dummy for
//! that, so nothing in this module can change a server's files.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use nix::libc::O_NONBLOCK;
use protocol::guest::registers::GuestRegisters;
use shared_registers::layout::{Geometry, LayoutError};
use shared_registers::words::{MappedReadOnly, VecWords, Words};

/// A reader of all streams in a read file.
pub type Streams<R = Arc<MappedReadOnly>> = GuestRegisters<R, VecWords>;

/// Returns the streams in a mapped read file. Each starts at its oldest remaining record.
pub fn attach<R: Words>(geometry: Geometry, read: R) -> Result<Streams<R>, LayoutError> {
    // A reader needs no write file, so use a dummy.
    let write = VecWords::new((geometry.write_file_bytes() / 8) as usize);
    GuestRegisters::attach(geometry, read, write)
}

/// Opens a regular file for reading, and rejects other file types. Root uses this on files of
/// another user, where a FIFO would block forever.
pub fn open_regular(path: &Path) -> io::Result<File> {
    // The type is checked after opening, because the path could change between a check and the
    // open. `O_NONBLOCK` keeps the open itself from waiting.
    let file = OpenOptions::new().read(true).custom_flags(O_NONBLOCK).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"));
    }
    Ok(file)
}
