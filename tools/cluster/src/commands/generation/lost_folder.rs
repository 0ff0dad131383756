//! Opens the operator's folder with the saved keys. If it is lost, they make it anew.
//!
//! They may be old. So the folder then takes what is newer, and signed, from the backup and from
//! the running cluster.

use std::path::Path;

use anyhow::Result;
use client::directory;
use cluster_folder::admin::{Admin, plan_path};
use cluster_folder::clients::KeyFiles;
use cluster_folder::cluster_text::planned::PlannedSettings;
use cluster_folder::plan_file::replaces;
use cluster_folder::saved_keys::SavedKeys;
use cluster_folder::state::backup::Backup;
use cluster_folder::{Folder, LockedFolder, clients};
use protocol::generation::SignedPlan;
use shared_registers::cluster::Paths;
use shared_registers::ids::ClientId;

use crate::catch_up::{self, Comparison};
use crate::commands::generation::{newer_keys, sealing};
use crate::error::bad_input;
use crate::output;
use crate::session::Operator;

/// Updates the saved keys after a change. For a pipe, the later reminder says what to do.
pub(super) fn update_saved_keys(folder: &LockedFolder, saved: Option<&SavedKeys>) {
    let Some(path) = saved.map(|it| &it.path).filter(|path| path.is_file()) else { return };
    let at = path.display();
    match folder.save_keys(path, false) {
        // A closed stdout must not end the change halfway.
        Ok(_) => _ = output::print(&format!("Updated {at}. Replace your older copies with it.")),
        Err(why) => output::eprint(&format!("{at} was not updated: {why:#}")),
    }
}

/// The folder in `dir`, ready for a plan. Only a restore does without a comparison with the cluster.
pub(super) fn open(
    dir: &Path,
    saved: Option<&SavedKeys>,
    backup: Option<&Backup>,
    older_clients: bool,
    compare: fn(&Path) -> Result<Comparison>,
) -> Result<Admin> {
    complete(dir, saved, backup, older_clients)?;
    let folder = Folder::open(dir)?;
    if let Some(backup) = backup {
        catch_up::recall(dir)?;
        if saved.is_some()
            && folder.servers().next().is_none()
            && !plan_path(&folder.paths).exists()
        {
            follow_backup(&Admin::open(dir, saved)?, backup)?;
            follow_servers(&Admin::open(dir, saved)?)?;
        }
    } else if !folder.has_never_run() {
        compare(dir)?;
    }
    Admin::open(dir, saved)
}

/// Makes the folder from the saved keys, or gives it what it lacks of them.
pub(crate) fn complete(
    dir: &Path,
    saved: Option<&SavedKeys>,
    backup: Option<&Backup>,
    older_clients: bool,
) -> Result<()> {
    let is_lost = matches!(Paths::new(dir).cluster_toml().try_exists(), Ok(false));
    if is_lost && saved.is_none() {
        return Err(bad_input(format!(
            "there is no cluster in {}; if that folder is lost, give --keys with the saved keys; \
             only a new cluster begins with `difato cluster init`",
            dir.display()
        )));
    }
    let Some(keys) = saved else { return Ok(()) };
    if is_lost {
        keys.create_folder(dir)?;
        output::print(&format!("Made {} from {}.", dir.display(), keys.path.display()))?;
    }
    let mut folder = Folder::lock(dir)?;
    folder.check_owner()?;
    keys.check_cluster(&folder.cluster, dir).map_err(|why| {
        bad_input(format!("{why}; name the right file, or a --dir that does not exist yet"))
    })?;
    if let Some(backup) = backup.filter(|it| it.has_lost_clients(keys)) {
        drop_lost_clients(&folder, backup, older_clients)?;
    }
    keys.complete(&mut folder)?;
    if let Some(backup) = backup {
        if has_usable_list(&folder, backup, keys)? {
            folder.take_clients_of(backup)?;
        }
        drop_lost_admin_key(&mut folder, (backup, keys), older_clients)?;
    }
    warn_of_outdated_keys(&folder)
}

/// Whether the folder can go on with the backup's client list. Otherwise it keeps its own, and the
/// operator must decide. A host's backup has that list, but not the key of client 0 that changes
/// it.
fn has_usable_list(folder: &Folder, backup: &Backup, saved: &SavedKeys) -> Result<bool> {
    let Some(list) = backup.signed_list() else { return Ok(true) };
    let has_signer =
        folder.has_present_key(&list, 0) || !backup.clients_without_key(saved).contains(&0);
    Ok(has_signer && folder.list()?.is_none_or(|own| own.is_related_to(&list)))
}

fn warn_of_outdated_keys(folder: &Folder) -> Result<()> {
    let directory = directory::load(&folder.paths)?;
    let active = (0..directory.clients).filter(|id| !directory.revoked.contains(id)).map(ClientId);
    for client in active.filter(|it| clients::has_outdated_key(folder, &directory, *it)) {
        let advice = clients::outdated_key_advice(&folder.paths, client);
        output::eprint(&format!("once the cluster serves, mend this: {advice}"));
    }
    Ok(())
}

/// A folder of `difato restore` has the version of the backup's client list, but may lack it.
fn drop_lost_clients(folder: &LockedFolder, backup: &Backup, older_clients: bool) -> Result<()> {
    let version = directory::load(&folder.paths)?.version;
    let has_list = folder.list()?.is_some_and(|list| list.roster.version >= version);
    if has_list || version != backup.archive.client_list() {
        return Ok(());
    }
    if older_clients {
        return folder.forget_later_clients();
    }
    Err(newer_keys::refusal("the backup has a newer client list than the saved keys"))
}

/// A folder of `difato restore` names the backup's admin key, but no backup has that key's secret.
fn drop_lost_admin_key(
    folder: &mut LockedFolder,
    (backup, saved): (&Backup, &SavedKeys),
    older_clients: bool,
) -> Result<()> {
    let Some(older) = saved.admin_key().map(|key| key.public()) else { return Ok(()) };
    let is_lost = folder.cluster.admin_key() == backup.settings().cluster()?.admin_key()
        && backup.archive.client_list() > saved.client_list()
        && folder.cluster.admin_key().is_some_and(|own| own != older)
        && Admin::open(folder.paths.dir(), None).is_err();
    if !is_lost {
        return Ok(());
    }
    if older_clients {
        return folder.trust_admin_key(&older);
    }
    Err(newer_keys::refusal("the backup has a newer admin key than the saved keys"))
}

fn follow_backup(admin: &Admin, backup: &Backup) -> Result<()> {
    let is_newer = |it: &SignedPlan| {
        it.is_signed_by(&admin.key.public()) && replaces(&it.plan, &admin.cluster)
    };
    let cluster = backup.settings().cluster()?;
    let newer = SignedPlan::of(&cluster)?.filter(is_newer);
    newer
        .map_or(Ok(()), |signed| admin.lock()?.follow(&signed, Some(PlannedSettings::of(&cluster))))
}

fn follow_servers(admin: &Admin) -> Result<()> {
    let reports = sealing::query(&Operator::of_client_0(&admin.cluster, &admin.client_0)?)?;
    catch_up::generation::follow_guests(admin.paths.dir(), &reports).map(drop)
}
