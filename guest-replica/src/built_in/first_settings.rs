//! The copy of the first settings beside `cluster.toml` (U11). A guest reads it before its lock.

use std::io::Read;
use std::path::Path;

use guard::read_file::open_regular;
use shared_registers::cluster::decode;

use crate::limits::MAX_FIRST_SETTINGS_BYTES;
use crate::machine::boot::given::FIRST_SETTINGS;

/// The copy in a cluster's folder. It is empty if there is no usable one.
pub(crate) fn read_copy(dir: &Path) -> String {
    let mut bytes = Vec::new();
    let file = open_regular(&dir.join(FIRST_SETTINGS));
    let _ = file.and_then(|file| file.take(MAX_FIRST_SETTINGS_BYTES).read_to_end(&mut bytes));
    decode(&bytes).unwrap_or_default()
}
