//! Keeps a lost line of configuration from silently weakening a promise (R10). If the line
//! `durability = "disk"` vanished in an edit, the default would apply, and a power failure could
//! lose answered requests.
//!
//! So a folder in which a setting has had a stronger value than its default keeps a *mark* for that
//! key, the empty file [`Paths::had`]. With a mark, only an explicit value can weaken the setting.
//!
//! `docs/internals/protocol` has the rules that labels such as R10 name, and a glossary.

use std::path::Path;

use toml::Table;

use super::{Cluster, ConfigError, Durability, Paths, ServerSettings, Timing, text};

/// The keys that get a mark, each with whether its value is the stronger one now.
pub fn strengths(cluster: &Cluster, server: &ServerSettings) -> [(&'static str, bool); 4] {
    [
        ("always_sync_first", server.always_sync_first),
        ("record_tags", server.record_tags),
        ("durability", cluster.limits.durability == Durability::Disk),
        // A lower cap is the stronger value: it bounds the wait for a faulty sequencer.
        ("change_cap_ms", cluster.timing.change_cap_ms < Timing::default().change_cap_ms),
    ]
}

/// Whether `key` is missing both from the top of a file and from its tables. A file that cannot be
/// read or parsed lacks every key.
pub fn lacks_key(file: &Path, key: &str) -> bool {
    let top: Table = text::read(file).unwrap_or_default().parse().unwrap_or_default();
    top.iter().all(|(name, value)| name != key && value.get(key).is_none())
}

/// Fails if `cluster.toml` has lost a line that has a mark. The server cannot just choose a
/// stronger value, because all servers need the same one.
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
