//! Reads a bundle, and trusts none of its bytes. A stream goes in, and a party's files come out.
//!
//! Only regular files with the party's own names are created. The caller unpacks into a hidden
//! folder, because the digest comes last.

use std::cell::RefCell;
use std::fs::{File, Permissions};
use std::io::{BufReader, ErrorKind, IsTerminal, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::rc::Rc;
use std::{fs, io};

use anyhow::{Result, anyhow};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::limits::MAX_CLIENTS;

use super::{
    BLOCK, FORMAT, LABEL, Label, NEXT_KEY_FORMAT, OPERATORS_FORMAT, PROGRAM_FORMAT, Party,
    SPACES_FORMAT, last_block,
};
use crate::cluster_text::ClusterText;
use crate::error::bad_input;
use crate::kinds::{Kind, Rule};
use crate::new_folder::add_file;
use crate::{migrate, programs, steps};

/// The most that is read into memory at once: an entry's headers, the label or `cluster.toml`.
const MAX_HELD_BYTES: u64 = 16 << 20;
/// The largest key file or list.
const MAX_TEXT_BYTES: u64 = 64 << 20;
/// The most bytes of all files, with their holes.
const MAX_BYTES: u64 = 16 << 40;
const MAX_FILES: usize = 1 << 20;

/// A stream that should be a bundle.
pub struct Input {
    archive: tar::Archive<Stream>,
    stream: Stream,
}

/// A bundle whose beginning was read. That may still prove damaged.
pub struct Bundle<'a> {
    pub party: Party,
    pub cluster: Cluster,
    pub(crate) config: Vec<u8>,
    entries: tar::Entries<'a, Stream>,
    stream: Stream,
}

impl Input {
    /// Opens a file, or stdin for `-`.
    pub fn open(file: &Path) -> Result<Input> {
        if file != Path::new("-") {
            let cannot = |error| bad_input(format!("cannot read {}: {error}", file.display()));
            return Ok(Input::new(File::open(file).map_err(cannot)?));
        }
        if io::stdin().is_terminal() {
            return Err(bad_input("stdin is a terminal; pipe the export into this command"));
        }
        Ok(Input::new(io::stdin()))
    }

    pub fn new(from: impl Read + 'static) -> Input {
        let (from, hasher) = (BufReader::new(Box::new(from) as _), blake3::Hasher::new());
        let source = Source { from, hasher, allowed: 0, ended: false, failure: None };
        let stream = Stream(Rc::new(RefCell::new(source)));
        let mut archive = tar::Archive::new(stream.clone());
        archive.set_overwrite(false);
        archive.set_preserve_mtime(false);
        Input { archive, stream }
    }

    /// Reads whose bundle it is.
    pub fn begin(&mut self) -> Result<Bundle<'_>> {
        let (mut entries, stream) = (self.archive.entries()?, self.stream.clone());
        let mut next = |name: &str| {
            stream.allow(MAX_HELD_BYTES);
            let entry = entries.next()?.ok().filter(|it| *it.path_bytes() == *name.as_bytes())?;
            let (size, mut bytes) = (entry.size(), Vec::new());
            let read = entry.take(MAX_HELD_BYTES).read_to_end(&mut bytes).ok()?;
            (read as u64 == size).then_some(bytes)
        };
        let label = next(LABEL).ok_or_else(|| stream.not_a_bundle())?;
        let label: serde_json::Value =
            serde_json::from_slice(&label).map_err(|_| stream.damaged())?;
        if [FORMAT, OPERATORS_FORMAT, SPACES_FORMAT, NEXT_KEY_FORMAT, PROGRAM_FORMAT]
            .iter()
            .all(|known| label["format"] != *known)
        {
            return Err(bad_input(
                "the bundle's format is unknown to this release; install the release that wrote it",
            ));
        }
        let Label { party, .. } = serde_json::from_value(label).map_err(|_| stream.damaged())?;
        let config = next("cluster.toml").ok_or_else(|| stream.damaged())?;
        let cluster = ClusterText::converted(&config).and_then(|text| text.cluster());
        let cluster = cluster.map_err(|error| {
            bad_input(format!("the bundle is damaged, or needs a newer release: {error}"))
        })?;
        let exists = match &party {
            Party::Server(id) => cluster.server(*id).is_ok(),
            Party::Clients(ids) => ids.last().is_some_and(|id| (*id as usize) < MAX_CLIENTS),
            Party::Operator => true,
        };
        if !exists {
            return Err(stream.damaged());
        }
        Ok(Bundle { party, cluster, config, entries, stream })
    }
}

