//! Gives one folder the settings that earlier releases did not write. On a host, this is the hidden
//! `difato server complete-settings`.

use std::path::Path;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::server_settings::has_key;
use coordination::limits::LARGE_MESSAGE_BYTES;
use guard::report::running_wall;
use guard::sandbox::check_kernel;
use shared_registers::cluster::{Cluster, ServerSettings, Wall};

use super::args::CompleteSettingsArgs;
use crate::output;

pub(crate) fn run(args: &CompleteSettingsArgs) -> Result<()> {
    match args.check {
        true => lacking(&Folder::open(&args.dir)?)?.into_iter().try_for_each(output::print),
        false => complete(&args.dir, args.one_sync),
    }
}

pub(super) fn has_low_payload(cluster: &Cluster) -> bool {
    cluster.application == coordination::NAME
        && cluster.limits.max_payload_bytes < LARGE_MESSAGE_BYTES
}

/// Only a guard can build a wall, and a user's own guest may not know it.
fn can_get_sandbox(folder: &Folder) -> bool {
    folder.cluster.application == coordination::NAME
        && folder.servers().any(|id| running_wall(&folder.paths, id) == Some(Wall::None))
        // Only a virtual machine has a disk without a wall in `server.toml`.
        && !folder.servers().any(|id| folder.paths.snapshot_disk(id).exists())
        && check_kernel().is_ok()
}

/// The settings without which the folder's servers run, unless the operator has chosen so.
pub(super) fn lacking(folder: &Folder) -> Result<Vec<&'static str>> {
    let Folder { paths, cluster } = folder;
    let settings = ServerSettings::load(paths)?;
    let wants_tags = settings.record_tags || !has_key(paths, "record_tags");
    // A server that does not run in this folder makes its tags at its next start.
    let gets_tags = |id| settings.record_tags && !Folder::host_runs(paths, id);
    let lacks_tags = |id| !paths.tags(id).exists() && !gets_tags(id);
    let all = [
        ("max_payload_bytes", has_low_payload(cluster)),
        ("record_tags", wants_tags && folder.servers().any(lacks_tags)),
        ("wall", settings.wall.is_none() && can_get_sandbox(folder)),
    ];
    Ok(all.into_iter().filter_map(|(name, lacks)| lacks.then_some(name)).collect())
}

/// They take effect at the next start.
pub(super) fn complete(dir: &Path, one_sync: bool) -> Result<()> {
    let mut folder = Folder::lock_as_owner(dir)?;
    if one_sync {
        folder.allow_one_sync()?;
    }
    if has_low_payload(&folder.cluster) {
        folder.edit(|text| text.set_max_payload_bytes(LARGE_MESSAGE_BYTES))?;
    }
    folder.complete_server_settings(can_get_sandbox(&folder))
}
