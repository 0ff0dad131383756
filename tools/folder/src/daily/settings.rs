//! `backups.toml`. The catalog has the settings, and each folder and host a copy. Without the file,
//! no backup is made. It is no part of `server.toml`, because release 0.7.0 refuses unknown keys.

use std::path::PathBuf;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Paths, parse_keys};
use shared_registers::crypto::Digest;

use super::notice::Mode;
use super::period::Period;
use crate::error::bad_input;
use crate::files::read_settings;
use crate::{LockedFolder, folder};

pub(crate) const NAME: &str = "backups.toml";
const COMMENT: &str =
    "# After a change, run `difato cluster backups`. See docs/tasks/backups.md.\n";
/// The longest command that ships a backup.
pub const MAX_COMMAND_BYTES: usize = 8 << 10;

/// All settings of the backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BackupPolicy {
    /// Whether the hosts make backups, whatever the period.
    pub daily: bool,
    /// A shell command that reads a backup from its stdin, or empty.
    pub ship: String,
    /// It is `None` until an operator chooses a period. Then it stays set even for the default,
    /// because a line that a file lacks is no edit (F6).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every: Option<Period>,
}

impl Default for BackupPolicy {
    fn default() -> BackupPolicy {
        BackupPolicy { daily: true, ship: String::new(), every: None }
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
    pub(crate) every: Option<Period>,
}

impl NamedSettings {
    pub(crate) fn load(paths: &Paths) -> Result<NamedSettings> {
        let path = path(paths);
        if matches!(path.try_exists(), Ok(false)) {
            return Ok(NamedSettings::default());
        }
        let parsed = NamedSettings::parse(&read_settings(paths, &path)?);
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
        self.daily.is_none() && self.ship.is_none() && self.every.is_none()
    }

    /// What it does not name stays as it is in `base`, or else has its default.
    pub(crate) fn over(&self, base: Option<&BackupPolicy>) -> Option<BackupPolicy> {
        if self.is_empty() {
            return base.cloned();
        }
        let BackupPolicy { daily, ship, every } = base.cloned().unwrap_or_default();
        let ship = self.ship.clone().unwrap_or(ship);
        Some(BackupPolicy { daily: self.daily.unwrap_or(daily), ship, every: self.every.or(every) })
    }
}

impl BackupPolicy {
    /// `None` if the folder has no such file, or an empty one.
    pub fn load(paths: &Paths) -> Result<Option<BackupPolicy>> {
        Ok(NamedSettings::load(paths)?.over(None))
    }

    /// The same for the bytes of a file, which a host of 0.7.0 may have in another encoding.
    /// It is also `None` for a damaged one.
    pub fn from_bytes(bytes: &[u8]) -> Option<BackupPolicy> {
        NamedSettings::parse(&migration::transcode(bytes)).ok()?.over(None)
    }

    pub(crate) fn parse(text: &str) -> Result<BackupPolicy, String> {
        NamedSettings::parse(text)?.over(None).ok_or_else(|| "it has no settings".to_owned())
    }

    pub fn to_text(&self) -> Result<String> {
        Ok(format!("{COMMENT}{}", *folder::to_toml(self)?))
    }

    /// `None` for the default, which a restore gets by itself.
    pub(crate) fn digest(&self) -> Option<String> {
        // Stored notes have digests without a period. No command has a zero byte.
        let every = self.every.map(|period| format!("\0{period}")).unwrap_or_default();
        let text = format!("{}{every}", self.ship);
        let digest = Digest::of(&[&[u8::from(self.daily)], text.as_bytes()]);
        (*self != BackupPolicy::default()).then(|| digest.to_string())
    }

    pub fn period(&self) -> Period {
        self.every.unwrap_or(Period::DAILY)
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
        BackupPolicy::parse(text).map_err(|why| bad_input(format!("{NAME}: {why}")))?;
        folder::write(&self.paths, &path(&self.paths), text.as_bytes())
    }

    /// Switches the backups of a new or restored cluster on, unless the folder has settings.
    pub fn begin_backups(&self) -> Result<()> {
        if !NamedSettings::load(&self.paths).is_ok_and(|named| named.is_empty()) {
            return Ok(());
        }
        self.set_backup_settings(&BackupPolicy::default().to_text()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_without_a_period_keep_their_stored_text_and_digest() {
        let text = format!("{COMMENT}daily = true\nship = \"cat\"\n");
        let old = BackupPolicy::parse(&text).unwrap();
        assert_eq!((old.period(), old.to_text().unwrap()), (Period::DAILY, text.clone()));
        assert_eq!(old.digest(), Some(Digest::of(&[&[1], b"cat"]).to_string()));
        let new = BackupPolicy::parse(&format!("{text}every = '60 min'")).unwrap();
        assert_eq!(new.to_text().unwrap(), format!("{text}every = \"1h\"\n"));
        assert_ne!(new.digest(), old.digest());
        assert!(BackupPolicy::parse("every = '5m'").unwrap_err().contains("shortest period"));
    }
}
