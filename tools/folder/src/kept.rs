//! The files that outlast a loss in the settings: the copy of the first settings (U11), and the
//! mark of `clients.toml`. They derive from the folder's other files, and so are in no bundle.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Result;
use client::directory;
use coordination::first_settings::{COPY, ClusterOrigin};
use migration::relied;
use nix::unistd::Uid;
use shared_registers::cluster::{Paths, decode};

use crate::cluster_text::ClusterText;
use crate::files::{cannot_replace, read_text};
use crate::state::read_whole;
use crate::{Folder, folder, steps};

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
        mark_clients(paths)?;
    }
    remove_old_marks(paths)
}

/// Removes the marks of earlier releases, once `server.toml` says all that a migration would take
/// from them. They would otherwise speak for settings that have changed since.
fn remove_old_marks(paths: &Paths) -> Result<()> {
    let marks = relied::MARKS.map(|name| paths.dir().join(name));
    let settings: toml::Table =
        read_text(&paths.server_toml()).ok().and_then(|text| text.parse().ok()).unwrap_or_default();
    if !relied::SERVER_KEYS.iter().all(|key| settings.contains_key(*key)) {
        return Ok(());
    }
    let mut present = marks.iter().filter(|mark| mark.exists());
    present.try_for_each(|mark| steps::remove(mark).map_err(|error| cannot_replace(mark, error)))
}

/// Notes that the folder has a `clients.toml`, so that clients notice its loss.
pub(crate) fn mark_clients(paths: &Paths) -> Result<()> {
    let path = paths.clients_mark();
    if path.exists() {
        return Ok(());
    }
    let created = steps::create(&path, b"", 0o666).and_then(|_| steps::sync_parent(paths.dir()));
    created.map_err(|error| cannot_replace(&path, error))
}

/// Whether this is the mark of `clients.toml`, or a mark of an earlier release.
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
