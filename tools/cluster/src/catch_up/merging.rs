//! Brings the operator's folder up to what the hosts have, and keeps its own changes where they fit
//! (F1, F2, F6). The catalog that the hosts should then have comes out.

use std::cmp::Reverse;
use std::path::Path;

use anyhow::{Result, bail};
use cluster_folder::catalog::inventory::{Merged, OwnFiles};
use cluster_folder::catalog::seen::Seen;
use cluster_folder::catalog::{Catalog, SignedCatalog};
use cluster_folder::clients::FORKED;
use cluster_folder::clients::descent::Undone;
use cluster_folder::clients::list::ClientList;
use cluster_folder::daily::settings::BackupPolicy;
use cluster_folder::machines::Machines;
use cluster_folder::{Folder, LockedFolder};
use protocol::signing::SigningKey;

use super::{Goal, secrets};
use crate::error::bad_input;
use crate::health::StatusReport;
use crate::health::comparison::{LaterKeys, own_list};
use crate::output;
use crate::remote::catalog::HostFiles;
use crate::remote::ssh;
use crate::units::name_clients;

/// The catalog that the hosts should have.
pub(super) struct Proposal {
    pub(super) catalog: Catalog,
    /// That of client 0.
    pub(super) key: SigningKey,
    /// The highest with which a catalog is known to be signed.
    pub(super) ballot: u64,
    pub(super) list_version: u32,
    is_first: bool,
}

impl Proposal {
    /// A catalog that some hosts lack is stored again, so that no later reader misses it.
    pub(super) fn is_due(&self, hosts: &[HostFiles], goal: Goal) -> bool {
        let lacks = |host: &HostFiles| {
            host.catalog.as_ref().is_none_or(|signed| signed.catalog != self.catalog)
        };
        (goal == Goal::Publish || !self.is_first) && hosts.iter().any(lacks)
    }
}

/// Changes `seen.json`. The folder may be read-only, or belong to another user than root.
pub(super) fn note(dir: &Path, change: impl FnOnce(&Folder, &mut Seen)) {
    let Ok(folder) = Folder::lock(dir) else { return };
    let mut seen = Seen::load(&folder.paths);
    change(&folder, &mut seen);
    keep(&folder, &seen);
}

fn keep(folder: &LockedFolder, seen: &Seen) {
    if folder.check_owner().is_ok() {
        let _ = folder.set_seen(seen);
    }
}

/// Puts back what the folder's files have lost since it last saw the cluster. Returns whether they
/// have edits for the hosts' catalog.
pub(super) fn recall(dir: &Path) -> Result<bool> {
    let folder = Folder::lock(dir)?;
    if folder.servers().next().is_some() {
        return Ok(false);
    }
    // This comes before the folder catches up, because a colleague may have used such an id since.
    let vetted = folder.undo_bad_entries()?;
    vetted.undone.iter().for_each(|sentence| output::eprint(sentence));
    let mut seen = Seen::load(&folder.paths);
    seen.note_list(own_list(&folder)?.roster.fingerprint());
    keep(&folder, &seen);
    let (Some(base), Ok(own)) = (&seen.inventory, OwnFiles::read(&folder.paths)) else {
        return Ok(vetted.catalog_is_affected);
    };
    let Merged { inventory: merged, overruled } = own.merge(Some(base), base);
    for entry in overruled {
        output::eprint(&format!("{entry} is undone, because another client has that machine"));
    }
    if !own.have(&merged) {
        Folder::become_owner(dir)?;
        folder.set_inventory(&merged)?;
    }
    let has_edits = seen.is_confirmed && seen.catalog.id() != 0 && merged != *base;
    Ok(has_edits || vetted.catalog_is_affected)
}

/// The guests have shown that the folder lacks nothing.
pub(super) fn note_current(dir: &Path, use_own_list: bool) {
    note(dir, |folder, seen| {
        let Ok(list) = own_list(folder) else { return };
        if use_own_list {
            seen.cluster_list = Some(list.roster.fingerprint());
        }
        seen.is_confirmed |= has_nothing_to_confirm(folder, &list);
    });
}

pub(super) fn note_stored(dir: &Path, signed: &SignedCatalog) {
    note(dir, |folder, seen| {
        // Another command in this folder may have stored a later one.
        if seen.ballot > signed.ballot {
            return;
        }
        seen.ballot = signed.ballot;
        // Files with a mistake were not merged. If this catalog became their base, their outdated
        // lines would later count as edits, and would undo a colleague's changes.
        if OwnFiles::read(&folder.paths).is_ok() {
            seen.catalog = signed.catalog.lineage();
            seen.inventory = signed.catalog.inventory.clone().or(seen.inventory.take());
        }
    });
}

