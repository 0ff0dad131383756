//! The files that outlast an edit of the settings: the copy of the first settings (U11), and the
//! marks `.had-KEY` (R10). They derive from the folder's other files, and so are in no bundle.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Result;
use client::directory;
use coordination::first_settings::{COPY, ClusterOrigin};
use nix::unistd::Uid;
use shared_registers::cluster::{Paths, ServerSettings, Wall, decode, marks};

use crate::cluster_text::ClusterText;
use crate::files::{cannot_replace, read_text};
use crate::state::read_whole;
use crate::{Folder, folder, steps};

/// The mark of any wall, which the guard reads (W8), and that of the wall `vm`.
pub(crate) const WALL: &str = "wall";
pub(crate) const VM: &str = "vm";
/// The mark of `clients.toml`, which clients read.
pub(crate) const CLIENTS: &str = "clients";

pub fn copy_path(paths: &Paths) -> PathBuf {
    paths.dir().join(COPY)
}

/// The copy of the first settings. It is empty if there is no usable one.
pub(crate) fn read_copy(paths: &Paths) -> String {
    read_whole(&copy_path(paths)).ok().and_then(|bytes| decode(&bytes).ok()).unwrap_or_default()
}

/// Writes what is missing or outdated. The caller has the lock, or the folder is not in use yet.
pub(crate) fn update(paths: &Paths) -> Result<()> {
    // Root leaves no files of its own in another user's folder.
    if Uid::effective().is_root() && paths.dir().metadata()?.uid() != 0 {
        return Ok(());
    }
    let text = ClusterText::load(paths)?;
    if let Some(copy) = text.copy_of_first_settings().filter(|it| *it != read_copy(paths)) {
        folder::write(paths, &copy_path(paths), copy.as_bytes())?;
    }
    if directory::load(paths).is_ok_and(|clients| clients.version > 0) {
        mark(paths, CLIENTS)?;
    }
    // A client's folder has no such file, and no use for the other marks.
    let server = ServerSettings::load(paths).ok().filter(|_| paths.server_toml().exists());
    let Some(server) = server else { return Ok(()) };
    let is_vm = server.wall == Some(Wall::Vm);
    if server.wall.is_some() && !is_vm && paths.had(VM).exists() {
        steps::remove(&paths.had(VM))?;
    }
    let walls = [(WALL, server.wall > Some(Wall::None)), (VM, is_vm)];
    let all = marks::strengths(&text.cluster()?, &server).into_iter().chain(walls);
    all.filter(|(_, is_strong)| *is_strong).try_for_each(|(key, _)| mark(paths, key))
}

pub(crate) fn mark(paths: &Paths, key: &str) -> Result<()> {
    let path = paths.had(key);
    if path.exists() {
        return Ok(());
    }
    match steps::create(&path, b"", 0o666).and_then(|_| steps::sync_parent(paths.dir())) {
        // A host agent that starts makes its marks without the lock.
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(cannot_replace(&path, error)),
        _ => Ok(()),
    }
}

pub(crate) fn is_mark(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".had-"))
}

/// Removes them all, from a folder that may serve another cluster next.
pub(crate) fn erase(paths: &Paths) -> io::Result<()> {
    for entry in fs::read_dir(paths.dir())? {
        let path = entry?.path();
        if is_mark(&path) {
            steps::remove(&path)?;
        }
    }
    steps::remove(&copy_path(paths))
}

impl Folder {
    /// Whether `cluster.toml` itself has lost or altered the first settings.
    pub fn has_lost_first_settings(&self) -> bool {
        let origin = ClusterOrigin::of(self.cluster.id());
        read_text(&self.paths.cluster_toml()).is_ok_and(|text| origin.lacks_first_settings(&text))
    }
}
