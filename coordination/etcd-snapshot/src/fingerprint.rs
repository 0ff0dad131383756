//! Keys, leases and users go in, and digests come out by which two stores are compared.
//!
//! The digests do not depend on the history, on the order of the keys, or on the layout of a file.

use std::collections::BTreeMap;

use blake3::{Hash, Hasher};
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::limits::{MAX_COMPARED_KEYS, MAX_COMPARED_LEASES, MAX_COMPARED_USER_BYTES};
use crate::{Auth, Change, Error, Lease, Snapshot, Source, Version};

/// Stands for a set of keys, of leases or of users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// How many there are.
    pub count: u64,
    hash: [u8; 32],
}

/// Stands for the state of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    /// The revision.
    pub revision: u64,
    /// The keys that exist, with their values, revisions, versions and leases.
    pub keys: Digest,
    /// The leases, with the times that they were granted for.
    pub leases: Digest,
    /// The users, their roles, and whether authentication is on.
    pub users: Digest,
    /// The same with the hashes of the passwords. In etcd 3.4, each member has its own of those.
    pub passwords: Digest,
}

impl Fingerprint {
    /// Names the first part that differs, in the plural.
    pub fn difference(&self, other: &Fingerprint) -> Option<&'static str> {
        let parts = [
            ("keys", self.keys != other.keys),
            ("revisions", self.revision != other.revision),
            ("leases", self.leases != other.leases),
            ("users", self.users != other.users),
            ("passwords", self.passwords != other.passwords),
        ];
        parts.into_iter().find_map(|(name, differs)| differs.then_some(name))
    }
}

impl Digest {
    fn new(count: usize, hasher: &Hasher) -> Digest {
        Digest { count: count as u64, hash: hasher.finalize().into() }
    }

    /// The digest of leases in any order.
    pub fn of_leases(mut leases: Vec<Lease>) -> Digest {
        leases.sort_unstable_by_key(|lease| lease.id);
        let mut hasher = Hasher::new();
        for Lease { id, ttl_s } in &leases {
            hasher.update(&id.to_le_bytes()).update(&ttl_s.to_le_bytes());
        }
        Digest::new(leases.len(), &hasher)
    }

    /// The digest of users and roles in any order. It leaves out how often they have changed.
    pub fn of_users(mut auth: Auth) -> Digest {
        auth.users.iter_mut().flat_map(|user| &mut user.hash).for_each(|hash| hash.clear());
        Digest::of_passwords(auth)
    }

    /// The same with the hashes of the passwords.
    pub fn of_passwords(mut auth: Auth) -> Digest {
        auth.revision = 0;
        for user in &mut auth.users {
            user.roles.sort();
            user.roles.dedup();
        }
        for role in &mut auth.roles {
            role.permissions.sort_by_key(|it| (it.key.clone(), it.range_end.clone(), it.kind));
        }
        let mut hasher = Hasher::new();
        for (_, items) in auth.buckets() {
            hasher.update(&(items.len() as u64).to_le_bytes());
            for (_, value) in items {
                hasher.update(blake3::hash(&value).as_bytes());
            }
        }
        Digest::new(auth.users.len(), &hasher)
    }
}

/// Follows changes, and keeps a hash of each key that exists.
#[derive(Default)]
pub struct KeyHashes(BTreeMap<[u8; 32], Hash>);

impl KeyHashes {
    /// The change replaces any earlier one of its key.
    pub fn add(&mut self, change: &Change) -> Result<()> {
        let key = blake3::hash(&change.key).into();
        let Some(Version { value, created, version, lease }) = &change.new else {
            self.0.remove(&key);
            return Ok(());
        };
        let numbers = [change.revision, *created, *version, lease.unwrap_or(0) as u64];
        let mut hasher = Hasher::new();
        hasher.update(value).update(numbers.map(u64::to_le_bytes).as_flattened());
        self.0.insert(key, hasher.finalize());
        if self.0.len() > MAX_COMPARED_KEYS {
            return Err(Error::TooManyToCompare(MAX_COMPARED_KEYS, "keys"));
        }
        Ok(())
    }

    /// The digest of all of them.
    pub fn digest(&self) -> Digest {
        let mut hasher = Hasher::new();
        for (key, state) in &self.0 {
            hasher.update(key).update(state.as_bytes());
        }
        Digest::new(self.0.len(), &hasher)
    }
}

impl<S: Source> Snapshot<S> {
    /// Reads all keys, leases and users.
    pub fn fingerprint(&self) -> Result<Fingerprint> {
        if self.summary().leases > MAX_COMPARED_LEASES as u64 {
            return Err(Error::TooManyToCompare(MAX_COMPARED_LEASES, "leases"));
        }
        let mut keys = KeyHashes::default();
        let mut changes = self.changes()?;
        while let Some(change) = changes.next_change()? {
            keys.add(&change)?;
        }
        let auth = self.auth(MAX_COMPARED_USER_BYTES)?;
        Ok(Fingerprint {
            revision: changes.revision(),
            keys: keys.digest(),
            leases: Digest::of_leases(self.leases(MAX_COMPARED_LEASES)?),
            users: Digest::of_users(auth.clone()),
            passwords: Digest::of_passwords(auth),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, edit: fn(&mut Version)) -> Change {
        let mut new = Version { value: "v".into(), created: 2, version: 1, lease: None };
        edit(&mut new);
        Change { key: key.into(), revision: 5, new: Some(new) }
    }

    fn digest(changes: &[&Change]) -> Digest {
        let mut keys = KeyHashes::default();
        changes.iter().for_each(|change| keys.add(change).unwrap());
        keys.digest()
    }

    #[test]
    fn each_field_of_a_key_counts_and_its_history_does_not() {
        let [a, b] = ["a", "b"].map(|key| put(key, |_| {}));
        let others = [
            put("a", |it| it.value = "w".into()),
            put("a", |it| it.created = 3),
            put("a", |it| it.version = 2),
            put("a", |it| it.lease = Some(1)),
            Change { revision: 6, ..a.clone() },
            Change { new: None, ..a.clone() },
        ];
        assert_ne!(digest(&[&a]), digest(&[&b]));
        for other in &others {
            assert_ne!(digest(&[&a, other]), digest(&[&a]));
            assert_eq!(digest(&[&b, other, &a]), digest(&[&a, &b]));
        }
    }
}
