//! Which capacity the running guests can hold (U15). The limits that they report go in.
//!
//! Only `f + 1` guests can refuse a capacity. So `f` liars neither block one that all correct
//! guests can hold, nor permit one that none of them can.

use std::path::Path;

use cluster_folder::cluster_text::ClusterText;
use coordination::first_settings::FirstSettings;
use coordination::limits::{MAX_CAPACITY, MIN_CAPACITY};
use guard::limits::GUEST_PERCENT;
use guest_replica::sizing::{BACKUPS, Needs, backup_bytes, guest_needs};
use protocol::messages::Status;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::crypto::ClusterId;

use crate::health::StatusReport;
use crate::health::counters::Counters;
use crate::health::finding::{self, Finding};
use crate::health::warnings::Warning;
use crate::units::mebibytes;

/// A capacity that a command chooses is a multiple of this.
pub(crate) const STEP: u64 = 16 << 20;

/// Rounds down to a valid capacity.
pub(crate) fn rounded(bytes: u64) -> u64 {
    (bytes / STEP * STEP).clamp(MIN_CAPACITY, MAX_CAPACITY)
}

/// Makes whole MiB into a capacity that says that no operator has chosen it: it is one byte less.
/// So that fact is part of the state, and outlasts a restore and the loss of the folder.
pub(crate) fn as_automatic(capacity: u64) -> u64 {
    capacity.max(MIN_CAPACITY + (1 << 20)) - 1
}

/// Whether a command has chosen this capacity, and so may choose another.
pub(crate) fn is_automatic(capacity: u64, first: Option<&FirstSettings>) -> bool {
    capacity.trailing_ones() >= 20
        || first.is_some_and(|it| it.automatic && it.capacity == capacity)
}

/// The operator's choice, moved by two bytes if it would pass for automatic.
pub(crate) fn as_chosen(capacity: u64, first: Option<&FirstSettings>) -> u64 {
    match is_automatic(capacity, first) {
        true if capacity > MIN_CAPACITY => capacity - 2,
        true => capacity + 2,
        false => capacity,
    }
}

/// The first settings of the cluster in `dir`, if they are known.
pub(crate) fn first_settings(dir: &Path) -> Option<FirstSettings> {
    ClusterText::load(&Paths::new(dir)).ok()?.first_settings().ok()?
}

/// The command that sets a capacity.
pub(crate) fn command(size: &str) -> String {
    format!("`difato settings --client 0 --capacity {size}`")
}

/// The end of the advice for a server that `holds` less than the capacity.
pub(crate) fn or_lower(holds: u64, capacity: u64) -> String {
    match rounded(holds) {
        lower if lower < capacity => {
            let command = command(&mebibytes(lower));
            format!("; or lower the capacity with {command} on the operator's machine")
        }
        _ => String::new(),
    }
}

fn cluster_of(status: &Status) -> Cluster {
    // Of a cluster's settings, only the ring counts.
    let mut cluster = Cluster::new(ClusterId([0; 32]), 0, 1, coordination::NAME, Vec::new());
    cluster.limits.ring_bytes = status.rings.first().map_or(0, |ring| ring.1.min(MAX_CAPACITY));
    cluster
}

fn needs(status: &Status, capacity: u64) -> Needs {
    guest_needs(capacity, &cluster_of(status))
}

/// What a guest has too little of.
struct Shortage {
    /// `memory` or `disk`, which is also the setting in `server.toml`.
    name: &'static str,
    has: u64,
    needs: u64,
    remedy: &'static str,
}

fn lacks(status: &Status, capacity: u64) -> Option<Shortage> {
    let Needs { memory, disk } = needs(status, capacity);
    // A guest asks for a larger disk when it needs one (W5), and then gets its guard's offer.
    let disk_limit = status.disk_limit_bytes().filter(|limit| *limit > 0);
    let offer = status.disk_offer_bytes().unwrap_or(0);
    let enlarge = "add memory to <its|each> machine";
    let free = "free or add disk space on <its|each> machine";
    let limits = [
        ("memory", status.memory_capacity_bytes(), memory, enlarge),
        ("disk", disk_limit.map(|limit| limit.max(offer)), disk, free),
    ];
    limits.into_iter().find_map(|(name, has, needs, remedy)| {
        let has = has.filter(|has| (1..needs).contains(has))?;
        Some(Shortage { name, has, needs, remedy })
    })
}

/// The largest capacity that a guest can hold, in whole MiB, if it reports its memory.
pub(crate) fn held_by(status: &Status) -> Option<u64> {
    status.memory_capacity_bytes().filter(|bytes| *bytes > 0)?;
    Some(largest(|capacity| lacks(status, capacity).is_none()))
}

/// The same, if its host keeps room for backups. A guard offers a share of the free space.
pub(crate) fn held_beside_backups(status: &Status) -> Option<u64> {
    let offer = status.disk_offer_bytes().filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
    let fits = |capacity| {
        let backups = BACKUPS * backup_bytes(capacity, &cluster_of(status));
        needs(status, capacity).disk + backups / 100 * GUEST_PERCENT <= offer
    };
    Some(held_by(status)?.min(largest(fits)))
}

