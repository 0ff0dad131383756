//! Status counters with which an operator compares what was decided with what is in force (F9).
//! They let `difato status` do that without ssh. Like all counters, they are only as true as the
//! guest that reports them.

use std::sync::atomic::Ordering::Relaxed;

use shared_registers::cluster::{ClientAuth, Cluster, Durability};
use shared_registers::layout::write;
use shared_registers::words::Words;

/// The first word of the write file's header in which a host lists its open items.
pub const FIRST_ITEM_WORD: usize = write::OPEN_ITEMS;
/// The number of those words. An unused word is 0.
pub const ITEM_WORDS: usize = write::OPEN_ITEM_WORDS;
/// Begins the name of a counter that ends with such a word, in hexadecimal. The counter is 1.
pub const OPEN_ITEM: &str = "open_item:";
/// Begins the name of a counter that ends with the name of one of the [`settings`].
pub const SETTING: &str = "setting:";

/// A line of `cluster.toml` that must be the same on all servers and in all folders.
pub struct Setting {
    /// The key of the line.
    pub name: &'static str,
    /// Whether the line stands in the table `limits`, and not at the top of the file.
    pub is_limit: bool,
    /// The number itself, or the index of one of the `choices`.
    pub value: u64,
    /// The possible values as TOML. It is empty for a number.
    pub choices: &'static [&'static str],
}

/// The settings of this cluster.
pub fn settings(cluster: &Cluster) -> [Setting; 11] {
    let top = |name, value, choices| Setting { name, is_limit: false, value, choices };
    let limit = |name, value, choices| Setting { name, is_limit: true, value, choices };
    let limits = &cluster.limits;
    let signs = cluster.client_auth == ClientAuth::Signature;
    let waits_for_disk = limits.durability == Durability::Disk;
    [
        top("clients", u64::from(cluster.clients), &[][..]),
        top("client_auth", u64::from(signs), &["\"mac\"", "\"signature\""]),
        top("lease_clock", u64::from(cluster.lease_clock), &["false", "true"]),
        limit("max_payload_bytes", limits.max_payload_bytes as u64, &[][..]),
        limit("ring_bytes", limits.ring_bytes, &[]),
        limit("write_ring_bytes", limits.write_ring_bytes, &[]),
        limit("window", limits.window, &[]),
        limit("retain_messages", limits.retain_messages as u64, &[]),
        limit("retain_bytes", limits.retain_bytes as u64, &[]),
        limit("durability", u64::from(waits_for_disk), &["\"process\"", "\"disk\""]),
        limit("client_rate", limits.client_rate, &[]),
    ]
}

/// The guest's settings, and the open items that its host has written into `header`.
pub(crate) fn counters(cluster: &Cluster, header: &impl Words) -> Vec<(String, u64)> {
    let settings =
        settings(cluster).map(|setting| (format!("{SETTING}{}", setting.name), setting.value));
    let words = (0..ITEM_WORDS).map(|index| header.load(FIRST_ITEM_WORD + index, Relaxed));
    let items = words.filter(|word| *word != 0).map(|word| (format!("{OPEN_ITEM}{word:x}"), 1));
    settings.into_iter().chain(items).collect()
}
