//! The keys of one revision go in, in any order, and a snapshot comes out as a stream.
//!
//! etcd stores keys by their revisions. So they wait in a spool, and memory has 24 bytes for each.

use std::io::{self, Write};

use ring::digest::{Context, SHA256};

use crate::bolt::write::{Items, Layout, Pairs};
use crate::schema::{self, HASH_BYTES, Position};
use crate::{Auth, Change, Lease, Source};

/// Where a change is in the spool.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Spooled {
    revision: u64,
    offset: u64,
    bytes: u32,
    deletes: bool,
}

/// Collects the contents of a snapshot.
pub struct Writer<S> {
    spool: S,
    spooled_bytes: u64,
    changes: Vec<Spooled>,
    auth: Auth,
}

impl<S: Source + Write + Send + 'static> Writer<S> {
    /// The spool must be empty.
    pub fn new(spool: S) -> Writer<S> {
        Writer { spool, spooled_bytes: 0, changes: Vec::new(), auth: Auth::default() }
    }

    /// Gives the snapshot these users and roles.
    pub fn set_auth(&mut self, auth: Auth) {
        self.auth = auth;
    }

    /// Adds the last writes of some keys, or changes from the compacted revision on.
    pub fn add(&mut self, changes: impl IntoIterator<Item = Change>) -> io::Result<()> {
        let mut all = Vec::new();
        for change in changes {
            let (revision, deletes) = (change.revision, change.new.is_none());
            let (offset, encoded) = (self.spooled_bytes + all.len() as u64, change.encode());
            let bytes = encoded.len().try_into().map_err(io::Error::other)?;
            self.changes.push(Spooled { revision, offset, bytes, deletes });
            all.extend_from_slice(&encoded);
        }
        self.spooled_bytes += all.len() as u64;
        self.spool.write_all(&all)
    }

    /// Makes it a snapshot that was compacted at `revision`. etcd continues from that, or from
    /// the last change if that is later.
    pub fn finish(mut self, revision: u64, leases: &[Lease]) -> io::Result<Output> {
        self.changes.sort_unstable();
        let mut leases: Pairs = leases.iter().map(|lease| lease.encode()).collect();
        leases.sort();
        let compacted = Position { revision, ..Position::default() };
        let meta = schema::COMPACTIONS.map(|name| (name.into(), compacted.encode()));
        let auth = self.auth.buckets();
        let mut buckets: Vec<(&str, Box<dyn Items>)> = vec![
            (schema::CHANGES, Box::new(self)),
            (schema::LEASES, Box::new(leases)),
            (schema::META, Box::new(Pairs::from(meta))),
        ];
        for name in schema::EMPTY {
            buckets.push((name, Box::new(Pairs::new())));
        }
        for (name, items) in auth {
            buckets.push((name, Box::new(items)));
        }
        Layout::new(buckets).map(Output)
    }
}

impl<S: Source + Send> Items for Writer<S> {
    fn count(&self) -> usize {
        self.changes.len()
    }

    fn key(&self, index: usize) -> Vec<u8> {
        let Spooled { revision, deletes, .. } = self.changes[index];
        let first = self.changes[..index].partition_point(|other| other.revision < revision);
        Position { revision, index: (index - first) as u64, deletes }.encode()
    }

    fn value_bytes(&self, index: usize) -> usize {
        self.changes[index].bytes as usize
    }

    fn read_value(&self, index: usize, into: &mut [u8]) -> io::Result<()> {
        self.spool.fill(self.changes[index].offset, into)
    }
}

/// A snapshot that is ready to be written.
pub struct Output(pub(crate) Layout);

impl Output {
    /// The bytes of the file.
    pub fn size(&self) -> u64 {
        self.0.size() + HASH_BYTES
    }

    /// Writes the file. `out` is flushed before the hash, which etcd sends as a message of its own.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let mut hashing = Hashing(Context::new(&SHA256), out);
        self.0.write(&mut hashing)?;
        hashing.finish()
    }
}

/// Makes a snapshot of the file `member/snap/db` of a stopped member.
pub fn write_with_hash(database: &mut dyn io::Read, out: &mut dyn Write) -> io::Result<()> {
    let mut hashing = Hashing(Context::new(&SHA256), out);
    io::copy(database, &mut hashing)?;
    hashing.finish()
}

struct Hashing<W>(Context, W);

impl<W: Write> Hashing<W> {
    fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        let Hashing(hash, mut out) = self;
        out.write_all(hash.finish().as_ref())?;
        out.flush()
    }
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.1.write(bytes)?;
        self.0.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.1.flush()
    }
}
