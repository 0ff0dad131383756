//! Keeps the open items of the folder and of the hosts alike (F9). The guests say what the hosts
//! have, so a folder needs ssh only to bring the hosts something.

use std::collections::BTreeSet;
use std::path::Path;

use cluster_folder::admin::replacing_path;
use cluster_folder::catalog::Catalog;
use cluster_folder::open_items::{Item, Kind, exposed, key_tag};
use cluster_folder::revived_keys::RevivedKeys;
use cluster_folder::{Folder, LockedFolder};
use protocol::generation::fingerprint;

use crate::health::StatusReport;
use crate::health::access::edits::edited_machines;
use crate::health::access::reported::Reported;
use crate::health::comparison::own_list;
use crate::remote::open_items::{change, share};

/// Call it when the folder has merged the hosts' `catalog`, and before its own edits go into the
/// next one. Afterwards nothing shows the edits, although their machines may have got nothing yet.
pub(super) fn note_edits(folder: &LockedFolder, catalog: Option<&Catalog>) {
    // F5: the machines of the first list have their files already.
    if catalog.is_some_and(|catalog| catalog.inventory.is_some()) && folder.check_owner().is_ok() {
        for (old, new) in edited_machines(folder) {
            let _ = folder.note_changed_machine(old.as_ref(), &new);
        }
    }
}

/// Takes what the hosts have, and gives them what they lack.
pub(super) fn exchange(dir: &Path, reports: &[StatusReport]) {
    let reported = Reported::of(reports);
    let Ok(folder) = Folder::lock(dir) else { return };
    if folder.check_owner().is_err() {
        return;
    }
    let _ = folder.note_exposed(reported.items.iter().copied().filter(|item| item.is_exposure()));
    let revived = RevivedKeys::of(&folder).map(|note| fingerprint(note.admin_key.bytes()));
    let revived = revived.map(|admin_key| Item::new(Kind::RevivedKeys, 0, admin_key));
    let list = own_list(&folder).ok();
    let paths = folder.unlock().paths;
    let replacement = replacing_path(&paths).exists().then_some(Item::REPLACEMENT);
    let in_force: BTreeSet<u64> = reported.space_keys.values().copied().map(key_tag).collect();
    let is_obsolete = |item: &Item| {
        let is_replaced = (item.is_exposure() && !in_force.contains(&item.subject()))
            || (item.is(Kind::RevivedKeys) && reported.if_revived != Some(*item));
        // A colleague's revocation has closed only the items that the hosts had then.
        let is_revoked = Kind::OF_MACHINES.into_iter().any(|kind| item.is(kind))
            && list.as_ref().is_some_and(|list| list.roster.is_revoked(item.client()));
        reported.is_majority && (is_replaced || is_revoked)
    };
    change(dir, |items| {
        // While a guest is silent, an item may lack a vote although `f + 1` hosts have it.
        if reported.is_complete {
            items.on_hosts.clear();
        }
        items.on_hosts.extend(reported.items.difference(&items.closed));
        // A restore may bring an exposed key back, on hosts that have never heard of it.
        let exposures = exposed::load(&paths).into_iter();
        let due = exposures.filter(|item| in_force.contains(&item.subject()));
        for item in due.chain(replacement).chain(revived) {
            if !items.on_hosts.contains(&item) {
                items.open(item);
            }
        }
        items.unshared.retain(|item| !is_obsolete(item));
    });
    share(dir, &reported.items.iter().copied().filter(is_obsolete).collect());
}
