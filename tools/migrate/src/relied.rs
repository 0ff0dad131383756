//! Writes down what a folder has relied on, where a missing line now means something else.
//!
//! Up to release 0.7.0, a missing line meant the weak value, unless an empty file `.had-KEY` marked
//! that the folder had once had the strong one. Now a missing line of `server.toml` means the
//! strong value, and `cluster.toml` must have its lines.
//!
//! A present folder can lose a line too, and a migration must not weaken it. So a weak value is
//! written only if the folder's other files show that an earlier release has used it.

use shared_registers::cluster::Timing;
use toml_edit::{DocumentMut, Item, Value};

/// The marks of releases 0.5 to 0.7.0.
pub const MARKS: [&str; 6] = [
    ".had-wall",
    ".had-vm",
    ".had-record_tags",
    ".had-always_sync_first",
    ".had-durability",
    ".had-change_cap_ms",
];
/// The keys of `server.toml` whose missing line has changed its meaning.
pub const SERVER_KEYS: [&str; 3] = ["wall", "record_tags", "always_sync_first"];
/// What `cluster init` gives the coordination service.
const SERVICE_CAP_MS: i64 = 600;

/// The values for the lines that a `cluster.toml` lacks: for each, whether it is the strong one.
#[derive(Clone, Copy)]
pub struct Fallback {
    is_durable: bool,
    has_low_cap: bool,
}

impl Fallback {
    /// What release 0.7.0 read, for a file of a cluster whose servers may still run with it.
    pub const AS_BEFORE: Fallback = Fallback { is_durable: false, has_low_cap: false };
    /// The values of a new cluster, for a file with which all servers begin anew.
    pub const SAFE: Fallback = Fallback { is_durable: true, has_low_cap: true };
}

/// What a folder's files show of its past.
pub struct Traces<'a> {
    /// Whether the folder has the file with this path.
    pub has: &'a dyn Fn(&str) -> bool,
    /// The ids that the folder's servers may have are below this number.
    pub servers: usize,
}

impl Traces<'_> {
    fn any_server(&self, holds: impl Fn(usize) -> bool) -> bool {
        (0..self.servers).any(holds)
    }

    /// Whether an earlier release was the last to run a server here. This release keeps tags unless
    /// it is told otherwise, and release 0.7.0 kept none without leaving their mark.
    fn ran_before(&self) -> bool {
        let has = self.has;
        self.any_server(|id| {
            has(&format!("registers/{id}/read"))
                && (has(".had-record_tags") || !has(&format!("registers/{id}/tags")))
        })
    }

    fn had_wall(&self) -> bool {
        let has = self.has;
        let of_guest =
            |id| has(&format!("snapshots/{id}/size")) || has(&format!("snapshots/{id}.disk"));
        has(".had-wall") || has("run/walled") || self.any_server(of_guest)
    }

    /// The values for the lines that the folder's `cluster.toml` lacks.
    pub fn fallback(&self, has_fixed_keys: bool) -> Fallback {
        let has = self.has;
        let is_old = has_fixed_keys || self.ran_before() || MARKS.into_iter().any(has);
        Fallback {
            is_durable: !is_old || has(".had-durability"),
            has_low_cap: !is_old || has(".had-change_cap_ms"),
        }
    }

    /// The lines that keep the meaning of the folder's `server.toml`, if that lacks them. A cluster
    /// with first settings began with tags and with syncing first, and kept both without a mark.
    pub fn server_lines(&self, has_first_settings: bool) -> Vec<(&'static str, Value)> {
        let has = self.has;
        let was_off = |mark| self.ran_before() && !has_first_settings && !has(mark);
        let mut lines = Vec::new();
        if has(".had-vm") {
            lines.push(("wall", "vm".into()));
        } else if self.ran_before() && !self.had_wall() {
            lines.push(("wall", "none".into()));
        }
        // Nothing can rely on the absence of tags, so they are switched on.
        if was_off(".had-record_tags") {
            lines.push(("record_tags", true.into()));
        }
        if was_off(".had-always_sync_first") {
            lines.push(("always_sync_first", false.into()));
        }
        lines
    }
}

/// The lines of a `server.toml` that a server gets in a new folder, if its file lacks them.
pub fn safe_server_lines() -> Vec<(&'static str, Value)> {
    SERVER_KEYS.into_iter().zip(["sandbox".into(), true.into(), true.into()]).collect()
}

/// Adds the `lines` that the text of a `server.toml` lacks. Returns the new text and the added
/// lines, if there are any.
pub fn complete_server(text: &str, lines: Vec<(&str, Value)>) -> Option<(String, Vec<String>)> {
    let mut file: DocumentMut = text.parse().ok()?;
    let mut added = Vec::new();
    for (key, value) in lines {
        if !file.contains_key(key) {
            added.push(format!("{key} = {value}"));
            file[key] = Item::Value(value);
        }
    }
    (!added.is_empty()).then(|| (file.to_string(), added))
}

/// As [`complete_server`], for the lines that a `cluster.toml` must have.
pub(crate) fn complete_cluster(text: &str, fallback: Fallback) -> Option<(String, Vec<String>)> {
    let mut file: DocumentMut = text.parse().ok()?;
    let is_service = file.get("application")?.as_str() == Some(coordination::NAME);
    let durability = if fallback.is_durable { "disk" } else { "process" };
    let mut lines = vec![("limits", "durability", Value::from(durability))];
    if is_service {
        let change_ms = file.get("timing").and_then(|timing| timing.get("change_ms")?.as_integer());
        let cap_ms = if fallback.has_low_cap {
            SERVICE_CAP_MS.max(change_ms.unwrap_or(0))
        } else {
            Timing::default().change_cap_ms as i64
        };
        lines.push(("timing", "change_cap_ms", cap_ms.into()));
    }
    let mut added = Vec::new();
    for (table, key, value) in lines {
        let table = file.entry(table).or_insert(toml_edit::table()).as_table_like_mut()?;
        if !table.contains_key(key) {
            added.push(format!("{key} = {value}"));
            table.insert(key, Item::Value(value));
        }
    }
    (!added.is_empty()).then(|| (file.to_string(), added))
}
