//! Writes the folder of a whole cluster with the state of a backup.

use std::io;
use std::path::Path;

use anyhow::Result;
use client::directory;
use coordination::KeyId;
use guest_replica::offline;
use protocol::snapshot::{Kind, Snapshot};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::{Micros, ServerId};

use crate::clients::KeyFiles;
use crate::new_folder::add_file;
use crate::saved_keys::SavedKeys;
use crate::space_keys::SpaceKeys;
use crate::state::archive::{Archive, GuestKind, Header};
use crate::state::limits::CLOCK_SKEW;
use crate::state::planned::write_read_file;
use crate::state::{cannot_create, date};
use crate::steps::sync_all;
use crate::{Folder, LockedFolder, host, new_folder, server_settings, steps};

/// Every format of the coordination service's state begins with this.
const SERVICE_TAG: &[u8] = b"difato coordination ";

pub fn check_clock(archive: &Archive, now: Micros) -> Result<(), String> {
    if now.plus(CLOCK_SKEW).0 >= archive.header.taken_us {
        return Ok(());
    }
    Err(format!(
        "it was taken after {}, the time on this machine; set the clock, because new fencing \
         tokens are derived from it",
        date(now.0)
    ))
}

/// Whether the backup's application is the coordination service.
pub(super) fn is_service(header: &Header, cluster: &Cluster, snapshot: &Snapshot) -> bool {
    // A user's guest program ignores `application`, and may have left no name beside its disk.
    let is_own = match &header.owner {
        Some(owner) => owner == coordination::NAME,
        None => {
            let first = snapshot.parts().iter().find(|it| it.entry().kind == Kind::Application);
            first.is_none_or(|part| part.read_at(0, SERVICE_TAG.len())[..] == *SERVICE_TAG)
        }
    };
    cluster.application == coordination::NAME && is_own
}

/// Creates the folder `dir`, with all servers of `cluster` and the state of a backup. Its
/// `encrypted` spaces are blocked until their keys are put there. The folder also gets what the
/// `saved` keys have beyond the backup.
pub fn create(
    dir: &Path,
    cluster: &Cluster,
    (archive, encrypted): (&Archive, &[(String, KeyId)]),
    time: Micros,
    saved: Option<&SavedKeys>,
) -> Result<()> {
    new_folder::create(dir, |paths| {
        SpaceKeys::blocking(encrypted)
            .add_to(paths)
            .and_then(|()| write_all(paths, cluster, archive, time))
            .map_err(|error| cannot_create(dir, &error))?;
        let mut folder = Folder::lock(paths.dir())?;
        if let Some(saved) = saved {
            add_servers_keys(&folder, saved)?;
            saved.complete(&mut folder)?;
            saved.hand_over_to(&folder)?;
        }
        folder.finish_list()?;
        drop(folder);
        crate::migrate::restored(paths)
    })
}

/// Adds the [`missing_keys`], if the saved ones are of the same generation.
fn add_servers_keys(folder: &LockedFolder, saved: &SavedKeys) -> Result<()> {
    if saved.cluster.plan() != folder.cluster.plan() {
        return Ok(());
    }
    for name in missing_keys(&folder.paths, &folder.cluster) {
        if let Some(bytes) = saved.key_file(&name) {
            folder.write_keys(&folder.paths.keys().join(name), bytes)?;
        }
    }
    Ok(())
}

fn write_all(paths: &Paths, cluster: &Cluster, archive: &Archive, time: Micros) -> io::Result<()> {
    let Archive { header, config, key_contents, .. } = archive;
    add_file(paths, &paths.cluster_toml(), config.as_bytes())?;
    server_settings::write(paths, header.server_settings.as_deref(), header.always_sync_first)?;
    if let Some(text) = &header.clients {
        add_file(paths, &directory::path(paths), text.as_bytes())?;
    }
    steps::create_folder(&paths.keys())?;
    for (name, contents) in header.keys.iter().zip(key_contents) {
        add_file(paths, &paths.keys().join(name), contents)?;
    }
    write_servers(paths, cluster, archive, time)?;
    sync_all(paths.dir(), header.keys.len())
}

/// Gives each server the archive's snapshot, and a read file in which all have claimed it.
pub(super) fn write_servers(
    paths: &Paths,
    cluster: &Cluster,
    Archive { header, snapshot, .. }: &Archive,
    time: Micros,
) -> io::Result<()> {
    for server in ServerId::all(cluster.n()) {
        write_read_file((paths, cluster, server), snapshot, time)?;
        crate::programs::restore_note((paths, cluster, server), &header.noted_programs)?;
        let store = paths.snapshots(server);
        store.parent().map_or(Ok(()), steps::create_folder)?;
        match header.guests {
            GuestKind::Process => {
                offline::create_folder(&store, snapshot, header.owner.as_deref())?
            }
            GuestKind::Vm => offline::create_disk(&paths.snapshot_disk(server), snapshot)?,
        }
    }
    Ok(())
}

/// The key files of the servers and the operator that the restore did not find.
pub fn missing_keys(paths: &Paths, cluster: &Cluster) -> Vec<String> {
    let files = ServerId::all(cluster.n()).flat_map(|id| {
        let secret = (!cluster.plan().is_empty()).then(|| host::secret_path(paths, id));
        [paths.host_keys(id), paths.guest_keys(id)].into_iter().chain(secret)
    });
    let missing = files.chain([paths.operator_keys()]).filter(|file| !file.exists());
    missing.filter_map(|file| Some(file.file_name()?.to_str()?.to_owned())).collect()
}
