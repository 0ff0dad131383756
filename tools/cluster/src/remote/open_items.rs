//! Takes the folder's open items to the hosts, and closes those that a command has done (F9).
//!
//! Nothing here fails or prints. An item that does not reach the hosts stays in the folder, whose
//! `difato status` still shows it, and the next command tries again.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::machines::Machine;
use cluster_folder::open_items::host::Difference;
use cluster_folder::open_items::{Delivery, Item, Kind, OpenItems};
use shared_registers::cluster::{Paths, ServerAddresses};

use crate::remote::client::Start;
use crate::remote::holders;
use crate::remote::machines::Visit;
use crate::remote::ssh::{self, Prompts};
use crate::remote::unit::DIR;
use crate::side_by_side::side_by_side;

/// A host whose disk hangs must not hold up the command.
const STEP_SECONDS: &str = "10";

/// Changes the folder's items. The folder may be read-only, or belong to another user than root.
pub(crate) fn change(dir: &Path, change: impl FnOnce(&mut OpenItems)) {
    if let Ok(folder) = Folder::lock(dir)
        && folder.check_owner().is_ok()
    {
        let _ = folder.change_open_items(change);
    }
}

/// Gives the hosts what the folder has opened and closed. It also brings them new notes on space
/// keys (F14). Without either, it uses no ssh. `obsolete` items are closed on the way, but are no
/// reason to log in.
pub(crate) fn share(dir: &Path, obsolete: &BTreeSet<Item>) {
    // A revocation must not wait here for a silent host. It shares its items once it is in force.
    if ssh::stragglers::is_urgent() {
        return;
    }
    let Ok(folder) = Folder::open(dir) else { return };
    if holders::are_unshared(&folder) {
        let _ = holders::exchange(dir);
    }
    let Folder { paths, cluster } = &folder;
    let items = OpenItems::load(paths);
    let opened = items.to_share(obsolete);
    if !holders::has_hosts(&folder) || (opened.is_empty() && items.closed.is_empty()) {
        return;
    }
    let closed = items.closed.union(obsolete).copied().collect();
    let difference = Difference { opened, closed, hand_outs: None };
    let servers = folder.present_servers();
    let stored = side_by_side(&servers, |server| store(server, &difference));
    if stored.iter().flatten().count() <= cluster.f {
        return;
    }
    change(dir, |items| {
        for item in &difference.closed {
            items.closed.remove(item);
            items.on_hosts.remove(item);
        }
        for item in &difference.opened {
            // Another command in this folder may have closed the item meanwhile.
            if items.unshared.remove(item) {
                items.on_hosts.insert(*item);
            } else if !items.on_hosts.contains(item) {
                items.closed.insert(*item);
            }
        }
    });
}

fn store(server: &ServerAddresses, difference: &Difference) -> Result<()> {
    let bytes = serde_json::to_vec(difference)?;
    let input = ssh::feed(move |mut pipe| pipe.write_all(&bytes))?;
    ssh::ask(server, Prompts::Refused, &store_command(), input, ssh::drain)
}

/// The command that gives a host the [`Difference`] on its stdin.
pub(super) fn store_command() -> [&'static str; 8] {
    ["timeout", STEP_SECONDS, "difato", "server", "catalog", "--dir", DIR, "--items"]
}

/// Tells all operators that `difato cluster replace-keys` has ended.
pub(crate) fn close_replacement(dir: &Path) {
    change(dir, |items| items.close(|item| item == Item::REPLACEMENT));
    share(dir, &BTreeSet::new());
}

/// Which machines have accepted their files in one [`Visit`].
pub(crate) struct Receipts {
    dir: PathBuf,
    /// It is read before the first bundle is made, so that a change meanwhile stays open. `None`
    /// if the visit brings no files.
    delivery: Option<Delivery>,
    reached: BTreeSet<u32>,
    unconfirmed: BTreeSet<u32>,
}

impl Receipts {
    pub(crate) fn begin(dir: &Path, visit: &Visit, has_space_keys: bool) -> Receipts {
        let mut delivery = Delivery::read(&Paths::new(dir));
        delivery.has_space_keys = has_space_keys;
        delivery.confirms_restore = visit.restore_is_confirmed;
        delivery.starts_front_end = matches!(visit.restart, Some(Start::Enable));
        Receipts {
            dir: dir.to_owned(),
            delivery: (!visit.skips_files).then_some(delivery),
            reached: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
        }
    }

    /// A machine that `awaits_restore` has refused its files, because it has not followed a
    /// restore.
    pub(crate) fn note(&mut self, machine: &Machine, is_reached: bool, awaits_restore: bool) {
        self.reached.extend(is_reached.then_some(machine.client));
        self.unconfirmed.extend(awaits_restore.then_some(machine.client));
    }

    /// Closes the items of the machines that were reached, here and on the hosts.
    pub(crate) fn end(self) {
        let Receipts { dir, delivery: Some(delivery), reached, unconfirmed } = self else { return };
        if !reached.is_empty() || !unconfirmed.is_empty() {
            change(&dir, |items| {
                items.close(|item| reached.contains(&item.client()) && delivery.closes(item));
                for client in &unconfirmed {
                    items.open(Item::new(Kind::Restore, *client, 0));
                }
            });
        }
        share(&dir, &BTreeSet::new());
    }
}
