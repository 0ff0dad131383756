//! `served-space`: the space that the front end of a client machine serves without `--space`.
//! `difato client setup --serve` writes it.

use std::path::PathBuf;

use anyhow::Result;
use coordination_client::admin::ETCD_SPACE;
use shared_registers::cluster::Paths;

use crate::error::bad_input;
use crate::files::read_settings;
use crate::{LockedFolder, folder};

pub(crate) fn path(paths: &Paths) -> PathBuf {
    paths.dir().join("served-space")
}

/// Without the file, it is the space `etcd`.
pub fn load(paths: &Paths) -> Result<String> {
    let path = path(paths);
    if !path.exists() {
        return Ok(ETCD_SPACE.to_owned());
    }
    match read_settings(paths, &path)?.trim() {
        "" => Err(bad_input(format!("{} is empty; write a space's name into it", path.display()))),
        space => Ok(space.to_owned()),
    }
}

impl LockedFolder {
    pub fn set_served_space(&self, space: &str) -> Result<()> {
        folder::write(&self.paths, &path(&self.paths), format!("{space}\n").as_bytes())
    }
}
