//! A bundle: the files of one server, or of some clients, on the way to their machine.
//!
//! [`Writer`] turns files into a stream. [`Input`] turns any stream into files, or refuses it.
//!
//! ```text
//! bundle: tar archive | a block of 512 bytes that begins with the archive's BLAKE3 digest
//! archive: bundle.json | cluster.toml | the party's files, by their paths in a cluster's folder
//! ```
//!
//! The digest detects damage. It does not show who wrote the bundle.

mod input;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
pub use input::{Bundle, Input};
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Cluster, Paths};

use crate::cluster_text::ClusterText;
use crate::error::bad_input;
use crate::files::{is_plain_name, open_regular};
use crate::kinds::{Kind, Rule};
use crate::programs::Program;
use crate::space_keys::{self, SpaceKeys};
use crate::state::read_whole;
use crate::{kinds, server_settings};

/// The name of the first entry.
pub(crate) const LABEL: &str = "bundle.json";
/// A new layout or meaning gets a new number.
const FORMAT: u32 = 1;
/// The same layout, with the party `operator`.
pub(crate) const OPERATORS_FORMAT: u32 = 2;
/// The same layout, for clients that get the keys of spaces.
const SPACES_FORMAT: u32 = 3;
/// The same layout, with the next key of a space.
const NEXT_KEY_FORMAT: u32 = 4;
/// The same layout, for a server that gets the program which its cluster names (J3).
const PROGRAM_FORMAT: u32 = 5;
pub(crate) const BLOCK: usize = 512;

/// Whose files a bundle has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Party {
    Server(u16),
    Clients(BTreeSet<u32>),
    /// The [saved keys](crate::saved_keys).
    Operator,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Label {
    pub(crate) format: u32,
    pub(crate) party: Party,
}

impl Party {
    /// The error for a command that takes another party's bundle.
    pub fn misdirected(&self) -> anyhow::Error {
        bad_input(match self {
            Party::Server(_) => {
                "this is a server's bundle; give it to `sudo difato server install`"
            }
            Party::Clients(_) => "this is a client's bundle; give it to `difato client install`",
            Party::Operator => "these are a cluster's saved keys; give them only to --keys",
        })
    }

    fn rule_and_ids(&self) -> (Rule, Cow<'_, BTreeSet<u32>>) {
        match self {
            Party::Server(id) => (Rule::InServerBundle, Cow::Owned([u32::from(*id)].into())),
            Party::Clients(ids) => (Rule::InClientBundle, Cow::Borrowed(ids)),
            Party::Operator => (Rule::Saved, Cow::default()),
        }
    }

    /// The files that it may have besides `cluster.toml`, except those in its snapshot folder.
    pub(crate) fn files(&self, paths: &Paths) -> Vec<PathBuf> {
        let (rule, ids) = self.rule_and_ids();
        kinds::names_with(rule, &ids).iter().map(|name| paths.dir().join(name)).collect()
    }

    /// Whether `name`, a path in a cluster's folder, is one of its files.
    pub(crate) fn owns(&self, name: &str) -> bool {
        let ((rule, ids), kind) = (self.rule_and_ids(), Kind::of(name));
        let is_plain = name.split('/').all(is_plain_name) || space_keys::is_key_file(name);
        is_plain
            && kind.is(rule)
            && kind.id.is_none_or(|id| ids.contains(&id) || *self == Party::Operator)
    }
}

/// Writes a bundle. Nobody can install it before [`Writer::finish`].
pub struct Writer<'a, W: Write> {
    archive: tar::Builder<Hashing<W>>,
    paths: &'a Paths,
}

