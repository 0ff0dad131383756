//! The file of a backup. An [`Archive`] becomes bytes, and checked bytes become an [`Archive`].
//!
//! ```text
//! file:    "difato backup 2\n" | header (JSON) | cluster.toml | key files | manifest | parts
//! section: length u64 | bytes | digest of the previous digest and these bytes
//! ```
//!
//! The digests detect damage. They do not show who wrote the file.

use std::io;
use std::io::{BufReader, BufWriter, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use client::directory::Directory;
use protocol::limits::MAX_MANIFEST_BYTES;
use protocol::snapshot::{Part, Snapshot};
use serde::{Deserialize, Serialize};
use shared_registers::crypto::{Digest, PublicKey};
use zeroize::Zeroizing;

use super::decoding::Verifier;
use super::keeper::Keeper;
use super::limits::{MAX_FILE_BYTES, SPOOL_ROOM};
use crate::cluster_text::ClusterText;
use crate::files::is_plain_name;

const NAME: &[u8; 14] = b"difato backup ";
pub const DAMAGED: &str = "it is damaged; use another copy";

/// A new layout or meaning gets a new number.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Its revisions continue at the microseconds since 1970.
    One,
    /// It has the same sections. No release that knows only that rule can have restored it.
    Two,
}

impl Format {
    pub fn line(self) -> [u8; 2] {
        match self {
            Format::One => *b"1\n",
            Format::Two => *b"2\n",
        }
    }

    /// The digest before the first section. It keeps damage from changing the format.
    fn first_digest(self) -> Digest {
        match self {
            Format::One => Digest::default(),
            Format::Two => Digest::of(&[&self.line()]),
        }
    }
}

/// What a backup says about itself.
#[derive(Clone, Serialize, Deserialize)]
pub struct Header {
    /// When the backup began, in microseconds since 1970.
    pub taken_us: u64,
    pub may_be_stale: bool,
    pub guests: GuestKind,
    /// The name of the application, if the guests have recorded one.
    pub owner: Option<String>,
    /// The text of `clients.toml`, if clients were added, revoked or rotated.
    pub clients: Option<String>,
    /// The names of the key files. Only backups of releases up to 0.7.0 have any.
    pub keys: Vec<String>,
    /// The public keys of the first clients, for a restore with new keys.
    pub publics: Option<Vec<PublicKey>>,
    /// That setting of `server.toml`. Earlier releases leave it out.
    #[serde(default)]
    pub always_sync_first: bool,
    /// The whole `server.toml`, if its wall is `vm`.
    #[serde(default)]
    pub server_settings: Option<String>,
    /// Release 0.4 leaves it out. Its `always_sync_first` is false even if that line was only lost.
    #[serde(default)]
    pub knows_lost_lines: bool,
    /// The servers' note of a user's program that the cluster does not name (J11).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub noted_programs: Vec<String>,
}

/// The contents of a backup. Its settings and keys are in the present form, whichever release has
/// written the file.
pub struct Archive {
    pub format: Format,
    pub header: Header,
    pub config: ClusterText,
    /// One for each of [`Header::keys`].
    pub key_contents: Vec<Zeroizing<Vec<u8>>>,
    pub snapshot: Snapshot,
}

impl Archive {
    /// The version of the client list when it was taken.
    pub fn client_list(&self) -> u32 {
        let directory = self.header.clients.as_deref().map(toml::from_str::<Directory>);
        directory.and_then(Result::ok).map_or(0, |it| it.version)
    }

    pub fn remove_keys(&mut self) {
        (self.header.keys, self.key_contents) = Default::default();
    }

    /// A copy without key files. It shares the state's memory.
    pub(crate) fn without_keys(&self) -> Archive {
        let Archive { format, header, config, snapshot, .. } = self;
        Archive {
            format: *format,
            header: Header { keys: Vec::new(), ..header.clone() },
            config: config.clone(),
            key_contents: Vec::new(),
            snapshot: snapshot.clone(),
        }
    }

