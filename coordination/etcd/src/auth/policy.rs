//! The users and roles as the service stores them: a format byte, then protobuf (A1).

use std::collections::BTreeMap;

use bytes::Bytes;
use coordination_client::limits::MAX_POLICY_BYTES;
use etcd_snapshot::Permission;
use prost::Message;
use tonic::Status;

use crate::errors::{Result, UNKNOWN_POLICY};

const FORMAT: u8 = 1;
const SALT_BYTES: usize = 16;

/// The default is that of a space without a policy.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Policy {
    #[prost(bool, tag = 1)]
    pub(super) is_enabled: bool,
    /// It grows with every change (A11).
    #[prost(uint64, tag = 2)]
    pub(super) counter: u64,
    /// One less than etcd's `authRevision`, which stays when authentication is switched on.
    #[prost(uint64, tag = 3)]
    pub(super) revision: u64,
    #[prost(btree_map = "string, message", tag = 4)]
    pub(super) users: BTreeMap<String, User>,
    #[prost(btree_map = "string, message", tag = 5)]
    pub(super) roles: BTreeMap<String, Role>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct User {
    /// By bcrypt. `None` for a user that never has a password.
    #[prost(bytes = "bytes", optional, tag = 1)]
    pub(super) hash: Option<Bytes>,
    /// Sorted.
    #[prost(string, repeated, tag = 2)]
    pub(super) roles: Vec<String>,
    /// Its tokens depend on this, so a new one ends them (A5).
    #[prost(bytes = "bytes", tag = 3)]
    pub(super) salt: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Role {
    /// Sorted by their first keys.
    #[prost(message, repeated, tag = 1)]
    pub(super) permissions: Vec<Permission>,
}

pub(super) fn new_salt() -> Result<Bytes> {
    let mut salt = vec![0; SALT_BYTES];
    let random = getrandom::fill(&mut salt).map(|()| salt.into());
    random.map_err(|why| Status::internal(format!("cannot get random numbers: {why}")))
}

impl User {
    pub(super) fn has_role(&self, role: &str) -> bool {
        self.roles.iter().any(|own| own == role)
    }
}

impl Policy {
    pub(super) fn from_stored(stored: &[u8]) -> Result<Policy> {
        match stored {
            [] => Ok(Policy::default()),
            [FORMAT, rest @ ..] => Ok(Policy::decode(rest).map_err(|_| UNKNOWN_POLICY)?),
            _ => Err(UNKNOWN_POLICY.into()),
        }
    }

    /// The bytes that replace `old`.
    pub(super) fn into_stored(mut self, old: &Policy) -> Result<Vec<u8>> {
        self.counter = old.counter.saturating_add(1);
        let stored = [vec![FORMAT], self.encode_to_vec()].concat();
        if stored.len() > MAX_POLICY_BYTES {
            return Err(Status::resource_exhausted(format!(
                "users and roles take at most {} KiB; delete some",
                MAX_POLICY_BYTES >> 10
            )));
        }
        Ok(stored)
    }

    /// etcd's `authRevision`.
    pub(super) fn auth_revision(&self) -> u64 {
        self.revision.saturating_add(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_stays_readable() {
        let stored = b"\x01\x08\x01\x10\x07\x18\x05\
            \x22\x0e\x0a\x01u\x12\x09\x0a\x01h\x12\x01r\x1a\x01s\
            \x2a\x0f\x0a\x01r\x12\x0a\x0a\x08\x08\x02\x12\x01a\x1a\x01b";
        let user = User { hash: Some("h".into()), roles: vec!["r".into()], salt: "s".into() };
        let permissions = vec![Permission { kind: 2, key: "a".into(), range_end: "b".into() }];
        let users = BTreeMap::from([("u".into(), user)]);
        let roles = BTreeMap::from([("r".into(), Role { permissions })]);
        let policy = Policy { is_enabled: true, counter: 7, revision: 5, users, roles };
        assert_eq!(Policy::from_stored(stored).unwrap(), policy);
        let old = Policy { counter: 6, ..Policy::default() };
        assert_eq!(policy.into_stored(&old).unwrap(), stored);
    }

    #[test]
    fn a_later_format_opens_nothing() {
        assert!(UNKNOWN_POLICY.is(&Policy::from_stored(&[FORMAT + 1]).unwrap_err()));
    }
}
