//! `backups.toml`. The catalog has the settings, and each folder and host a copy. Without the file,
//! no backup is made. It is no part of `server.toml`, because earlier releases refuse unknown keys.

use std::path::PathBuf;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Paths, decode, parse_keys};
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

/// The settings that a file names. An empty file, as after a full disk, names none.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NamedSettings {
    pub(crate) daily: Option<bool>,
    pub(crate) ship: Option<String>,
}

impl NamedSettings {
    pub(crate) fn load(paths: &Paths) -> Result<NamedSettings> {
        let path = path(paths);
        if matches!(path.try_exists(), Ok(false)) {
            return Ok(NamedSettings::default());
        }
        let parsed = NamedSettings::parse(&read_text(&path)?);
        parsed.map_err(|why| bad_input(format!("{}: {why}", path.display())))
    }

    fn parse(text: &str) -> Result<NamedSettings, String> {
        let named: NamedSettings = parse_keys(text)?;
        if named.ship.as_ref().is_some_and(|command| command.len() > MAX_COMMAND_BYTES) {
            return Err(format!("`ship` has over {MAX_COMMAND_BYTES} bytes; put it into a script"));
        }
        Ok(named)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.daily.is_none() && self.ship.is_none()
    }

    /// What it does not name stays as it is in `base`, or else has its default.
    pub(crate) fn over(&self, base: Option<&BackupSettings>) -> Option<BackupSettings> {
        if self.is_empty() {
            return base.cloned();
        }
        let BackupSettings { daily, ship } = base.cloned().unwrap_or_default();
        let ship = self.ship.clone().unwrap_or(ship);
        Some(BackupSettings { daily: self.daily.unwrap_or(daily), ship })
    }
}

impl BackupSettings {
    /// `None` if the folder has no such file, or an empty one.
    pub fn load(paths: &Paths) -> Result<Option<BackupSettings>> {
        Ok(NamedSettings::load(paths)?.over(None))
    }

    /// The same for the bytes of a file. It is also `None` for a damaged one.
    pub fn from_bytes(bytes: &[u8]) -> Option<BackupSettings> {
        NamedSettings::parse(&decode(bytes).ok()?).ok()?.over(None)
    }

    pub(crate) fn parse(text: &str) -> Result<BackupSettings, String> {
        NamedSettings::parse(text)?.over(None).ok_or_else(|| "it has no settings".to_owned())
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
        if !NamedSettings::load(&self.paths).is_ok_and(|named| named.is_empty()) {
            return Ok(());
        }
        self.set_backup_settings(&BackupSettings::default().to_text()?)
    }
}
