//! Keeps a lost line from weakening a promise (R10). A folder that has had a stronger value than
//! the default has an empty file for that key: [`Paths::had`]. Only an explicit value overrides it.

use std::path::Path;

use toml::Table;

use super::{Cluster, ConfigError, Durability, Paths, ServerSettings, Timing, text};

/// The keys that get a mark, each with whether its value is the stronger one now.
pub fn strengths(cluster: &Cluster, server: &ServerSettings) -> [(&'static str, bool); 4] {
    [
        ("always_sync_first", server.always_sync_first),
        ("record_tags", server.record_tags),
        ("durability", cluster.limits.durability == Durability::Disk),
        ("change_cap_ms", cluster.timing.change_cap_ms < Timing::default().change_cap_ms),
    ]
}

/// Whether a file has this key neither at its top nor in a table.
pub fn lacks_key(file: &Path, key: &str) -> bool {
    let top: Table = text::read(file).unwrap_or_default().parse().unwrap_or_default();
    top.iter().all(|(name, value)| name != key && value.get(key).is_none())
}

/// Fails if `cluster.toml` has lost a line that has a mark. All servers need the same value.
pub fn check(paths: &Paths) -> Result<(), ConfigError> {
    let file = paths.cluster_toml();
    for key in ["durability", "change_cap_ms"] {
        if paths.had(key).exists() && lacks_key(&file, key) {
            return Err(ConfigError(format!(
                "{file:?} has lost its `{key}` line, and the default is weaker; put that line back \
                 from another copy of the file"
            )));
        }
    }
    Ok(())
}
