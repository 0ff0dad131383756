//! A file goes in. Its summary, its leases and its changes come out, or the reason to refuse it.

use bytes::Bytes;
use ring::digest::{Context, SHA256};

use crate::bolt::read::{Database, Item, Walk};
use crate::error::{Error, Result, intact};
use crate::limits::{HASHED_BYTES, MAX_VERSION_CHARS};
use crate::schema::{self, HASH_BYTES, Position, SECTOR_BYTES};
use crate::{Auth, Change, Lease, Role, Source, User};

/// What a snapshot says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The bytes of the file.
    pub bytes: u64,
    /// The version of the cluster that saved it, such as `3.4.0`.
    pub etcd_version: Option<String>,
    /// The history before this revision is incomplete. It is 0 without a compaction.
    pub compacted: u64,
    /// The number of leases.
    pub leases: u64,
    /// The number of users.
    pub users: u64,
    /// The number of roles.
    pub roles: u64,
}

/// An open snapshot.
pub struct Snapshot<S> {
    database: Database<S>,
    summary: Summary,
}

impl<S: Source> Snapshot<S> {
    /// Checks what is quick to check: the kind of the file, its length and its version.
    pub fn open(source: S) -> Result<Snapshot<S>> {
        let snapshot = Snapshot::open_database(source)?;
        snapshot.check_length()?;
        Ok(snapshot)
    }

    /// Opens the file `member/snap/db` of a stopped member, which has no hash.
    pub fn open_database(source: S) -> Result<Snapshot<S>> {
        let summary = Summary { bytes: source.size()?, ..Summary::default() };
        let mut snapshot = Snapshot { database: Database::open(source)?, summary };
        snapshot.summary = snapshot.summarize()?;
        Ok(snapshot)
    }

    /// What it says of itself.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Reads the whole file. `progress` is told how many bytes are done.
    pub fn check_hash(&self, mut progress: impl FnMut(u64)) -> Result<()> {
        let (source, end) = (&self.database.source, self.summary.bytes - HASH_BYTES);
        let (mut hash, mut buffer) =
            (Context::new(&SHA256), vec![0; end.min(HASHED_BYTES as u64) as usize]);
        for offset in (0..end).step_by(HASHED_BYTES) {
            let piece = &mut buffer[..(end - offset).min(HASHED_BYTES as u64) as usize];
            source.fill(offset, piece)?;
            hash.update(piece);
            progress(offset);
        }
        let mut stored = [0; HASH_BYTES as usize];
        source.fill(end, &mut stored)?;
        intact(hash.finish().as_ref() == stored, "its hash does not match its contents")
    }

    /// The first `most` leases. No two have the same id.
    pub fn leases(&self, most: usize) -> Result<Vec<Lease>> {
        let mut all: Vec<Lease> = Vec::new();
        self.visit(schema::LEASES, |Item { key, value, .. }| {
            let lease = Lease::decode(&key, value)?;
            let follows = all.last().is_none_or(|last| (last.id as u64) < lease.id as u64);
            all.extend((all.len() < most).then_some(lease));
            intact(follows, "its leases are out of order")
        })?;
        Ok(all)
    }

    /// Its users and roles, unless they take more than `most_bytes`.
    pub fn auth(&self, most_bytes: usize) -> Result<Auth> {
        let (mut users, mut roles, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut count = |value: &Bytes| {
            bytes += value.len().max(1);
            if bytes > most_bytes {
                return Err(Error::TooManyUsers(most_bytes));
            }
            // A copy, so that it does not keep its whole page.
            Ok(Bytes::copy_from_slice(value))
        };
        self.visit(schema::USERS, |Item { key, value, .. }| {
            User::from_item(&key, count(&value)?).map(|user| users.push(user))
        })?;
        self.visit(schema::ROLES, |Item { key, value, .. }| {
            Role::from_item(&key, count(&value)?).map(|role| roles.push(role))
        })?;
        let is_sorted = users.is_sorted_by(|a, b| a.name < b.name)
            && roles.is_sorted_by(|a, b| a.name < b.name);
        intact(is_sorted, "its users or roles are out of order")?;
        let is_enabled = self.get(schema::AUTH, schema::AUTH_ENABLED)?.as_deref() == Some(&[1]);
        let revision = self.get(schema::AUTH, schema::AUTH_REVISION)?;
        let revision = revision.and_then(|it| it.first_chunk().copied().map(u64::from_be_bytes));
        Ok(Auth { is_enabled, revision: revision.unwrap_or(0), users, roles })
    }

    /// Its changes, from the oldest to the latest. The last one of a key gives its state.
    pub fn changes(&self) -> Result<Changes<'_, S>> {
        let walk = self.database.bucket(schema::CHANGES)?.ok_or(Error::Foreign)?;
        Ok(Changes { walk, last: Position::default(), compacted: self.summary.compacted })
    }

