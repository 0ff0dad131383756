//! Writes the folder of a whole cluster with the state of a backup.

use std::io;
use std::path::Path;

use anyhow::Result;
use client::directory;
use coordination::KeyId;
use guest_replica::offline;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::{Micros, ServerId};

use crate::new_folder::add_file;
use crate::space_keys::SpaceKeys;
use crate::state::archive::{Archive, Format, GuestKind};
use crate::state::decoding::{self, ServiceFacts};
use crate::state::limits::CLOCK_SKEW;
use crate::state::planned::write_read_file;
use crate::state::{cannot_create, date};
use crate::steps::sync_all;
use crate::{Folder, host, new_folder, server_settings, steps};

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

/// What the application gets as the time of the restore. The coordination service makes it its
/// revision, and may get another clock than the microseconds since 1970.
///
/// Also returns the encrypted spaces, so that the state is loaded once.
pub fn try_inspect(
    archive: &Archive,
    cluster: &Cluster,
    now: Micros,
) -> Result<(Micros, Vec<(String, KeyId)>)> {
    let service = match archive.format {
        Format::One => None,
        Format::Two => load_service(archive, cluster, now)?,
    };
    Ok(service.map_or((now, Vec::new()), |it| (it.clock, it.encrypted)))
}

/// As [`try_inspect`], but a decoder that fails counts as a state that does not load.
pub fn inspect(
    archive: &Archive,
    cluster: &Cluster,
    now: Micros,
) -> (Micros, Vec<(String, KeyId)>) {
    try_inspect(archive, cluster, now).unwrap_or((now, Vec::new()))
}

/// Whether the backup's application is the coordination service.
pub(super) fn is_service(archive: &Archive, cluster: &Cluster) -> bool {
    // A user's guest program ignores `application`.
    cluster.application == coordination::NAME
        && archive.header.owner.as_ref().is_none_or(|owner| owner == coordination::NAME)
}

/// `None` for another application, and for a state that does not load.
pub(super) fn load_service(
    archive: &Archive,
    cluster: &Cluster,
    now: Micros,
) -> Result<Option<ServiceFacts>> {
    if !is_service(archive, cluster) {
        return Ok(None);
    }
    Ok(decoding::service(&archive.config, archive.snapshot.parts().to_vec(), now)?.ok())
}

/// Creates the folder `dir`, with all servers of `cluster` and the state of a backup. Its
/// `encrypted` spaces are blocked until their keys are put there.
pub fn create(
    dir: &Path,
    cluster: &Cluster,
    (archive, encrypted): (&Archive, &[(String, KeyId)]),
    time: Micros,
) -> Result<()> {
    new_folder::create(dir, |paths| {
        SpaceKeys::blocking(encrypted)
            .add_to(paths)
            .and_then(|()| write_all(paths, cluster, archive, time))
            .map_err(|error| cannot_create(dir, &error))?;
        Folder::lock(paths.dir())?.remove_fixed_keys()
    })
}

fn write_all(paths: &Paths, cluster: &Cluster, archive: &Archive, time: Micros) -> io::Result<()> {
    let Archive { header, config, key_contents, snapshot, .. } = archive;
    add_file(paths, &paths.cluster_toml(), config.as_bytes())?;
    server_settings::write(paths, header.server_settings.as_deref(), header.always_sync_first)?;
    if let Some(text) = &header.clients {
        add_file(paths, &directory::path(paths), text.as_bytes())?;
    }
    steps::create_folder(&paths.keys())?;
    for (name, contents) in header.keys.iter().zip(key_contents) {
        add_file(paths, &paths.keys().join(name), contents)?;
    }
    for server in ServerId::all(cluster.n()) {
        write_read_file((paths, cluster, server), snapshot, time)?;
        let store = paths.snapshots(server);
        store.parent().map_or(Ok(()), steps::create_folder)?;
        match header.guests {
            GuestKind::Process => {
                offline::create_folder(&store, snapshot, header.owner.as_deref())?
            }
            GuestKind::Vm => offline::create_disk(&paths.snapshot_disk(server), snapshot)?,
        }
    }
    sync_all(paths.dir(), header.keys.len())
}

/// The key files of the servers and the operator that the backup did not have.
pub fn missing_keys(paths: &Paths, cluster: &Cluster) -> Vec<String> {
    let files = ServerId::all(cluster.n()).flat_map(|id| {
        let secret = (!cluster.plan().is_empty()).then(|| host::secret_path(paths, id));
        [paths.host_keys(id), paths.guest_keys(id)].into_iter().chain(secret)
    });
    let missing = files.chain([paths.operator_keys()]).filter(|file| !file.exists());
    missing.filter_map(|file| Some(file.file_name()?.to_str()?.to_owned())).collect()
}