    pub fn write(&self, to: impl Write) -> io::Result<()> {
        self.write_with(to, self.snapshot.parts().iter().map(|it| Ok(it.read_at(0, usize::MAX))))
    }

    /// As [`Self::write`], with the bytes of the snapshot's parts from elsewhere.
    pub(super) fn write_with(
        &self,
        to: impl Write,
        mut parts: impl Iterator<Item = io::Result<Vec<u8>>>,
    ) -> io::Result<()> {
        let mut to = Sections { stream: BufWriter::new(to), digest: self.format.first_digest() };
        to.stream.write_all(NAME)?;
        to.stream.write_all(&self.format.line())?;
        to.write(&serde_json::to_vec(&self.header)?)?;
        to.write(self.config.as_bytes())?;
        self.key_contents.iter().try_for_each(|file| to.write(file))?;
        to.write(self.snapshot.manifest())?;
        parts.try_for_each(|part| to.write(&part?))?;
        to.stream.flush()
    }

    /// Reads and verifies a whole backup. An error completes "cannot use FILE: ".
    pub fn read(from: impl Read) -> Result<Archive> {
        Archive::read_for(from, None)
    }

    /// As [`Self::read`]. A large state is kept on the disk of `dir`, where it is to be stored.
    pub(super) fn read_for(from: impl Read, dir: Option<&Path>) -> Result<Archive> {
        Archive::read_with(from, dir, |part| part)
    }

    /// Verifies a whole backup, with one part in memory at a time.
    pub(crate) fn check_stream(from: impl Read) -> Result<()> {
        Archive::read_with(from, None, |part| Part::placeholder(part.entry()).into()).map(drop)
    }

    /// `kept` says what remains of each verified part.
    fn read_with(
        from: impl Read,
        dir: Option<&Path>,
        kept: fn(Arc<Part>) -> Arc<Part>,
    ) -> Result<Archive> {
        let mut from = Sections { stream: BufReader::new(from), digest: Digest::default() };
        let mut name = Vec::new();
        from.stream.by_ref().take(NAME.len() as u64).read_to_end(&mut name)?;
        if !NAME.starts_with(&name) {
            bail!("it is not a file of `difato backup`; decompress or decrypt it if necessary");
        }
        let line = from.array()?;
        let Some(format) = [Format::One, Format::Two].into_iter().find(|it| it.line() == line)
        else {
            bail!("its format is unknown to this release; use the release that wrote it");
        };
        from.digest = format.first_digest();
        let mut header: Header =
            serde_json::from_slice(&from.read(MAX_FILE_BYTES)?).map_err(damaged)?;
        let config = ClusterText::for_new_servers(&from.read(MAX_FILE_BYTES)?)?;
        let cluster = config.cluster()?;
        header.always_sync_first |= !header.knows_lost_lines && config.began_syncing_first();
        header.knows_lost_lines = true;
        let mut key_contents = Vec::new();
        for name in &header.keys {
            let stored = Zeroizing::new(from.read(MAX_FILE_BYTES)?);
            key_contents.push(migration::converted(&format!("keys/{name}"), &stored));
        }
        let mut verifier = Verifier::new(&cluster);
        let outline = verifier.outline(from.read(MAX_MANIFEST_BYTES)?.into())?.context(DAMAGED)?;
        // A restore may write a copy for each server.
        let copies = SPOOL_ROOM.max(cluster.n() as u64 + 1);
        let mut keeper = dir.map(|it| Keeper::new(it, outline.bytes(), copies)).unwrap_or_default();
        let mut parts = Vec::new();
        for entry in &outline.entries {
            keeper.count(entry.size);
            let bytes = keeper.keep(from.read(entry.size)?);
            parts.push(kept(verifier.part(entry, bytes)?.context(DAMAGED)?));
        }
        let snapshot = outline.with(parts).map_err(damaged)?;
        if from.stream.read(&mut [0])? != 0 || !header.keys.iter().all(|name| is_plain_name(name)) {
            bail!(DAMAGED);
        }
        Ok(Archive { format, header, config, key_contents, snapshot })
    }
}

