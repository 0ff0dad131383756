//! Reads `DIR/server.toml`: the settings that concern one server alone. Earlier releases ignore
//! this file, whereas they refuse unknown keys in `cluster.toml`.

use std::io::ErrorKind;

use serde::Deserialize;

use super::{ConfigError, Paths, describe, text};

const HINT: &str = " (each setting here is `true` or `false`; all others are in cluster.toml)";

/// `server.toml`. Without the file, or without a key, the setting is off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ServerSettings {
    /// Whether the host follows each record with a tag (T1).
    pub record_tags: bool,
    /// With durability `disk`: whether the host always syncs a record before it counts (R10).
    pub always_sync_first: bool,
}

impl ServerSettings {
    /// Reads `DIR/server.toml`.
    pub fn load(paths: &Paths) -> Result<ServerSettings, ConfigError> {
        let path = paths.server_toml();
        let settings = match text::read(&path) {
            Ok(text) => toml::from_str(&text).map_err(|error| describe(&text, &error) + HINT),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(ServerSettings::default()),
            Err(error) => Err(error.to_string()),
        };
        settings.map_err(|why| ConfigError(format!("{}: {why}", path.display())))
    }
}
