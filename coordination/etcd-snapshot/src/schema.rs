//! etcd's buckets. Changes and leases become their keys and values, and the other way round.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;

use crate::error::{Error, Result, intact};
use crate::{Change, Lease, Version};

/// Every change that etcd still has, by its [`Position`].
pub(crate) const CHANGES: &str = "key";
pub(crate) const LEASES: &str = "lease";
pub(crate) const META: &str = "meta";
pub(crate) const AUTH: &str = "auth";
pub(crate) const USERS: &str = "authUsers";
pub(crate) const ROLES: &str = "authRoles";
pub(crate) const CLUSTER: &str = "cluster";
/// The buckets that a written snapshot has without contents.
pub(crate) const EMPTY: [&str; 4] = ["alarm", CLUSTER, "members", "members_removed"];

/// In [`META`], sorted. Each has a [`Position`].
pub(crate) const COMPACTIONS: [&str; 2] = ["finishedCompactRev", "scheduledCompactRev"];
/// In [`META`], since etcd 3.6.
pub(crate) const STORAGE_VERSION: &str = "storageVersion";
/// How the storage versions begin whose keys, leases and users are stored alike.
pub(crate) const KNOWN_VERSIONS: [&str; 4] = ["3.4.", "3.5.", "3.6.", "3.7."];
/// In [`AUTH`]: one byte, which is 1 if authentication is on.
pub(crate) const AUTH_ENABLED: &str = "authEnabled";
/// In [`AUTH`]: eight bytes, the highest first.
pub(crate) const AUTH_REVISION: &str = "authRevision";
/// In [`CLUSTER`].
pub(crate) const CLUSTER_VERSION: &str = "clusterVersion";

pub(crate) const HASH_BYTES: u64 = 32;
/// The size of a database is a multiple of this. So the size of a file shows whether it has a hash.
pub(crate) const SECTOR_BYTES: u64 = 512;

const BAD_CHANGE: &str = "a change of a key is invalid";

/// Where a change is in the history.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) revision: u64,
    /// Counts the changes of the revision.
    pub(crate) index: u64,
    pub(crate) deletes: bool,
}

impl Position {
    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Position> {
        let deletes = bytes.get(17..) == Some(b"t");
        intact((bytes.len() == 17 || deletes) && bytes[8] == b'_', "a revision is invalid")?;
        let (revision, _, index) = (bytes.get_u64(), bytes.get_u8(), bytes.get_u64());
        Ok(Position { revision, index, deletes })
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(18);
        out.put_u64(self.revision);
        out.put_u8(b'_');
        out.put_u64(self.index);
        out.extend(self.deletes.then_some(b't'));
        out
    }
}

/// A deletion has only the key.
#[derive(Message)]
struct StoredChange {
    #[prost(bytes = "bytes", tag = 1)]
    key: Bytes,
    #[prost(uint64, tag = 2)]
    created: u64,
    #[prost(uint64, tag = 3)]
    revision: u64,
    #[prost(uint64, tag = 4)]
    version: u64,
    #[prost(bytes = "bytes", tag = 5)]
    value: Bytes,
    #[prost(int64, tag = 6)]
    lease: i64,
}

impl Change {
    /// `None` for a record without a key, which only raises the revision.
    pub(crate) fn decode(at: Position, bytes: Bytes) -> Result<Option<Change>> {
        let stored = StoredChange::decode(bytes).map_err(|_| Error::Damaged(BAD_CHANGE))?;
        let StoredChange { key, created, revision, version, value, lease } = stored;
        if key.is_empty() {
            return Ok(None);
        }
        let is_write = revision == at.revision && (1..=revision).contains(&created) && version > 0;
        intact(at.revision > 0 && (at.deletes || is_write), BAD_CHANGE)?;
        let new = Version { value, created, version, lease: (lease != 0).then_some(lease) };
        Ok(Some(Change { key, revision: at.revision, new: (!at.deletes).then_some(new) }))
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let Change { key, revision, new } = self;
        let stored = match new {
            None => StoredChange { key, ..StoredChange::default() },
            Some(Version { value, created, version, lease }) => {
                StoredChange { key, created, revision, version, value, lease: lease.unwrap_or(0) }
            }
        };
        stored.encode_to_vec()
    }
}

/// Field 3 has the time that was left at etcd's last checkpoint. Leases start anew without it.
#[derive(Message)]
struct StoredLease {
    #[prost(int64, tag = 1)]
    id: i64,
    #[prost(int64, tag = 2)]
    ttl_s: i64,
}

impl Lease {
    pub(crate) fn decode(key: &[u8], value: Bytes) -> Result<Lease> {
        let stored = StoredLease::decode(value).ok();
        let stored = stored.filter(|it| it.id != 0 && key == it.id.to_be_bytes());
        let StoredLease { id, ttl_s } = stored.ok_or(Error::Damaged("a lease is invalid"))?;
        Ok(Lease { id, ttl_s: ttl_s.max(0) as u64 })
    }

    /// Its key and its value.
    pub(crate) fn encode(self) -> (Vec<u8>, Vec<u8>) {
        let stored = StoredLease { id: self.id, ttl_s: self.ttl_s.try_into().unwrap_or(i64::MAX) };
        (self.id.to_be_bytes().into(), stored.encode_to_vec())
    }
}