fn damaged<E>(_: E) -> anyhow::Error {
    anyhow!(DAMAGED)
}

struct Sections<S> {
    stream: S,
    /// The digest after the previous section.
    digest: Digest,
}

impl<S: Write> Sections<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.digest = Digest::of(&[&self.digest.0, bytes]);
        self.stream.write_all(&(bytes.len() as u64).to_le_bytes())?;
        self.stream.write_all(bytes)?;
        self.stream.write_all(&self.digest.0)
    }
}

impl<S: Read> Sections<S> {
    fn read(&mut self, max: u64) -> Result<Vec<u8>> {
        let length = u64::from_le_bytes(self.array()?);
        if length > max {
            bail!(DAMAGED);
        }
        let mut bytes = vec![0; length as usize];
        self.fill(&mut bytes)?;
        self.digest = Digest::of(&[&self.digest.0, &bytes]);
        if Digest(self.array()?) != self.digest {
            bail!(DAMAGED);
        }
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        self.fill(&mut bytes).map(|()| bytes)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<()> {
        self.stream.read_exact(bytes).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => anyhow!("it is incomplete; use another copy"),
            _ => error.into(),
        })
    }
}

/// How a cluster's guests run, which decides where their snapshots are.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GuestKind {
    Process,
    Vm,
}

#[cfg(test)]
mod tests {
    use testing::processes::Folder;

    use super::*;

    fn sample(key_file: &str) -> Vec<u8> {
        let config = std::fs::read(Folder::made(1, 1, |_| {}).paths().cluster_toml()).unwrap();
        let (guests, keys) = (GuestKind::Vm, vec![key_file.to_owned()]);
        let archive = Archive {
            format: Format::Two,
            header: Header {
                taken_us: 1,
                may_be_stale: false,
                guests,
                owner: None,
                clients: None,
                keys,
                publics: None,
                always_sync_first: true,
                server_settings: None,
                knows_lost_lines: true,
                noted_programs: Vec::new(),
            },
            config: ClusterText::new(&config).unwrap(),
            key_contents: vec![b"key".to_vec().into()],
            snapshot: Snapshot::of_chunks(3, 1, [b"state".to_vec()]),
        };
        let mut bytes = Vec::new();
        archive.write(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn every_cut_and_every_changed_byte_is_noticed() {
        let mut bytes = sample("host-0.key");
        assert_eq!(*Archive::read(&bytes[..]).unwrap().key_contents[0], b"key");
        for at in 0..bytes.len() {
            let error = Archive::read(&bytes[..at]).err().unwrap();
            assert!(error.to_string().contains("incomplete"), "{at}: {error}");
            bytes[at] ^= 1;
            assert!(Archive::read(&bytes[..]).is_err(), "{at}");
            bytes[at] ^= 1;
        }
        let mut relabelled = bytes.clone();
        relabelled[NAME.len()] = b'1';
        assert!(Archive::read(&relabelled[..]).is_err());
        bytes.push(0);
        assert!(Archive::read(&bytes[..]).is_err());
    }

    #[test]
    fn a_part_that_was_changed_before_it_was_written_is_noticed() {
        let whole = sample("host-0.key");
        let start = &whole[..whole.len() - (8 + b"state".len() + 32)];
        for (part, is_right) in [(b"state", true), (b"stale", false)] {
            let digest = Digest(*start.last_chunk().unwrap());
            let mut file = Sections { stream: start.to_vec(), digest };
            file.write(part).unwrap();
            assert_eq!(Archive::read(&file.stream[..]).is_ok(), is_right);
        }
    }

    #[test]
    fn no_file_name_leads_out_of_the_folder() {
        for name in ["../host-0.key", "/host-0.key", ""] {
            assert!(Archive::read(&sample(name)[..]).is_err(), "{name}");
        }
    }
}
