//! The settings that releases 0.1 and 0.2 did not write, or set too low.

use coordination::limits::LARGE_MESSAGE_BYTES;
use shared_registers::cluster::{Cluster, Limits};
use toml_edit::{DocumentMut, Item};

/// The rings of a cluster cannot hold the largest request, and its register files cannot grow.
#[derive(Debug, PartialEq, Eq)]
pub struct SmallRings;

/// The text of `cluster.toml` with the `max_payload_bytes` that the coordination service needs.
/// Returns `None` if the cluster runs another application, or has that value.
///
/// # Errors
///
/// The rings are too small for that value.
pub fn with_large_payload(text: &str) -> Result<Option<String>, SmallRings> {
    let Some((mut file, _)) = with_low_payload(text) else { return Ok(None) };
    set_limit(&mut file, "max_payload_bytes", LARGE_MESSAGE_BYTES as u64);
    let text = file.to_string();
    if Cluster::parse(&text).is_ok() { Ok(Some(text)) } else { Err(SmallRings) }
}

/// As [`with_large_payload`], for a cluster that gets new register files. Small rings grow to
/// their default sizes.
pub fn for_new_registers(text: &str) -> Option<String> {
    let (mut file, limits) = with_low_payload(text)?;
    let usual = Limits::default();
    set_limit(&mut file, "ring_bytes", limits.ring_bytes.max(usual.ring_bytes));
    set_limit(&mut file, "write_ring_bytes", limits.write_ring_bytes.max(usual.write_ring_bytes));
    with_large_payload(&file.to_string()).ok()?
}

fn with_low_payload(text: &str) -> Option<(DocumentMut, Limits)> {
    let Cluster { application, limits, .. } = Cluster::parse(text).ok()?;
    let is_low =
        application == coordination::NAME && limits.max_payload_bytes < LARGE_MESSAGE_BYTES;
    let file: DocumentMut = is_low.then(|| text.parse().ok())??;
    // Serde also takes an array for a struct, but only a table has lines to set.
    file.get("limits").is_none_or(Item::is_table_like).then_some((file, limits))
}

/// Sets a line of `[limits]`, and keeps the comment behind it.
fn set_limit(file: &mut DocumentMut, key: &str, bytes: u64) {
    let line = &mut file["limits"][key];
    let mut new = toml_edit::Value::from(i64::try_from(bytes).unwrap_or(i64::MAX));
    if let Some(old) = line.as_value() {
        *new.decor_mut() = old.decor().clone();
    }
    *line = Item::Value(new);
}
