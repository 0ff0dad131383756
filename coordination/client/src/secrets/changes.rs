//! Follows `clients.toml`, so that a running program knows of added, rotated and revoked clients.

use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, PoisonError};

use client::directory::{self, Directory};
use shared_registers::cluster::Paths;

use crate::Result;

/// Identifies one state of the file.
type Stamp = Option<(u64, i64, i64)>;

/// The file as it was last read.
#[derive(Default)]
pub(super) struct Changes {
    paths: Option<Paths>,
    last: Mutex<(Stamp, Arc<Directory>)>,
}

impl Changes {
    pub(super) fn in_folder(paths: &Paths) -> Changes {
        // The program may change its working directory.
        let paths = std::path::absolute(paths.dir()).map_or_else(|_| paths.clone(), Paths::new);
        Changes { paths: Some(paths), last: Mutex::default() }
    }

    /// The newest version that this process has seen.
    pub(super) fn current(&self) -> Result<Arc<Directory>> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(paths) = &self.paths {
            let file = directory::path(paths).metadata().ok();
            let stamp = file.map(|file| (file.ino(), file.ctime(), file.ctime_nsec()));
            if stamp != last.0 {
                let found = directory::load(paths)?;
                last.0 = stamp;
                if found.version >= last.1.version {
                    last.1 = Arc::new(found);
                }
            }
        }
        Ok(last.1.clone())
    }
}
