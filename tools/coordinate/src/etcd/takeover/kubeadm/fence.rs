//! Keeps every etcd out of a data folder, whatever manifest starts it.
//!
//! etcd keeps its data in the folder `member`. If that is a file, etcd exits: it can neither open
//! the old data nor begin an empty store. All renames stay inside the data folder, which is often
//! a mount point.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use super::system::{remove, rename, write};

const NOTE: &str = "DifATo has taken over from etcd. This file keeps etcd from starting.\n\
                    `difato etcd hand-back` removes it. See /usr/share/doc/difato/docs.\n";

/// Where the old data is while the fence stands.
pub(super) fn kept(data_dir: &Path) -> PathBuf {
    data_dir.join("member.before-difato")
}

pub(super) fn stands(data_dir: &Path) -> bool {
    data_dir.join("member").is_file()
}

pub(super) fn raise(data_dir: &Path) -> Result<()> {
    let member = data_dir.join("member");
    if member.is_dir() {
        rename(&member, &kept(data_dir))?;
    }
    write(&member, NOTE.as_bytes(), 0o644)
}

pub(super) fn lift(data_dir: &Path) -> Result<()> {
    if stands(data_dir) { remove(&data_dir.join("member")) } else { Ok(()) }
}

/// Puts `data` in the place of the fence, unless an earlier call has.
pub(super) fn replace_with(data_dir: &Path, data: &Path) -> Result<()> {
    let member = data_dir.join("member");
    if data.is_dir() {
        lift(data_dir)?;
        rename(data, &member)?;
    }
    ensure!(member.is_dir(), "etcd's data is missing from {}", data.display());
    Ok(())
}
