//! What `f + 1` guests say about access. So `f` liars can invent neither an open item, nor a key,
//! nor a setting.

use std::collections::{BTreeMap, BTreeSet};

use cluster_folder::cluster_text::planned::PlannedSettings;
use cluster_folder::open_items::host::MAX_ITEMS;
use cluster_folder::open_items::{Item, Kind};
use coordination::KeyId;
use coordination::usage::keys_from_gauges;
use guest_replica::in_force::{OPEN_ITEM, SETTING};
use protocol::messages::Status;
use shared_registers::cluster::Durability;

use crate::health::counters::{Counters, by_name};
use crate::health::{StatusReport, is_verified, usage};

pub(crate) struct Reported {
    /// The open items on the hosts.
    pub(crate) items: BTreeSet<Item>,
    /// The key of each encrypted space.
    pub(crate) space_keys: BTreeMap<String, KeyId>,
    /// The item that the hosts have if a restore has revived their present admin key.
    pub(crate) if_revived: Option<Item>,
    /// The version of the client list that `f + 1` guests have reached.
    pub(crate) list_version: Option<u64>,
    /// Whether `f + 1` guests have answered, and have the cluster's state.
    pub(crate) is_majority: bool,
    /// Whether all guests have answered.
    pub(crate) is_complete: bool,
}

fn verified(reports: &[StatusReport]) -> impl Iterator<Item = &Status> {
    reports.iter().flatten().filter(|status| is_verified(status))
}

/// What `f + 1` guests name. A guest that repeats itself still has one vote.
pub(crate) fn vouched<'a, T: Ord, I: IntoIterator<Item = T>>(
    reports: &'a [StatusReport],
    named_by: impl Fn(&'a Status) -> I,
) -> impl Iterator<Item = T> {
    let mut votes = BTreeMap::<T, usize>::new();
    for status in verified(reports) {
        for named in named_by(status).into_iter().collect::<BTreeSet<T>>() {
            *votes.entry(named).or_default() += 1;
        }
    }
    votes.retain(|_, count| *count > reports.len() / 2);
    votes.into_keys()
}

fn items(status: &Status) -> impl Iterator<Item = Item> {
    let words = status.counters.iter().filter_map(|(name, _)| name.strip_prefix(OPEN_ITEM));
    words.filter_map(|word| u64::from_str_radix(word, 16).ok()).map(Item).take(MAX_ITEMS)
}

/// The value of a setting of `cluster.toml` with which `f + 1` guests run.
pub(crate) fn setting(reports: &[StatusReport], name: &str) -> Option<u64> {
    vouched(reports, |status| own_setting(status, name)).next()
}

/// The settings with which `f + 1` guests run, as far as a change can set them.
pub(crate) fn planned_settings(reports: &[StatusReport]) -> Option<PlannedSettings> {
    let size = |name| usize::try_from(setting(reports, name)?).ok();
    let waits_for_disk = setting(reports, "durability")? != 0;
    Some(PlannedSettings {
        durability: if waits_for_disk { Durability::Disk } else { Durability::Process },
        retain_messages: size("retain_messages")?,
        retain_bytes: size("retain_bytes")?,
        lease_clock: setting(reports, "lease_clock")? != 0,
    })
}

/// The value with which one guest says that it runs.
pub(super) fn own_setting(status: &Status, name: &str) -> Option<u64> {
    by_name(status, &format!("{SETTING}{name}"))
}

/// The id of the catalog that `f + 1` hosts have.
pub(super) fn catalog_id(reports: &[StatusReport]) -> Option<u64> {
    vouched(reports, Status::catalog_id).next()
}

impl Reported {
    pub(crate) fn of(reports: &[StatusReport]) -> Reported {
        let f = reports.len() / 2;
        let keys = vouched(reports, |status| keys_from_gauges(usage::gauges(status)));
        let admin_key = vouched(reports, Status::admin_key).next();
        Reported {
            items: vouched(reports, items).collect(),
            space_keys: keys.map(|(space, id)| (space.to_owned(), id)).collect(),
            if_revived: admin_key.map(|key| Item::new(Kind::RevivedKeys, 0, key)),
            list_version: usage::reached(f, verified(reports).filter_map(Status::client_list)),
            is_majority: verified(reports).filter(|status| status.catching_up.is_none()).count()
                > f,
            is_complete: verified(reports).count() == reports.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::walls::tests::reporting;

    #[test]
    fn f9_one_liar_neither_invents_nor_hides_an_item_or_a_setting() {
        let honest = [("open_item:a", 1), ("setting:window", 4), ("client_list", 2)];
        let lies = [
            ("open_item:b", 1),
            ("open_item:b", 1),
            ("open_item:0b", 1),
            ("open_item:no word", 1),
            ("setting:window", 9),
            ("client_list", u64::MAX),
        ];
        let reports = [&honest[..], &lies, &honest].map(|said| Ok(reporting(said)));
        let reported = Reported::of(&reports);
        assert_eq!(reported.items, [Item(0xa)].into());
        assert_eq!((reported.list_version, setting(&reports, "window")), (Some(2), Some(4)));
    }
}
