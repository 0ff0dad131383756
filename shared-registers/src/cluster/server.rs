//! Reads `DIR/server.toml`: the settings that concern one server alone, such as the *wall* that
//! isolates its guest (the replica, which may be compromised) from its trusted host. They have a
//! file of their own because `cluster.toml` is the same on all machines.
//!
//! A missing line or file means the safe value, so only an explicit value weakens a server.
//!
//! `docs/internals/protocol` has the rules that labels such as T1 name, and a glossary.

use std::io::ErrorKind;
use std::path::PathBuf;

use serde::Deserialize;
use toml::Value;

use super::{ConfigError, Paths, describe, text};

const HINT: &str =
    " (see docs/reference/configuration.md; the settings of a whole cluster are in cluster.toml)";

/// `server.toml`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ServerSettings {
    /// Whether the host follows each record with a tag (T1).
    pub record_tags: bool,
    /// With durability `disk`: whether the host always syncs a record before it leaves (R10).
    pub always_sync_first: bool,
    /// The wall that the guard puts around the guest (W8). If the file names none, the guard
    /// chooses one that protects the host.
    pub wall: Option<Wall>,
    /// The folder with the kernel of a virtual machine (X10).
    pub image: Option<PathBuf>,
    /// The memory limit of a sandboxed guest. The guard parses this and the following values.
    pub memory: Option<Value>,
    /// The disk limit of a sandboxed guest.
    pub disk: Option<Value>,
    /// The period in which the guest is replaced.
    pub rejuvenate: Option<Value>,
}

impl Default for ServerSettings {
    fn default() -> ServerSettings {
        ServerSettings {
            record_tags: true,
            always_sync_first: true,
            wall: None,
            image: None,
            memory: None,
            disk: None,
            rejuvenate: None,
        }
    }
}

/// What keeps a guest from its host, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Wall {
    /// Nothing: the guest can read its host's keys.
    None,
    /// A virtual machine without KVM. Only a trial falls back to it (X8).
    #[serde(skip)]
    Emulator,
    /// The guest has only the descriptors that its guard opens (W1 to W8).
    Sandbox,
    /// A virtual machine under KVM (X1 to X12).
    Vm,
}

impl ServerSettings {
    /// Reads `DIR/server.toml`, if there is one.
    pub fn load(paths: &Paths) -> Result<ServerSettings, ConfigError> {
        let path = paths.server_toml();
        match text::read(&path) {
            Ok(text) => toml::from_str(&text).map_err(|error| describe(&text, &error) + HINT),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(ServerSettings::default()),
            Err(error) => Err(error.to_string()),
        }
        .map_err(|why| ConfigError(format!("{}: {why}", path.display())))
    }
}
