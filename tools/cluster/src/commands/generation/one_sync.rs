//! Decides whether a plan gives its servers the file `one-sync` (Y9).
//!
//! The operator may have allowed marked records from another folder, or in one that is lost. So the
//! hosts count too. Otherwise one new machine would silently slow down all writes.

use cluster_folder::admin::Admin;
use cluster_folder::one_sync::{is_allowed, needs_file};
use shared_registers::cluster::{Cluster, Durability, Paths};

use super::offer::Offer;
use crate::output;

/// A comment in a host's offer begins with this. Earlier releases would refuse a further key.
const PREFIX: &str = "# Has the file one-sync:";

/// The line of a host's offer that [`find_in`] reads.
pub(super) fn to_comment(paths: &Paths) -> String {
    format!("{PREFIX} {}", is_allowed(paths))
}

pub(super) fn find_in(offer: &str) -> Option<bool> {
    offer.split_once(PREFIX)?.1.split_whitespace().next()?.parse().ok()
}

/// Whether a plan with these `settings` gives its servers the file.
pub(super) fn choose(admin: &Admin, settings: &Cluster, offers: &[Offer]) -> bool {
    let was_allowed =
        is_allowed(&admin.paths) || offers.iter().any(|offer| offer.one_sync == Some(true));
    if !was_allowed || !needs_file(settings) {
        return false;
    }
    let all_know_it = offers.iter().all(|offer| offer.one_sync.is_some());
    if !all_know_it && settings.limits.durability == Durability::Disk {
        output::eprint(
            "a host runs an earlier release, so a write will wait for two syncs or more; afterwards, \
             run `difato server upgrade` and `difato cluster finish-upgrade`",
        );
    }
    all_know_it
}
