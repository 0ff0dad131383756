//! Prepares `--backup` of `cluster plan` and `cluster change` (G9). A file goes in, and a backup
//! that is known to load comes out, before any folder or host is changed.

use std::path::Path;

use anyhow::Result;
use cluster_folder::admin::Admin;
use cluster_folder::cluster_text::first_id;
use cluster_folder::saved_keys::SavedKeys;
use cluster_folder::state::backup::Backup;
use cluster_folder::state::closed_spaces::ClosedSpaces;
use cluster_folder::state::loaded::LoadedBackup;
use shared_registers::ids::OrderNumber;

use crate::error::bad_input;

pub(super) fn load(
    dir: &Path,
    file: &Path,
    before: Option<OrderNumber>,
    saved: Option<&SavedKeys>,
) -> Result<LoadedBackup> {
    let mut backup = Backup::read_for(dir, file, before)?;
    if let Some(saved) = saved {
        saved.check_cluster(&backup.settings().cluster()?, Path::new("the backup"))?;
    }
    backup.complete(saved, Some(dir))?;
    LoadedBackup::new(backup)
}

/// The backup's spaces that the folder has no key for. Nothing is changed.
pub(super) fn closed_spaces(admin: &Admin, backup: Option<&LoadedBackup>) -> Result<ClosedSpaces> {
    let Some(backup) = backup else { return Ok(ClosedSpaces::default()) };
    let dir = admin.paths.dir();
    if first_id(&backup.settings().cluster()?) != first_id(&admin.cluster) {
        return Err(bad_input(format!(
            "the backup is of another cluster than {}; check the file and --dir",
            dir.display()
        )));
    }
    ClosedSpaces::find(&admin.paths, &backup.facts.encrypted)
}

/// Blocks those spaces. Call it only when the plan has passed all checks, and is confirmed.
pub(super) fn block_spaces(admin: &Admin, backup: Option<&LoadedBackup>) -> Result<()> {
    backup.map_or(Ok(()), |backup| admin.lock()?.restore_spaces(&backup.facts.encrypted))
}
