//! Reads `DIR/server.toml`: the settings that concern one server alone. Earlier releases ignore
//! this file, whereas they refuse unknown keys in `cluster.toml`.

use std::io::ErrorKind;

use serde::Deserialize;
use toml::Value;

use super::{ConfigError, Paths, describe, text};

const HINT: &str =
    " (see docs/configuration.md; the settings of a whole cluster are in cluster.toml)";

/// `server.toml`. Without the file, or without a key, the setting is off.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ServerSettings {
    /// Whether the host follows each record with a tag (T1).
    pub record_tags: bool,
    /// With durability `disk`: whether the host always syncs a record before it leaves (R10).
    pub always_sync_first: bool,
    /// The wall that the guard puts around the guest (W8).
    pub wall: Wall,
    /// The memory limit of a sandboxed guest. The guard parses this and the following values.
    pub memory: Option<Value>,
    /// The disk limit of a sandboxed guest.
    pub disk: Option<Value>,
    /// The period in which the guest is replaced.
    pub rejuvenate: Option<Value>,
}

/// What keeps a guest process from its host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Wall {
    /// Nothing: the guest can read its host's keys.
    #[default]
    None,
    /// The guest has only the descriptors that its guard opens (W1 to W8).
    Sandbox,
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
