//! Carries the clients that still use fixed keys in a guest's status (E6). Client ids go in, and
//! counters come out, each with a bit for 64 ids.

use std::collections::BTreeMap;

use shared_registers::ids::ClientId;
use shared_registers::limits::MAX_CLIENTS;

use crate::messages::Status;

/// The slash keeps these counters out of the tables of `difato status`.
const PREFIX: &str = "fixed/";

/// The counters that name these clients.
pub fn to_counters(clients: impl Iterator<Item = ClientId>) -> Vec<(String, u64)> {
    let mut words = BTreeMap::<u32, u64>::new();
    clients.for_each(|ClientId(id)| *words.entry(id / 64).or_default() |= 1 << (id % 64));
    words.into_iter().map(|(word, bits)| (format!("{PREFIX}{word}"), bits)).collect()
}

/// The clients that a status names.
pub fn named_by(status: &Status) -> impl Iterator<Item = ClientId> {
    let word = |(name, bits): &(String, u64)| {
        let word = name.strip_prefix(PREFIX)?.parse::<u32>().ok()?;
        ((word as usize) < MAX_CLIENTS / 64).then_some((word, *bits))
    };
    let ids = |(word, bits): (u32, u64)| {
        (0..64).filter(move |bit| bits >> bit & 1 == 1).map(move |bit| ClientId(word * 64 + bit))
    };
    status.counters.iter().filter_map(word).flat_map(ids)
}
