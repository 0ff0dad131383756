//! `restart.toml`, through which `cluster change` hands new settings to a running `cluster up`.
//!
//! A server that starts again must not read other settings than its peers use. So the command does
//! not edit `cluster.toml` itself: `cluster up` does that while all its servers are stopped. The
//! file is taken or withdrawn under the folder's lock, so both sides know which has happened.

use std::path::PathBuf;

use anyhow::Result;
use shared_registers::cluster::Paths;

use crate::cluster_text::planned::PlannedSettings;
use crate::files::{cannot_replace, parse_bytes};
use crate::{LockedFolder, folder, steps};

fn path(paths: &Paths) -> PathBuf {
    paths.dir().join("restart.toml")
}

/// Whether a request waits.
pub fn is_requested(paths: &Paths) -> bool {
    path(paths).exists()
}

impl LockedFolder {
    pub fn request_restart(&self, settings: PlannedSettings) -> Result<()> {
        folder::write_toml(&self.paths, &path(&self.paths), &settings)
    }

    /// Removes the request, and returns it unless it is damaged.
    pub fn take_restart(&self) -> Result<Option<PlannedSettings>> {
        let path = path(&self.paths);
        let settings = std::fs::read(&path).ok().and_then(|bytes| parse_bytes(&bytes));
        steps::remove(&path).map_err(|error| cannot_replace(&path, error))?;
        Ok(settings)
    }
}