impl Bundle<'_> {
    /// Writes all files into an empty folder, checks the digest, and migrates them. The caller
    /// syncs the folder.
    pub(crate) fn unpack(self, to: &Paths) -> Result<()> {
        add_file(to, &to.cluster_toml(), &self.config)
            .map_err(|error| self.stream.cannot_unpack(&error))?;
        self.for_each_file(MAX_BYTES, |name, entry| {
            let path = to.dir().join(&name);
            steps::create_folder(path.parent().unwrap_or(to.dir()))?;
            entry.unpack(&path)?;
            fs::set_permissions(&path, Permissions::from_mode(Kind::of(&name).mode()))
        })?;
        migrate::unpacked(to)
    }

    fn for_each_file(
        self,
        mut room: u64,
        mut take: impl FnMut(String, &mut tar::Entry<'_, Stream>) -> io::Result<()>,
    ) -> Result<()> {
        let Bundle { party, mut entries, stream, .. } = self;
        for _ in 0..MAX_FILES {
            stream.allow(MAX_HELD_BYTES);
            let Some(entry) = entries.next() else { return stream.check_end() };
            let mut entry = entry.map_err(|_| stream.damaged())?;
            let (name, kind) = (entry.path_bytes().into_owned(), entry.header().entry_type());
            let name = String::from_utf8(name).map_err(|_| stream.damaged())?;
            let rules = Kind::of(&name);
            let most = if rules.is(Rule::State) {
                room
            } else if rules.is(Rule::Executable) {
                room.min(programs::MAX_BYTES)
            } else {
                room.min(MAX_TEXT_BYTES)
            };
            let is_file = kind.is_file() || kind.is_gnu_sparse();
            if !(party.owns(&name) && entry.size() <= most && is_file) {
                return Err(stream.damaged());
            }
            room -= entry.size();
            stream.allow(entry.size());
            take(name, &mut entry).map_err(|error| stream.cannot_unpack(&error))?;
        }
        Err(stream.damaged())
    }
}

/// The input, shared with `tar`. That would read headers of any length into memory.
#[derive(Clone)]
struct Stream(Rc<RefCell<Source>>);

struct Source {
    from: BufReader<Box<dyn Read>>,
    /// Has all bytes so far.
    hasher: blake3::Hasher,
    /// How many more bytes may be read.
    allowed: u64,
    ended: bool,
    failure: Option<String>,
}

impl Read for Stream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let source = &mut *self.0.borrow_mut();
        let most = bytes.len().min(source.allowed.try_into().unwrap_or(usize::MAX));
        let read = source.from.read(&mut bytes[..most]);
        let read = read.inspect_err(|error| source.failure = Some(error.to_string()))?;
        source.ended |= read == 0 && most > 0;
        source.allowed -= read as u64;
        source.hasher.update(&bytes[..read]);
        Ok(read)
    }
}

impl Stream {
    fn allow(&self, bytes: u64) {
        self.0.borrow_mut().allowed = bytes;
    }

    /// An archive ends with two empty blocks, of which `tar` has read one.
    fn check_end(mut self) -> Result<()> {
        let mut block = [0; BLOCK];
        self.allow(2 * BLOCK as u64);
        self.read_exact(&mut block).map_err(|_| self.damaged())?;
        let expected = last_block(&self.0.borrow().hasher);
        self.read_exact(&mut block).map_err(|_| self.damaged())?;
        if block == expected { Ok(()) } else { Err(self.damaged()) }
    }

    fn not_a_bundle(&self) -> anyhow::Error {
        let source = self.0.borrow();
        match source.hasher.count() {
            _ if source.failure.is_some() => self.damaged(),
            0 => bad_input("the bundle is empty; see whether its export has failed"),
            _ => bad_input(
                "this is not a bundle, or its beginning is damaged or cut off; make one with \
                 `difato server export` or `difato client export`",
            ),
        }
    }

    fn damaged(&self) -> anyhow::Error {
        let source = self.0.borrow();
        let what = if source.ended { "cut off" } else { "damaged" };
        bad_input(match &source.failure {
            Some(error) => format!("cannot read the bundle: {error}"),
            None => format!("the bundle is {what}, and nothing was installed; export it again"),
        })
    }

    /// The fault is the input's or the disk's.
    fn cannot_unpack(&self, error: &io::Error) -> anyhow::Error {
        let (source, kind) = (self.0.borrow(), error.kind());
        if source.ended || source.failure.is_some() || kind == ErrorKind::AlreadyExists {
            return self.damaged();
        }
        anyhow!("cannot store the bundle's files: {kind}; correct that, and export it again")
    }
}
