//! Puts the bundle of some clients into a new folder, or into one that has others.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use client::directory::{self, Directory};
use client::generation::has_only_clients;
use coordination::first_settings::ClusterOrigin;
use protocol::generation::SignedPlan;
use shared_registers::cluster::{ClientKeys, Cluster, Paths, load_keys};
use shared_registers::crypto::ClusterId;
use zeroize::Zeroizing;

use super::descent;
use super::receive::set_lost_keys_aside;
use crate::bundle::Bundle;
use crate::cluster_text::first_id;
use crate::error::bad_input;
use crate::files::cannot_replace;
use crate::folder::write_toml;
use crate::hidden::Hidden;
use crate::replace::move_into_place;
use crate::seen_users::SeenUsers;
use crate::space_keys::SpaceKeys;
use crate::steps::{sync, sync_all};
use crate::{Folder, LockedFolder, kept, new_folder};

/// Part of the error for a bundle that changes nothing. `client export --to` and the Ansible role
/// look for these words, also on machines with another release.
pub const INSTALLED_ALREADY: &str = "installed already";

/// Fails unless the folder has the present keys of these clients, and none is revoked.
pub fn check_keys(paths: &Paths, ids: &BTreeSet<u32>) -> Result<()> {
    directory::check_present(paths)?;
    let (folder, changes) = (Folder::open(paths.dir())?, directory::load(paths)?);
    for id in ids {
        let client = directory::find(paths, &folder.cluster, &changes, *id)?;
        load_keys::<ClientKeys>(&paths.client_keys(client))?;
        if super::has_outdated_key(&folder, &changes, client) {
            return Err(bad_input(super::outdated_key_advice(paths, client)));
        }
    }
    Ok(())
}

/// Installs the bundle of these clients in `dir`, which is new or of the same cluster.
pub fn install(dir: &Path, bundle: Bundle<'_>, ids: &BTreeSet<u32>) -> Result<()> {
    if !Paths::new(dir).cluster_toml().exists() {
        return new_folder::create(dir, |paths| unpack(bundle, paths, ids));
    }
    if update(&Folder::lock_as_owner(dir)?, bundle, ids, Restore::Unconfirmed)? {
        return Ok(());
    }
    Err(bad_input(format!(
        "these keys are {INSTALLED_ALREADY} in {}, and nothing was changed",
        dir.display()
    )))
}

fn unpack(bundle: Bundle<'_>, to: &Paths, ids: &BTreeSet<u32>) -> Result<()> {
    bundle.unpack(to)?;
    check_keys(to, ids)?;
    SpaceKeys::read(to)?;
    sync_all(to.dir(), ids.len()).context("cannot sync the new files to their disk")
}

/// What the operator has said about a bundle that may be of a restored cluster (G9).
#[derive(Clone, Copy, PartialEq)]
pub enum Restore {
    Unconfirmed,
    Confirmed,
    /// The restore has used outdated keys, so the folder may have later keys of spaces.
    WithOlderKeys,
}