impl<'a, W: Write> Writer<'a, W> {
    /// Writes all of the party's [files](Party::files) that are in the folder.
    /// Clients get the keys of these `spaces` too.
    pub fn start(
        to: W,
        paths: &'a Paths,
        party: &Party,
        spaces: &SpaceKeys,
    ) -> Result<Writer<'a, W>> {
        let keys = spaces.files();
        let program = match party {
            Party::Server(_) => Program::of_cluster(paths, &Cluster::load(paths)?)?,
            _ => None,
        };
        let format = if program.is_some() {
            PROGRAM_FORMAT
        } else if keys.is_empty() {
            FORMAT
        } else if spaces.has_next() {
            NEXT_KEY_FORMAT
        } else {
            SPACES_FORMAT
        };
        let label = Label { format, party: party.clone() };
        let mut writer = Writer::labelled(to, paths, label)?;
        writer.add_bytes("cluster.toml", ClusterText::load(paths)?.as_bytes(), 0o644)?;
        for path in party.files(paths) {
            let cannot = || format!("cannot read {}", path.display());
            let name = kinds::name_in(paths, &path);
            let mode = Kind::of(&name).mode();
            if path == paths.server_toml()
                && let Some(text) = server_settings::completed(paths)?
            {
                writer.add_bytes(&name, &migration::for_archive(&name, text.as_bytes()), mode)?;
            } else if !path.try_exists().with_context(cannot)? {
                continue;
            } else if name.ends_with(".toml") {
                writer.add_bytes(
                    &name,
                    &migration::for_archive(&name, &read_whole(&path)?),
                    mode,
                )?;
            } else {
                // Settings and keys may be links, as in a container's volume.
                let is_stored = Kind::at(paths, &path).is(Rule::State);
                let file =
                    if is_stored { open_unlinked(paths, &path) } else { open_regular(&path) };
                writer.add(&path, file.with_context(cannot)?)?;
            }
        }
        keys.iter().try_for_each(|(name, text)| writer.add_bytes(name, text.as_bytes(), 0o600))?;
        if let Some(program) = program {
            let name = kinds::name_in(paths, &paths.program(program.digest));
            writer.add_bytes(&name, &program.bytes, 0o755)?;
        }
        Ok(writer)
    }

    /// Begins the saved keys. `cluster.toml` must come next.
    pub(crate) fn for_operator(to: W, paths: &'a Paths) -> Result<Writer<'a, W>> {
        let label = Label { format: OPERATORS_FORMAT, party: Party::Operator };
        Writer::labelled(to, paths, label)
    }

    fn labelled(to: W, paths: &'a Paths, label: Label) -> Result<Writer<'a, W>> {
        let archive = tar::Builder::new(Hashing { to, hasher: blake3::Hasher::new() });
        let label = serde_json::to_vec(&label)?;
        let mut writer = Writer { archive, paths };
        writer.add_bytes(LABEL, &label, 0o644).map(|()| writer)
    }

    pub(crate) fn add_bytes(&mut self, name: &str, bytes: &[u8], mode: u32) -> Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(mode);
        header.set_uid(0);
        header.set_gid(0);
        self.archive.append_data(&mut header, name, bytes).map_err(cannot_send)
    }

    /// Adds a file of the folder. Its holes take no space.
    pub fn add(&mut self, path: &Path, mut file: File) -> Result<()> {
        let name = path.strip_prefix(self.paths.dir()).expect("the file is in the folder");
        self.archive.append_file(name, &mut file).map_err(cannot_send)
    }

    /// Sends the archive, calls `commit`, and then sends the digest.
    pub fn finish(self, commit: impl FnOnce() -> Result<()>) -> Result<()> {
        let Hashing { mut to, hasher } = self.archive.into_inner().map_err(cannot_send)?;
        to.flush().map_err(cannot_send)?;
        commit()?;
        to.write_all(&last_block(&hasher)).and_then(|()| to.flush()).map_err(cannot_send)
    }
}

/// Opens a file that a guest without a wall could have replaced by a link to another party's keys.
pub(crate) fn open_unlinked(paths: &Paths, path: &Path) -> io::Result<File> {
    let file = open_regular(path)?;
    let folder = path.parent().unwrap_or(path);
    // `registers` and `snapshots` themselves may lead to another disk.
    let is_checked = |at: &&Path| *at == path || at.parent() != Some(paths.dir());
    for at in [path, folder].into_iter().filter(is_checked) {
        if at.symlink_metadata()?.is_symlink() {
            return Err(io::Error::other(format!("{} is a link", at.display())));
        }
    }
    Ok(file)
}

fn cannot_send(error: io::Error) -> anyhow::Error {
    let why = match error.kind() {
        io::ErrorKind::BrokenPipe => "the command that reads it has ended".to_owned(),
        _ => error.to_string(),
    };
    anyhow::anyhow!("cannot write the bundle: {why}; correct that, and export it again")
}

/// Whether a bundle has the right digest. `tar` has `read` it up to the second empty block.
pub(crate) fn has_digest(bytes: &[u8], read: usize) -> bool {
    bytes.split_at_checked(read + BLOCK).is_some_and(|(archive, rest)| {
        rest.starts_with(&last_block(blake3::Hasher::new().update(archive)))
    })
}

fn last_block(hasher: &blake3::Hasher) -> [u8; BLOCK] {
    let mut block = [0; BLOCK];
    block[..blake3::OUT_LEN].copy_from_slice(hasher.finalize().as_bytes());
    block
}

struct Hashing<W> {
    to: W,
    hasher: blake3::Hasher,
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes)?;
        self.hasher.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}
