//! Opens and reads single files, and says why one cannot be written.
//!
//! Opening needs care, because `difato retire` runs as root on files that another user owns.

use std::fs::File;
use std::io;
use std::io::{ErrorKind, Read};
use std::path::Path;

use anyhow::{Result, anyhow};
pub use guard::read_file::open_regular;
use migration::Cause;
use serde::de::DeserializeOwned;
use shared_registers::cluster::{Paths, decode, parse_keys};
use zeroize::Zeroizing;

use crate::error::bad_input;
use crate::kinds::name_in;
use crate::shell::quote_path;
use crate::state::read_whole;

/// Whether this is an ordinary name of a file. No such name leads out of its folder.
pub(crate) fn is_plain_name(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    name.starts_with(char::is_alphanumeric) && name.chars().all(plain)
}

/// The error for a file that cannot be created or replaced. It names a mount that is in the way.
pub fn cannot_replace(path: &Path, error: io::Error) -> anyhow::Error {
    let at = path.display();
    match error.kind() {
        ErrorKind::ReadOnlyFilesystem => anyhow!(
            "cannot write {at}: it is on a read-only mount; run this command on the original of \
             the cluster's folder"
        ),
        ErrorKind::ResourceBusy => anyhow!(
            "cannot write {at}: a file that is mounted by itself cannot be replaced; mount its \
             folder instead"
        ),
        _ => anyhow::Error::new(error).context(format!("cannot write {at}")),
    }
}

/// The free space of the disk that has this file or folder.
pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    let disk = nix::sys::statvfs::statvfs(path)?;
    Ok(disk.blocks_available().saturating_mul(disk.fragment_size()))
}

/// Parses the bytes of a TOML file. `None` if they are damaged.
pub(crate) fn parse_bytes<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    parse_keys(&Zeroizing::new(decode(bytes).ok()?)).ok()
}

/// Reads a folder's file with settings or keys. If only earlier releases could parse it, the error
/// names `difato migrate`, so that nobody takes the file for damaged.
pub(crate) fn read_current(paths: &Paths, path: &Path) -> Result<Zeroizing<Vec<u8>>> {
    let bytes = read_whole(path).map_err(|error| bad_input(format!("{error:#}")))?;
    let conversion = migration::convert(&name_in(paths, path), &bytes).ok().flatten();
    let causes = conversion.map(|conversion| conversion.causes).unwrap_or_default();
    match causes.iter().find(|cause| matches!(cause, Cause::Encoding(_) | Cause::Invisible)) {
        None => Ok(bytes),
        Some(cause) => Err(bad_input(format!(
            "{} {cause}; correct it, or stop the folder's programs and run `difato migrate --dir \
             {}`",
            path.display(),
            quote_path(paths.dir())
        ))),
    }
}

/// As [`read_current`], for the file's text.
pub(crate) fn read_settings(paths: &Paths, path: &Path) -> Result<String> {
    let text = decode(&read_current(paths, path)?);
    text.map_err(|why| bad_input(format!("cannot read {}: {why}", path.display())))
}

/// More than an offer or a plan has, with the largest client list.
pub const MAX_FILE_BYTES: u64 = 80 << 20;
/// Reads a text file, or stdin for `-`.
pub fn read_text(path: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    let mut read = |from: &mut dyn Read| from.take(MAX_FILE_BYTES).read_to_end(&mut bytes);
    let done = match path == Path::new("-") {
        true => read(&mut io::stdin()),
        false => File::open(path).and_then(|mut file| read(&mut file)),
    };
    let text = done.map_err(|error| error.to_string()).and_then(|_| decode(&bytes));
    text.map_err(|why| bad_input(format!("cannot read {}: {why}", path.display())))
}