    fn summarize(&self) -> Result<Summary> {
        let storage = self.text(schema::META, schema::STORAGE_VERSION)?;
        let is_known = |it: &String| schema::KNOWN_VERSIONS.iter().any(|of| it.starts_with(of));
        if let Some(unknown) = storage.filter(|version| !is_known(version)) {
            return Err(Error::UnknownVersion(unknown));
        }
        for name in [schema::CHANGES, schema::META] {
            self.database.bucket(name)?.ok_or(Error::Foreign)?;
        }
        let mut compacted = 0;
        for name in schema::COMPACTIONS {
            if let Some(value) = self.get(schema::META, name)? {
                compacted = compacted.max(Position::decode(&value)?.revision);
            }
        }
        let count = |bucket| self.visit(bucket, |_| Ok(()));
        Ok(Summary {
            bytes: self.summary.bytes,
            etcd_version: self.text(schema::CLUSTER, schema::CLUSTER_VERSION)?,
            compacted,
            leases: count(schema::LEASES)?,
            users: count(schema::USERS)?,
            roles: count(schema::ROLES)?,
        })
    }

    fn check_length(&self) -> Result<()> {
        let (bytes, least) = (self.summary.bytes, self.database.size() + HASH_BYTES);
        match bytes % SECTOR_BYTES {
            0 => Err(Error::NoHash),
            _ if bytes < least => Err(Error::Truncated(bytes, least)),
            rest => intact(rest == HASH_BYTES, "bytes were added to it"),
        }
    }

    /// Returns the number of items. A missing bucket has none.
    fn visit(&self, bucket: &str, mut each: impl FnMut(Item) -> Result<()>) -> Result<u64> {
        let Some(mut walk) = self.database.bucket(bucket)? else { return Ok(0) };
        let mut count = 0;
        while let Some(item) = walk.next()? {
            each(item)?;
            count += 1;
        }
        Ok(count)
    }

    fn get(&self, bucket: &str, key: &str) -> Result<Option<Bytes>> {
        let mut found = None;
        self.visit(bucket, |item| {
            if item.key == key && !item.value.is_empty() {
                found = Some(item.value);
            }
            Ok(())
        })?;
        Ok(found)
    }

    fn text(&self, bucket: &str, key: &str) -> Result<Option<String>> {
        let printable =
            |value: Bytes| value.escape_ascii().take(MAX_VERSION_CHARS).map(char::from).collect();
        Ok(self.get(bucket, key)?.map(printable))
    }
}

/// Reads the changes of a snapshot one by one.
pub struct Changes<'a, S> {
    walk: Walk<'a, S>,
    last: Position,
    compacted: u64,
}

impl<S: Source> Changes<'_, S> {
    /// `None` after the last one.
    pub fn next_change(&mut self) -> Result<Option<Change>> {
        while let Some(Item { key, value, .. }) = self.walk.next()? {
            let at = Position::decode(&key)?;
            intact(self.last < at, "its revisions are out of order")?;
            self.last = at;
            if let Some(change) = Change::decode(at, value)? {
                return Ok(Some(change));
            }
        }
        Ok(None)
    }

    /// After the last change, the revision that etcd had. A compaction can have dropped its change.
    pub fn revision(&self) -> u64 {
        self.last.revision.max(self.compacted).max(1)
    }
}
