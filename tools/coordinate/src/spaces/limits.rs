//! Shows the limits of one space as JSON, and adds advice to a refusal that a limit has caused.

use std::time::Duration;

use anyhow::Result;
use cluster_tools::error::bad_input;
use coordination_client::admin::{Compaction, LevelInfo, LimitsInfo};
use coordination_client::failure::Measure;
use coordination_client::limits::{
    LARGE_ENTRY_BYTES, MAX_ENTRY_BYTES, capacity_for_data, data_limit,
};
use coordination_client::{Error, Refusal, Space};
use indicatif::HumanBytes;
use serde_json::{Value, json};

/// The members of [`add_to_json`].
pub(super) const NAMES: [&str; 4] =
    ["max_entry_bytes", "history_used_bytes", "history_bytes", "auto_compaction"];

/// About the bytes of the numbers that the service stores with an entry or a lease.
pub(crate) const NUMBERS_BYTES: u64 = 32;

pub(super) fn add_to_json(object: &mut Value, info: &LimitsInfo) {
    let compaction = match info.limits.compaction {
        Compaction::Periodic { ms } => {
            humantime::format_duration(Duration::from_millis(ms)).to_string()
        }
        Compaction::Revisions(revisions) => revisions.to_string(),
        _ => "off".to_owned(),
    };
    object["max_entry_bytes"] = json!(info.max_entry_bytes);
    object["history_used_bytes"] = json!(info.history_used_bytes);
    object["history_bytes"] = json!(info.history_bytes);
    object["auto_compaction"] = json!(compaction);
}

/// If an entry is too large for this space, adds how to allow it.
pub(crate) fn advise_on_entry<T>(space: &Space, done: Result<T>) -> Result<T> {
    let Some(..LARGE_ENTRY_BYTES) = exceeded(&done, Measure::Entry) else { return done };
    let change =
        format!("`difato space change {} --client 0 --max-entry-bytes SIZE`", space.name());
    advise(done, &format!("allow up to 1.5 MiB with {change}"))
}

/// The end of a sentence, if the service has no room for so many more bytes of data. The advised
/// command gets `flags` in addition.
pub(crate) fn lacks_capacity(level: LevelInfo, bytes: u64, flags: &str) -> Option<String> {
    let LevelInfo { capacity, data_bytes, .. } = level;
    let room = data_limit(capacity).saturating_sub(data_bytes);
    (bytes > room).then(|| {
        format!(
            "needs {} for its keys and their indexes, and the service has room for {}; raise its \
             capacity with `difato settings --client 0 --capacity {}MiB{flags}`",
            HumanBytes(bytes),
            HumanBytes(room),
            capacity_for_data(data_bytes + bytes + bytes / 8).div_ceil(1 << 20),
        )
    })
}

/// If the settings' largest entry exceeds its limit, adds how to get more.
pub(super) fn advise_on_size<T>(done: Result<T>) -> Result<T> {
    let Some(MAX_ENTRY_BYTES) = exceeded(&done, Measure::Setting) else { return done };
    advise(
        done,
        "allow up to 1.5 MiB in one space with `difato space change NAME --max-entry-bytes SIZE`",
    )
}

/// The limit, if the service has refused because this measure exceeds it.
fn exceeded<T>(done: &Result<T>, measure: Measure) -> Option<u64> {
    match done.as_ref().err()?.downcast_ref()? {
        Error::Refused(Refusal::TooLarge(what, most)) if *what == measure => Some(*most),
        _ => None,
    }
}

fn advise<T>(done: Result<T>, advice: &str) -> Result<T> {
    done.map_err(|error| bad_input(format!("{error}, or {advice}")))
}
