//! The files of `etcdctl snapshot save`: a bbolt database, followed by its SHA-256.
//!
//! [`Snapshot`] reads one of any size in bounded memory, and trusts none of its bytes. [`Writer`]
//! makes one that etcd restores.
//!
//! | module | purpose |
//! |---|---|
//! | `bolt` | bbolt's pages and trees |
//! | `schema` | etcd's buckets and what is in them |
//! | `users` | those with users and roles |
//! | `reader`, `writer` | whole files |
//! | `sizes` | how much room the keys need |
//! | `fingerprint` | whether two stores have the same contents |
//! | `wal` | the log beside a member's database |
//! | `error` | why a file is refused |
//!
//! The crates for bbolt map the file with `unsafe` code and panic on damaged pages, and none of
//! them writes a database as a stream. So `bolt` is our own.

#![forbid(unsafe_code)]

mod bolt;
mod error;
mod fingerprint;
mod limits;
mod reader;
mod schema;
mod sizes;
#[cfg(test)]
mod tests;
mod users;
mod wal;
mod writer;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use bytes::Bytes;

pub use error::Error;
pub use fingerprint::{Digest, Fingerprint, KeyHashes};
pub use reader::{Changes, Snapshot, Summary};
pub use sizes::Sizes;
pub use users::{Auth, Permission, Role, User};
pub use wal::{Log, Logged, next_logged};
pub use writer::{Output, Writer, write_with_hash};

/// A write or a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key. It is not empty.
    pub key: Bytes,
    /// The revision of the change.
    pub revision: u64,
    /// `None` deletes the key.
    pub new: Option<Version>,
}

/// What a write has made of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The value.
    pub value: Bytes,
    /// The revision that created the key.
    pub created: u64,
    /// How often it has been written.
    pub version: u64,
    /// Its lease.
    pub lease: Option<i64>,
}

/// A lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Its id. It is not 0.
    pub id: i64,
    /// The seconds that it was granted for.
    pub ttl_s: u64,
}

/// Bytes that are read in any order.
pub trait Source {
    /// How many there are.
    fn size(&self) -> io::Result<u64>;
    /// Fills `into` with those from `offset` on.
    fn fill(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;
}

impl Source for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn fill(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(into, offset)
    }
}

impl Source for Vec<u8> {
    fn size(&self) -> io::Result<u64> {
        Ok(self.len() as u64)
    }

    fn fill(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let rest = usize::try_from(offset).ok().and_then(|offset| self.get(offset..));
        let bytes = rest.and_then(|rest| rest.get(..into.len())).ok_or(ErrorKind::UnexpectedEof)?;
        into.copy_from_slice(bytes);
        Ok(())
    }
}