/// F5: a cluster gets client machines only with changes of clients, or with the operator's `--id`.
fn has_nothing_to_confirm(folder: &Folder, list: &ClientList) -> bool {
    list.roster.version == 0 && Machines::load(&folder.paths).is_ok_and(|it| it.all().is_empty())
}

/// Blocks each space whose key the folder lacks, so that no machine is offered the earlier one.
pub(super) fn note_space_keys(dir: &Path, reports: &[StatusReport]) -> Result<LaterKeys> {
    let folder = Folder::open(dir)?;
    let mut later = LaterKeys::find(&folder, reports);
    let closed = Seen::load(&folder.paths).closed_spaces;
    later.lacking.retain(|(space, id)| !closed.contains(&(space.clone(), id.to_string())));
    if !later.lacking.is_empty() {
        Folder::lock_as_owner(dir)?.expect_spaces(&later.lacking)?;
    }
    Ok(later)
}

/// Without a majority, a catalog proves nothing. But a list that one host has installed is in force.
pub(super) fn take_installed_list(dir: &Path, hosts: &[HostFiles]) -> Result<()> {
    if hosts.is_empty() {
        return Ok(());
    }
    let folder = Folder::lock(dir)?;
    let installed = newest_installed(&folder, hosts)?;
    take_list(&folder, &installed).map(drop)
}

/// `hosts` are a majority of the folder's generation.
pub(super) fn merge(dir: &Path, hosts: &[HostFiles], goal: Goal) -> Result<Proposal> {
    let folder = Folder::lock(dir)?;
    let installed = newest_installed(&folder, hosts)?;
    let newest = newest_catalog(&folder, hosts, &installed);
    // A list is in the catalog before the hosts install it.
    let chosen = newest.as_ref().map(|(_, list)| list).filter(|list| list.follows(&installed));
    let list = take_list(&folder, chosen.unwrap_or(&installed))?;
    let key = secrets::key_of_client_0(&folder, &list)?;

    let mut seen = Seen::load(&folder.paths);
    seen.cluster_list = Some(installed.roster.fingerprint());
    seen.ballot = seen.ballot.max(newest.as_ref().map_or(0, |(signed, _)| signed.ballot));
    // Hosts that are new, or were put back, have less than this folder has seen.
    let is_news = |catalog: &&Catalog| {
        let id = catalog.lineage().id();
        id == seen.catalog.id() || !seen.catalog.includes(id)
    };
    let theirs = newest.as_ref().map(|(signed, _)| &signed.catalog).filter(is_news);
    seen.is_confirmed |= theirs.is_some_and(|it| it.inventory.is_some());
    seen.is_confirmed |= has_nothing_to_confirm(&folder, &list);
    let listed_then = newest.as_ref().map_or(&list, |(_, list)| list);
    let merged = merge_inventory(&folder, &mut seen, theirs, listed_then, hosts)?;
    keep(&folder, &seen);
    super::open_items::note_edits(&folder, theirs);
    report_overruled(&merged.overruled, goal)?;

    let inventory = seen.is_confirmed.then_some(merged.inventory);
    let parent = theirs.map_or(seen.catalog.clone(), Catalog::lineage);
    let next = Catalog::new(&parent, &list, inventory)?;
    let catalog = theirs.filter(|it| it.says_the_same_as(&next)).cloned().unwrap_or(next);
    let list_version = list.roster.version;
    Ok(Proposal { catalog, key, ballot: seen.ballot, list_version, is_first: parent.id() == 0 })
}

/// The newest list that these hosts use. Fails if two of them are rivals.
fn newest_installed(folder: &Folder, hosts: &[HostFiles]) -> Result<ClientList> {
    let own = own_list(folder)?;
    // A folder that has lost its list has only client 0's present key.
    let is_ours = |list: &ClientList| {
        list.roster.first_signer == own.roster.first_signer
            || (own.roster.version == 0 && list.roster.signer() == own.roster.signer())
    };
    let lists = hosts.iter().filter_map(|host| Some((host, host.list.as_ref()?)));
    let mut lists = Vec::from_iter(lists.filter(|(_, list)| is_ours(list)));
    lists.sort_by_key(|(_, list)| Reverse(list.roster.version));
    let Some((first, newest)) = lists.first() else {
        return Ok(ClientList::new(own.roster.first_signer));
    };
    match lists.iter().find(|(_, list)| !newest.follows(list)) {
        None => Ok((*newest).clone()),
        Some((other, _)) => Err(bad_input(format!(
            "nothing was changed, because {} and {} have rival client lists: {FORKED}",
            ssh::name(&first.server),
            ssh::name(&other.server)
        ))),
    }
}

