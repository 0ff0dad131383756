//! A server's files on their way out of one folder, and into another.
//!
//! A server that starts twice from the same marker or records has two histories (R6). So these
//! leave the folder before the bundle is complete. A server without them recovers, which is safe.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::lchown;
use std::path::Path;
use std::{fs, io};

use anyhow::{Context, Result};
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::User;
use protocol::roster::GuestPublics;
use shared_registers::cluster::{Cluster, HostKeys, Paths, Retired, ServerSettings, load_keys};
use shared_registers::ids::ServerId;

use crate::bundle::{Bundle, Party, Writer};
use crate::cluster_text::ClusterText;
use crate::error::bad_input;
use crate::files::{cannot_replace, is_plain_name};
use crate::shell::quote_path;
use crate::space_keys::SpaceKeys;
use crate::steps::{sync, sync_all};
use crate::{Folder, LockedFolder, admin, bundle, clients, host, new_folder, steps};

impl LockedFolder {
    /// Writes a server's bundle. Returns whether it is the first, with the marker or the records.
    pub fn export_server(&self, id: ServerId, to: impl Write) -> Result<bool> {
        let Folder { paths, cluster } = &**self;
        let _lock = lock_registers(paths, id)?;
        check_generation(paths, cluster, id)?;
        let mut keys = [paths.host_keys(id), paths.guest_keys(id)].into_iter();
        if let Some(missing) = keys.find(|key| matches!(key.try_exists(), Ok(false))) {
            return Err(bad_input(format!(
                "there is no {}; put back keys/host-{id}.key and keys/guest-{id}.key, and \
                 nothing else, \
             from your backup of the keys",
                missing.display()
            )));
        }
        check_files(paths, id)?;
        check_records_were_taken(paths, cluster, id)?;
        // Earlier releases made empty markers. Those were copied by hand, so they may be used up.
        let fresh = paths.fresh(id);
        if fresh.metadata().is_ok_and(|marker| marker.len() == 0) {
            steps::remove(&fresh).map_err(|error| cannot_replace(&fresh, error))?;
        }
        let is_first = fresh.exists() || paths.read_file(id).exists();
        let mut writer = Writer::start(to, paths, &Party::Server(id.0), &SpaceKeys::default())?;
        add_snapshots(&mut writer, paths, id)?;
        writer.finish(|| {
            if is_first {
                give_away(paths, id)
                    .map_err(|error| cannot_replace(&paths.registers(id), error))?;
            }
            Ok(())
        })?;
        Ok(is_first)
    }
}

/// Creates the folder `dir` from the bundle of server `id`, for `owner` or for this user.
pub fn install(
    dir: &Path,
    bundle: Bundle<'_>,
    id: ServerId,
    owner: Option<&User>,
    check_host: impl Fn(&Paths) -> Result<()>,
) -> Result<()> {
    new_folder::create(dir, |paths| {
        bundle.unpack(paths)?;
        check_files(paths, id)?;
        check_host(paths)?;
        Folder::lock(paths.dir())?.finish_list()?;
        (owner.map_or(Ok(()), |user| give(paths.dir(), user)))
            .and_then(|()| sync_all(paths.dir(), 0))
            .with_context(|| format!("cannot store the files of {}", dir.display()))
    })?;
    // A mount point has kept its owner.
    host::create_folder(dir, owner)
}

/// G5: no server of a generation that has ended, or is about to, may be installed again.
fn check_generation(paths: &Paths, cluster: &Cluster, id: ServerId) -> Result<()> {
    if !cluster.plan().is_empty() && !host::secret_path(paths, id).exists() {
        return Err(bad_input(format!(
            "the keys of server {id} exist only on its host; replace that machine with `difato \
             cluster change`"
        )));
    }
    if admin::plan_path(paths).exists() {
        return Err(bad_input(format!(
            "{} plans a change of the servers; finish that change with `difato cluster change`",
            admin::plan_path(paths).display()
        )));
    }
    Ok(())
}

/// Fails unless the folder's settings and keys let the server start.
fn check_files(paths: &Paths, id: ServerId) -> Result<()> {
    load_keys::<HostKeys>(&paths.host_keys(id))?;
    Cluster::load(paths)?;
    load_keys::<GuestPublics>(&paths.guest_keys(id))?;
    ServerSettings::load(paths)?;
    ClusterText::load(paths)?.first_settings()?;
    Retired::load(paths)?;
    clients::check_list(paths)
}

/// A bundle without the records is safe only while other servers have them. If all were exported in
/// vain, the cluster would start empty. A restored cluster refuses that by itself.
fn check_records_were_taken(paths: &Paths, cluster: &Cluster, id: ServerId) -> Result<()> {
    let (read, exported) = (paths.read_file(id), paths.read_file(id).with_extension("exported"));
    if cluster.first_cluster_id.is_some() || read.exists() || !exported.exists() {
        return Ok(());
    }
    let (read, exported) = (quote_path(&read), quote_path(&exported));
    Err(bad_input(format!(
        "the records of server {id} went into an earlier bundle; if that was never installed, \
         destroy it and run `mv {exported} {read}`; otherwise make sure that the other servers \
         serve, and run `rm {exported}`; then export again"
    )))
}

/// Keeps a host agent from using the records.
fn lock_registers(paths: &Paths, id: ServerId) -> Result<Option<Flock<File>>> {
    let path = paths.registers(id);
    let folder = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        folder => folder.with_context(|| format!("cannot open {}", path.display()))?,
    };
    Flock::lock(folder, FlockArg::LockExclusiveNonblock).map(Some).map_err(|_| {
        bad_input(format!(
            "server {id} is running in {}; to move it, stop its guest and its host agent first",
            paths.dir().display()
        ))
    })
}

fn add_snapshots(writer: &mut Writer<'_, impl Write>, paths: &Paths, id: ServerId) -> Result<()> {
    let folder = paths.snapshots(id);
    if !folder.is_dir() {
        return Ok(());
    }
    let cannot = || format!("cannot read the files in {}", folder.display());
    for entry in fs::read_dir(&folder).with_context(cannot)? {
        let entry = entry.with_context(cannot)?;
        // A guest wrote this folder. Its links must not lead to another party's keys.
        let is_file = entry.file_type().with_context(cannot)?.is_file();
        if is_file && entry.file_name().to_str().is_some_and(is_plain_name) {
            writer.add(
                &entry.path(),
                bundle::open_unlinked(paths, &entry.path()).with_context(cannot)?,
            )?;
        }
    }
    Ok(())
}

/// Removes the marker, and sets the records aside where no host agent looks for them.
fn give_away(paths: &Paths, id: ServerId) -> io::Result<()> {
    let (fresh, read) = (paths.fresh(id), paths.read_file(id));
    if fresh.try_exists()? {
        steps::remove(&fresh)?;
    }
    if read.try_exists()? {
        steps::rename(&read, read.with_extension("exported"))?;
    }
    sync(&paths.registers(id))
}

/// Gives a tree to a user. A folder comes after its entries, so the user cannot redirect root.
fn give(path: &Path, user: &User) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| give(&entry?.path(), user))?;
    }
    lchown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
}