/// Adds the bundle's keys to a folder of the same cluster, and replaces the rotated ones. Only a
/// confirmed restore can bring an older client list. Returns whether anything was new.
pub(super) fn update(
    folder: &LockedFolder,
    bundle: Bundle<'_>,
    ids: &BTreeSet<u32>,
    restore: Restore,
) -> Result<bool> {
    let is_confirmed_restore = restore != Restore::Unconfirmed;
    let (paths, at) = (&folder.paths, folder.paths.dir().display());
    let restores = is_restored(folder, &bundle.cluster)?;
    let is_later = is_confirmed_restore || is_later_generation(folder, &bundle.cluster)?;
    if folder.cluster.id() != bundle.cluster.id() && !is_later {
        let admin_key = bundle.cluster.admin_key();
        let is_same = (admin_key.is_some() && admin_key == folder.cluster.admin_key())
            || first_id(&bundle.cluster) == first_id(&folder.cluster);
        let time = |cluster| SignedPlan::of(cluster).map(|it| it.map(|signed| signed.plan.time));
        if is_same && time(&bundle.cluster)? < time(&folder.cluster)? {
            return Err(bad_input(format!(
                "the bundle was exported before the servers were set up or last changed, so {at} \
                 was not changed; export it again"
            )));
        }
        // `difato restore` signs nothing, so this may be a rehearsal. A fresh folder is no way out,
        // because it would forget that its front end has seen users (A11).
        if restores {
            return Err(bad_input(format!(
                "the bundle is of a cluster that `difato restore` has made, so {at} was not \
                 changed; if that cluster replaces the old one, copy its cluster.toml into {at}, \
                 and install the bundle again"
            )));
        }
        return Err(bad_input(format!(
            "{at} belongs to another cluster and was not changed; move it away, or name another \
             folder with --dir"
        )));
    }
    let cannot = |error| cannot_replace(paths.dir(), error);
    let hidden = Hidden::create_in(paths.dir()).map_err(cannot)?;
    let has_other_admin_key = folder.cluster.admin_key().is_some()
        && bundle.cluster.admin_key().is_some_and(|key| Some(key) != folder.cluster.admin_key());
    let (new, party) = (Paths::new(hidden.path()), bundle.party.clone());
    unpack(bundle, &new, ids)?;
    let (offered_list, own_list) = (directory::load(&new)?, directory::load(paths)?);
    let is_older = offered_list.version < own_list.version;
    if is_older && !is_confirmed_restore {
        let advice = match is_later {
            true => format!("if a restore has lost the newer ones, {}", move_away_advice(paths)),
            false => "export it again".to_owned(),
        };
        return Err(bad_input(format!(
            "the bundle is older than the keys in {at}, which were not changed; {advice}"
        )));
    }
    if !descent::continues(&offered_list, &own_list) && !is_confirmed_restore {
        return Err(bad_input(format!(
            "the bundle lacks changes of clients that {at} knows, so that folder was not changed; \
             export it again from a folder that is up to date, or if those changes were undone, \
             {}",
            move_away_advice(paths)
        )));
    }
    let offered = SpaceKeys::read(&new)?;
    let spaces = folder.newer_space_keys(&offered, restore == Restore::WithOlderKeys)?;
    let next = folder.newer_next_keys(&offered)?;
    if restores {
        folder.keep_requiring_users()?;
    }
    if is_confirmed_restore {
        set_lost_keys_aside(folder, &new)?;
    }
    if is_older && !directory::path(&new).exists() {
        write_toml(paths, &directory::path(paths), &Directory::default())?;
    }
    let read = |path: &Path| fs::read(path).ok().map(Zeroizing::new);
    let mut files = Vec::from_iter(party.files(&new).into_iter().zip(party.files(paths)));
    // F8: the admin key changes together with that of client 0. It comes first, because a second
    // run could not tell that the list is newer.
    if has_other_admin_key && offered_list.version > own_list.version && !is_later {
        files.insert(0, (new.cluster_toml(), paths.cluster_toml()));
    }
    files.extend(is_later.then(|| (new.cluster_toml(), paths.cluster_toml())));
    files.retain(|(new, old)| new.exists() && read(new) != read(old));
    if files.is_empty() && spaces.is_empty() && next.is_empty() {
        return Ok(false);
    }
    fs::create_dir_all(paths.keys()).map_err(cannot)?;
    // These come first, so that no new client is ever here without them.
    if restore == Restore::WithOlderKeys {
        folder.forget_switches(&offered)?;
    }
    spaces.iter().try_for_each(|file| folder.set_space_key(file))?;
    next.iter().try_for_each(|file| folder.set_next_key(file))?;
    (files.iter().try_for_each(|(new, old)| move_into_place(paths, new, old)))
        .and_then(|()| sync(&paths.keys()))
        .and_then(|()| sync(paths.dir()))
        .map_err(cannot)?;
    kept::update(paths).map(|()| true)
}

/// The advice to begin a new folder for the same cluster. Without the old folder's note, its front
/// end would serve a restored space that has no users (A11).
fn move_away_advice(paths: &Paths) -> String {
    let advice = format!("move {} away, and keep it", paths.dir().display());
    if !SeenUsers::path(paths).exists() {
        return advice;
    }
    advice + "; copy its seen-users.toml into the new folder before a front end starts there"
}

/// Whether `cluster` comes from a backup of the cluster of this clients' folder.
pub(super) fn is_restored(folder: &Folder, cluster: &Cluster) -> Result<bool> {
    let own = &folder.cluster;
    if own.id() == cluster.id() || first_id(own) != first_id(cluster) {
        return Ok(false);
    }
    match SignedPlan::of(cluster)?.filter(|signed| signed.plan.id() == cluster.id()) {
        Some(signed) if signed.plan.continues().contains(&own.id()) => Ok(false),
        Some(_) => is_later_generation(folder, cluster),
        // `difato restore` makes no plan.
        None => Ok(cluster.first_cluster_id.is_some() && has_only_clients(&folder.paths)),
    }
}

/// Whether a plan has replaced the cluster of this clients' folder by `cluster`.
fn is_later_generation(Folder { paths, cluster: own }: &Folder, cluster: &Cluster) -> Result<bool> {
    let plan = SignedPlan::of(cluster)?;
    let own_time = SignedPlan::of(own)?.map(|signed| signed.plan.time);
    let replaces = |signed: SignedPlan| {
        // Later plans do not name the id of a folder from before the set-up.
        if own_time.is_none() && own.admin_key().is_some_and(|key| signed.is_signed_by(&key)) {
            return true;
        }
        let plan = signed.plan;
        // The plan of a restore names only the generation of its backup.
        let is_newer = first_id(cluster) == first_id(own) && Some(plan.time) > own_time;
        // The set-up may have chosen other first settings.
        let is_base = ClusterOrigin::of(own.id()).is_same_but_for_settings(ClusterId(plan.base));
        is_newer || is_base || plan.continues().contains(&own.id())
    };
    Ok(has_only_clients(paths) && plan.is_some_and(replaces))
}