/// The signed catalog with the highest ballot, and its client list.
fn newest_catalog<'a>(
    folder: &Folder,
    hosts: &'a [HostFiles],
    installed: &ClientList,
) -> Option<(&'a SignedCatalog, ClientList)> {
    let all = Vec::from_iter(hosts.iter().filter_map(|host| host.catalog.as_ref()));
    let counts = |signed: &&'a SignedCatalog| {
        let list = signed.verify(&installed.roster.first_signer)?;
        let has_present_key =
            list.follows(installed) || list.roster.signer() == installed.roster.signer();
        // F2: with a stolen key that client 0 has given up, one host could forge a catalog.
        let copies = all.iter().filter(|it| it.catalog == signed.catalog).count();
        (has_present_key || copies > folder.cluster.f).then_some((*signed, list))
    };
    all.iter().filter_map(counts).max_by_key(|(signed, _)| signed.ballot)
}

/// Returns the list that the folder has afterwards. Fails if its own changes were undone.
fn take_list(folder: &LockedFolder, theirs: &ClientList) -> Result<ClientList> {
    let own = own_list(folder)?;
    if own.follows(theirs) {
        return Ok(own);
    }
    Folder::become_owner(folder.paths.dir())?;
    if own.roster.version == 0 || theirs.follows(&own) {
        folder.install(theirs)?;
        let version = theirs.roster.version;
        output::eprint(&format!("this folder has caught up with version {version} of the clients"));
        return Ok(theirs.clone());
    }
    let mut seen = Seen::load(&folder.paths);
    seen.forget_lists();
    // Its machines may have ids that now belong to other clients.
    seen.inventory = None;
    keep(folder, &seen);
    let undone = folder.undo_clients(&own, theirs)?;
    bail!(
        "another folder has changed the clients first, so {} now has that list, and its own \
         changes are undone ({}); repeat those that you still need",
        folder.paths.dir().display(),
        describe(&undone)
    )
}

fn describe(Undone { added, rotated, revoked }: &Undone) -> String {
    let kinds = [("the revocation", revoked), ("the rotation", rotated), ("the addition", added)];
    let named = kinds.into_iter().filter(|(_, ids)| !ids.is_empty());
    let all = Vec::from_iter(named.map(|(what, ids)| format!("{what} of {}", name_clients(ids))));
    if all.is_empty() { "that list has them too".to_owned() } else { all.join("; ") }
}

/// Writes the merged files, and makes the cluster's inventory the base of the next merge.
/// `list` is the client list in the `catalog`.
fn merge_inventory(
    folder: &LockedFolder,
    seen: &mut Seen,
    catalog: Option<&Catalog>,
    list: &ClientList,
    hosts: &[HostFiles],
) -> Result<Merged> {
    let is_rival = catalog.is_some_and(|it| !it.lineage().includes(seen.catalog.id()));
    let base = seen.inventory.as_ref().filter(|_| !is_rival);
    let mut signed = catalog.and_then(|it| it.inventory.clone());
    // An earlier release has let entries of unknown clients into the catalog.
    if let Some(inventory) = &mut signed {
        let clients = list.roster.clients(folder.cluster.clients);
        inventory.machines.retain(|machine| machine.client < clients);
    }
    let was_signed = signed.is_some() || (seen.is_confirmed && seen.catalog.id() != 0);
    let mut theirs = signed.or(seen.inventory.clone()).unwrap_or_default();
    if !was_signed || theirs.backups.is_none() {
        theirs.backups = common_backups(folder, hosts).or(theirs.backups);
    }
    // A mistake in these files must not hold up a revocation. The commands that need them name it.
    let Ok(own) = OwnFiles::read(&folder.paths) else {
        return Ok(Merged { inventory: theirs, overruled: Vec::new() });
    };
    let merged = own.merge(base, &theirs);
    if !own.have(&merged.inventory) {
        Folder::become_owner(folder.paths.dir())?;
        folder.set_inventory(&merged.inventory)?;
        output::eprint("this folder has caught up with the client machines and the backups");
    }
    seen.catalog = catalog.map_or(seen.catalog.clone(), Catalog::lineage);
    seen.inventory = Some(theirs);
    Ok(merged)
}

/// The settings that most hosts have. They count until a catalog has some.
fn common_backups(folder: &Folder, hosts: &[HostFiles]) -> Option<BackupPolicy> {
    let all = Vec::from_iter(hosts.iter().filter_map(|host| host.backups.as_ref()));
    let is_common =
        |one: &&&BackupPolicy| all.iter().filter(|other| other == one).count() > folder.cluster.f;
    all.iter().find(is_common).map(|it| (*it).clone())
}

/// A command that publishes has just made such a change itself.
fn report_overruled(overruled: &[String], goal: Goal) -> Result<()> {
    if overruled.is_empty() {
        return Ok(());
    }
    let what = overruled.join(", and ");
    if goal == Goal::Publish {
        bail!("another folder has changed the same thing first, and that has replaced {what}");
    }
    output::eprint(&format!("the cluster's setting has replaced {what}"));
    Ok(())
}
