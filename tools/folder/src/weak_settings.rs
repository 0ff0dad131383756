//! `weak-settings.toml`: the settings of an upgraded cluster that are weaker than the defaults.
//!
//! An upgrade changes no stored choice, and nobody can tell whether the operator made that choice or
//! only got an old default. So `finish-upgrade` notes what it has listed, and `status` repeats that
//! until it is mended or kept. A weaker setting that a flag chooses later is not in the note.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Paths, parse_keys};

use crate::error::bad_input;
use crate::files::read_settings;
use crate::{LockedFolder, folder};

/// The contents of the file. Each string is the name of a setting, as `--keep` takes it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WeakSettings {
    /// The settings on which the operator has yet to decide.
    pub unconfirmed: BTreeSet<String>,
    /// The settings that the operator wants as they are.
    pub kept: BTreeSet<String>,
}

fn path(paths: &Paths) -> PathBuf {
    paths.dir().join("weak-settings.toml")
}

impl WeakSettings {
    /// The folder's note. It is empty if the folder has none.
    pub fn load(paths: &Paths) -> Result<WeakSettings> {
        let path = path(paths);
        if !path.exists() {
            return Ok(WeakSettings::default());
        }
        parse_keys(&read_settings(paths, &path)?).map_err(|why| {
            bad_input(format!(
                "cannot read {}: {why}; delete that file, and run `difato cluster finish-upgrade`",
                path.display()
            ))
        })
    }
}

impl LockedFolder {
    pub fn set_weak_settings(&self, note: &WeakSettings) -> Result<()> {
        folder::write_toml(&self.paths, &path(&self.paths), note)
    }
}
