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
use shared_registers::cluster::{
    Cluster, GuestKeys, HostKeys, Paths, Retired, ServerSettings, load_keys,
};
use shared_registers::ids::ServerId;

use crate::bundle::Writer;
use crate::error::bad_input;
use crate::files::{is_plain_name, sync};
use crate::shell::quote_path;
use crate::{admin, bundle, clients, host};

/// G5: no server of a generation that has ended, or is about to, may be installed again.
pub fn check_generation(paths: &Paths, cluster: &Cluster, id: ServerId) -> Result<()> {
    if !cluster.plan().is_empty() && !host::secret_path(paths, id).exists() {
        return Err(bad_input(format!(
            "the keys of server {id} exist only on its host; replace that machine with `difato \
             cluster change`"
        )));
    }
    if admin::plan_path(paths).exists() {
        return Err(bad_input(format!(
            "{} ends this generation; finish that change with `difato cluster change`",
            admin::plan_path(paths).display()
        )));
    }
    Ok(())
}

/// Fails unless the folder's settings and keys let the server start.
pub fn check_files(paths: &Paths, id: ServerId) -> Result<()> {
    load_keys::<HostKeys>(&paths.host_keys(id))?;
    match Cluster::load(paths)?.keys_expire() {
        true => load_keys::<GuestPublics>(&paths.guest_keys(id)).map(drop)?,
        false => load_keys::<GuestKeys>(&paths.guest_keys(id)).map(drop)?,
    }
    ServerSettings::load(paths)?;
    Retired::load(paths)?;
    clients::check_list(paths)
}

/// A bundle without the records is safe only while other servers have them. If all were exported in
/// vain, the cluster would start empty. A restored cluster refuses that by itself.
pub fn check_records_were_taken(paths: &Paths, cluster: &Cluster, id: ServerId) -> Result<()> {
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
pub fn lock_registers(paths: &Paths, id: ServerId) -> Result<Option<Flock<File>>> {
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

pub fn add_snapshots(
    writer: &mut Writer<'_, impl Write>,
    paths: &Paths,
    id: ServerId,
) -> Result<()> {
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
pub fn give_away(paths: &Paths, id: ServerId) -> io::Result<()> {
    let (fresh, read) = (paths.fresh(id), paths.read_file(id));
    if fresh.try_exists()? {
        fs::remove_file(fresh)?;
    }
    if read.try_exists()? {
        fs::rename(&read, read.with_extension("exported"))?;
    }
    sync(&paths.registers(id))
}

/// Gives a tree to a user. A folder comes after its entries, so the user cannot redirect root.
pub fn give(path: &Path, user: &User) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| give(&entry?.path(), user))?;
    }
    lchown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
}
