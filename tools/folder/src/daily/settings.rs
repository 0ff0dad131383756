//! `backups.toml`. The operator's folder has the original, and each host a copy. Without the file,
//! no backup is made. It is no part of `server.toml`, because earlier releases refuse unknown keys.

use std::path::PathBuf;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Paths, parse_keys};
use shared_registers::crypto::Digest;

use super::notice::Mode;
use crate::error::bad_input;
use crate::files::read_text;
use crate::{LockedFolder, folder};

pub(crate) const NAME: &str = "backups.toml";
const COMMENT: &str =
    "# After a change, run `difato cluster backups`. See docs/tasks/backups.md.\n";
/// The longest command that ships a backup.
pub const MAX_COMMAND_BYTES: usize = 8 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BackupSettings {
    pub daily: bool,
    /// A shell command that reads a backup from its stdin, or empty.
    pub ship: String,
}

impl Default for BackupSettings {
    fn default() -> BackupSettings {
        BackupSettings { daily: true, ship: String::new() }
    }
}

pub fn path(paths: &Paths) -> PathBuf {
    paths.dir().join(NAME)
}

impl BackupSettings {
    /// `None` if the folder has no such file.
    pub fn load(paths: &Paths) -> Result<Option<BackupSettings>> {
        let path = path(paths);
        if matches!(path.try_exists(), Ok(false)) {
            return Ok(None);
        }
        let parsed = BackupSettings::parse(&read_text(&path)?);
        parsed.map(Some).map_err(|why| bad_input(format!("{}: {why}", path.display())))
    }

    fn parse(text: &str) -> Result<BackupSettings, String> {
        let settings: BackupSettings = parse_keys(text)?;
        if settings.ship.len() > MAX_COMMAND_BYTES {
            return Err(format!("`ship` has over {MAX_COMMAND_BYTES} bytes; put it into a script"));
        }
        Ok(settings)
    }

    pub fn to_text(&self) -> Result<String> {
        Ok(format!("{COMMENT}{}", toml::to_string(self)?))
    }

    /// `None` for the default, which a restore gets by itself.
    pub(crate) fn digest(&self) -> Option<String> {
        let digest = Digest::of(&[&[u8::from(self.daily)], self.ship.as_bytes()]);
        (*self != BackupSettings::default()).then(|| digest.to_string())
    }

    pub fn mode(&self) -> Mode {
        match self.ship.trim() {
            _ if !self.daily => Mode::Off,
            "" => Mode::Kept,
            _ => Mode::Shipped,
        }
    }
}

impl LockedFolder {
    /// Checks and stores the text of `backups.toml`.
    pub fn set_backup_settings(&self, text: &str) -> Result<()> {
        BackupSettings::parse(text).map_err(|why| bad_input(format!("{NAME}: {why}")))?;
        folder::write(&self.paths, &path(&self.paths), text.as_bytes())
    }

    /// Switches the backups of a new or restored cluster on, unless the folder has settings.
    pub fn begin_backups(&self) -> Result<()> {
        if path(&self.paths).exists() {
            return Ok(());
        }
        self.set_backup_settings(&BackupSettings::default().to_text()?)
    }
}
