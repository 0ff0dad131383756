//! Reads `DIR/server.toml`: the settings that concern one server alone, such as the *wall* that
//! isolates its guest (the replica, which may be compromised) from its trusted host. They have a
//! file of their own because `cluster.toml` is the same on all machines.
//!
//! A lost line or file must not switch off a protection of the stored records. See
//! [`ServerSettings::load`].
//!
//! `docs/internals/protocol` has the rules that labels such as T1 name, and a glossary.

use std::io::ErrorKind;
use std::path::PathBuf;

use serde::Deserialize;
use toml::Value;

use super::marks::lacks_key;
use super::{Cluster, ConfigError, Paths, describe, text};

const HINT: &str =
    " (see docs/reference/configuration.md; the settings of a whole cluster are in cluster.toml)";

/// `server.toml`. Without the file, or without a key, the setting is off, unless
/// [`ServerSettings::load`] keeps it.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ServerSettings {
    /// Whether the host follows each record with a tag (T1).
    pub record_tags: bool,
    /// With durability `disk`: whether the host always syncs a record before it leaves (R10).
    pub always_sync_first: bool,
    /// The wall that the guard puts around the guest (W8), if the file names one.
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

/// Whether the cluster was created with *first settings*, a line that `cluster.toml` gets at its
/// creation (U11). The id of such a cluster has `1st` at a fixed offset, so this survives the loss
/// of a line.
fn has_first_settings(paths: &Paths) -> bool {
    const MARK_OFFSET: usize = 16;
    Cluster::load(paths).is_ok_and(|cluster| cluster.cluster_id[MARK_OFFSET..].starts_with(b"1st"))
}

impl ServerSettings {
    /// Reads `DIR/server.toml`. Once `always_sync_first` or `record_tags` has been on, only an
    /// explicit `false` switches it off, and a missing line does not.
    pub fn load(paths: &Paths) -> Result<ServerSettings, ConfigError> {
        let path = paths.server_toml();
        let mut settings = match text::read(&path) {
            Ok(text) => toml::from_str(&text).map_err(|error| describe(&text, &error) + HINT),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(ServerSettings::default()),
            Err(error) => Err(error.to_string()),
        }
        .map_err(|why| ConfigError(format!("{}: {why}", path.display())))?;
        // Every cluster with first settings began with both settings on, even if its folder has no
        // file that notes this (U11).
        let was_on = |key| paths.had(key).exists() || has_first_settings(paths);
        let stays = |key| lacks_key(&path, key) && was_on(key);
        settings.always_sync_first |= stays("always_sync_first");
        settings.record_tags |= stays("record_tags");
        Ok(settings)
    }
}
