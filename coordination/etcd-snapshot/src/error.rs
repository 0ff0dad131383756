//! Why a file is refused. Each text follows the file's name, and says what to do.

use std::io;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a file cannot be read as a snapshot.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// It has no bytes.
    #[error("is empty; save it again with `etcdctl snapshot save`")]
    Empty,
    /// It is something else.
    #[error(
        "is not a snapshot of etcd; unpack it if it is packed, or make one with `etcdctl snapshot \
         save`"
    )]
    Foreign,
    /// It is what `difato backup` writes.
    #[error("is a backup of DifATo, not a snapshot of etcd; use `difato restore` for it")]
    Backup,
    /// Its numbers have the other byte order.
    #[error("is from a big-endian machine; copy the keys with `etcdctl make-mirror` instead")]
    BigEndian,
    /// Its end is missing.
    #[error("is truncated: it has {0} of at least {1} bytes; copy or save it again")]
    Truncated(u64, u64),
    /// It is a database without the hash.
    #[error(
        "has no hash at its end, like a copy of etcd's member/snap/db; make a snapshot with \
         `etcdctl snapshot save`"
    )]
    NoHash,
    /// This is wrong with it.
    #[error("is damaged: {0}; copy or save it again")]
    Damaged(&'static str),
    /// A later etcd has written it.
    #[error(
        "has the storage version {0:?}, and only those of etcd up to 3.7 are known; downgrade \
         etcd to 3.7, and save it again"
    )]
    UnknownVersion(String),
    /// A leaf exceeds the reader's bound.
    #[error(
        "has a page of {0} bytes, so a value is far too large or the file is damaged; delete such \
         values, compact etcd, and save it again"
    )]
    HugePage(u64),
    /// It has more keys or leases than a fingerprint takes.
    #[error("has more than {0} {1}, which are too many to compare; use `difato etcd import`")]
    TooManyToCompare(usize, &'static str),
    /// Its users and roles exceed this many bytes.
    #[error("has more than {0} bytes of users and roles; delete some, and save it again")]
    TooManyUsers(usize),
    /// The system has refused a read.
    #[error("cannot be read: {0}")]
    Unreadable(#[from] io::Error),
}

pub(crate) fn intact(holds: bool, otherwise: &'static str) -> Result<()> {
    if holds { Ok(()) } else { Err(Error::Damaged(otherwise)) }
}

/// The error for a file that begins with these bytes instead of a database.
pub(crate) fn foreign(start: &[u8]) -> Error {
    let has = |offset, mark: &[u8]| start.get(offset..).is_some_and(|it| it.starts_with(mark));
    if start.is_empty() {
        Error::Empty
    } else if has(0, b"difato backup ") {
        Error::Backup
    } else if has(16, &crate::bolt::MAGIC.to_be_bytes()) {
        Error::BigEndian
    } else {
        Error::Foreign
    }
}