/// The same, whatever its disk.
pub(crate) fn held_in_memory(status: &Status) -> Option<u64> {
    let memory = status.memory_capacity_bytes().filter(|bytes| *bytes > 0)?;
    Some(largest(|capacity| needs(status, capacity).memory <= memory))
}

fn largest(fits: impl Fn(u64) -> bool) -> u64 {
    let add = |held: u64, bit: u32| held | u64::from(fits(held | 1 << bit)) << bit;
    (20..=MAX_CAPACITY.ilog2()).rev().fold(0, add)
}

/// A finding for each guest that cannot hold the capacity. The last remedy offers a lower one.
pub(crate) fn too_small(reports: &[StatusReport], capacity: u64) -> Vec<Finding> {
    let small = super::answers(reports)
        .filter_map(|(id, status)| Some((id, lacks(status, capacity)?, held_by(status)?)));
    let small = Vec::from_iter(small);
    let least = small.iter().map(|(.., held)| *held).min().unwrap_or(capacity);
    let lower = or_lower(least, capacity);
    let what = format!("<servers> <is|are> too small for a capacity of {}", mebibytes(capacity));
    let kinds = finding::group_by(small.iter().map(|(_, it, _)| it.name), |name| *name);
    let last = kinds.last().map(|kind| kind[0]);
    let mut all = Vec::new();
    for (id, Shortage { name, has, needs, remedy }, _) in small {
        let lower = if last == Some(name) { lower.as_str() } else { "" };
        let found = Finding::new(id, &what).advice(format!(
            "<its|each> guest needs <figure> of {name}, but has <figure>; {remedy}, raise `{name}` \
             if server.toml sets it, and restart the <server|servers one at a time>{lower}"
        ));
        all.push(found.figure(mebibytes(needs)).figure(mebibytes(has)));
    }
    all
}

/// One warning about all guests that cannot hold the capacity.
pub(crate) fn warning(reports: &[StatusReport], capacity: u64) -> Option<String> {
    finding::warnings(&too_small(reports, capacity)).first().map(Warning::to_string)
}

/// The warnings about a new capacity, or its refusal.
pub(crate) fn judge(reports: &[StatusReport], capacity: u64) -> Result<Vec<String>, String> {
    let small = warning(reports, capacity);
    let f = reports.len() / 2;
    if let Some(why) = &small
        && too_small(reports, capacity).len() > f
    {
        return Err(format!("nothing was changed, because {why}"));
    }
    let unchecked = (reports.iter().flatten().filter_map(held_by).count() <= f)
        .then(|| "too few servers say whether they can hold this capacity".to_owned());
    Ok(small.into_iter().chain(unchecked).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::walls::tests::reporting;

    #[test]
    fn three_small_servers_get_one_warning_with_a_capacity_that_fits_all() {
        let guests =
            [1024, 900, 1024].map(|mib| reporting(&[("memory_capacity_bytes", mib << 20)]));
        let needed = mebibytes(needs(&guests[0], 1 << 30).memory);
        let lower = mebibytes(rounded(held_by(&guests[1]).unwrap()));
        let expected = format!(
            "servers 0, 1, 2 are too small for a capacity of 1024MiB: each guest needs {needed} of \
             memory, but has 1024MiB on servers 0, 2 and 900MiB on server 1; add memory to each \
             machine, raise `memory` if server.toml sets it, and restart the servers one at a \
             time; or lower the capacity with `difato settings --client 0 --capacity {lower}` on \
             the operator's machine"
        );
        assert_eq!(warning(&guests.map(Ok), 1 << 30), Some(expected));
    }

    #[test]
    fn a_lower_capacity_is_offered_once_after_all_remedies() {
        let guests = [(1_u64, 64_u64), (64, 1), (1, 64)].map(|(memory, disk)| {
            reporting(&[("memory_capacity_bytes", memory << 30), ("disk_limit_bytes", disk << 30)])
        });
        let said = warning(&guests.map(Ok), 1 << 30).unwrap();
        assert!(said.contains("of memory") && said.contains("of disk"), "{said}");
        assert_eq!(said.matches("or lower the capacity").count(), 1, "{said}");
        assert!(said.ends_with("on the operator's machine"), "{said}");
    }

    #[test]
    fn one_liar_neither_blocks_nor_permits_a_capacity() {
        let guest = |memory| reporting(&[("memory_capacity_bytes", memory)]);
        let held = held_by(&guest(2 << 30)).unwrap();
        for lie in [0, 1, u64::MAX] {
            let reports = [2 << 30, lie, 2 << 30].map(|memory| Ok(guest(memory)));
            assert_eq!(judge(&reports, held).unwrap().len(), usize::from(lie == 1));
            assert!(judge(&reports, held + STEP).unwrap_err().contains("memory, but has 2048MiB"));
        }
    }
}
