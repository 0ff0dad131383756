//! What servers see of an encrypted space: the envelope around each request, and the refusals that
//! come with it (S3, S7, A2, A8). A cluster knows them from level 2 on.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Key;

/// The bytes that encryption adds to a value: its kind, its nonce and its tag.
pub const ENCRYPTION_BYTES: usize = HEADER_BYTES + 16;
/// The kind and the nonce. No two writes have the same.
pub(crate) const HEADER_BYTES: usize = 1 + 24;

/// The public name of a space's key. Its text is `COUNTER-DIGEST`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyId {
    /// It is 1 for a space's first key, and grows with each later one.
    pub counter: u32,
    pub(crate) digest: [u8; 16],
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:032x}", self.counter, u128::from_be_bytes(self.digest))
    }
}

impl FromStr for KeyId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<KeyId, &'static str> {
        let parse = || {
            let (counter, digest) = text.trim().split_once('-').filter(|it| it.1.len() == 32)?;
            let digest = u128::from_str_radix(digest, 16).ok()?.to_be_bytes();
            Some(KeyId { counter: counter.parse().ok()?, digest })
        };
        parse().ok_or("the id of a key is a number, a hyphen and 32 hexadecimal digits")
    }
}

/// The digest of a space's stored policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp([u8; 16]);

impl Stamp {
    /// The stamp of a policy as it is stored. A space without a policy stores no bytes.
    pub fn of(stored: &[u8]) -> Stamp {
        let digest = blake3::derive_key("difato policy stamp 1", stored);
        Stamp(std::array::from_fn(|index| digest[index]))
    }
}

/// What a request depends on, besides the key. The default depends on nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Guard {
    /// The request is refused, and a watch fails, unless the policy has this stamp.
    pub stamp: Option<Stamp>,
    /// The request is refused if it renews, ends or binds a key to a lease that has a key outside
    /// these ranges. They ascend, and each ends before its second key, if it has one.
    #[serde(deserialize_with = "bounded_ranges")]
    pub writable: Option<Vec<(Key, Option<Key>)>>,
}

impl Guard {
    /// A guard from its parts.
    pub fn new(stamp: Stamp, writable: Option<Vec<(Key, Option<Key>)>>) -> Guard {
        Guard { stamp: Some(stamp), writable }
    }
}

type Ranges = Vec<(Key, Option<Key>)>;

fn bounded_ranges<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Ranges>, D::Error> {
    let ranges = Option::<Ranges>::deserialize(from)?;
    match ranges.as_ref().is_none_or(|all| all.is_sorted_by(|a, b| a.0 <= b.0)) {
        true => Ok(ranges),
        false => Err(serde::de::Error::custom("the ranges do not ascend")),
    }
}

/// What precedes each request to an encrypted space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Envelope {
    /// The key with which the client has encrypted.
    pub key: KeyId,
    /// What else must hold.
    pub guard: Guard,
}

/// Why the service refuses a request to an encrypted space, or one with an envelope.
///
/// [`Error`](crate::Error) cannot get a new variant, so each travels as an
/// [`Error::Denied`](crate::Error::Denied) that has no other meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Objection {
    /// The space is encrypted, and the request has no envelope.
    NoKey,
    /// The space is not encrypted.
    NotEncrypted,
    /// The space has a key with a higher counter.
    NewerKey,
    /// The space has another key.
    OtherKey,
    /// What the client has read for this request has changed since.
    Stale,
    /// The policy has another stamp.
    OldPolicy,
    /// The space is about to get a new key, and takes no write for a moment.
    Held,
}

/// The operand of a test of values in an encrypted space: the client has read them, and decided.
#[derive(Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) passed: bool,
    /// How many entries the client has looked at. It stops at the first that fails the test.
    pub(crate) entries: u64,
    /// The digest of their [headers](header).
    pub(crate) digest: [u8; 32],
}

/// What tells an encrypted value from all others.
pub(crate) fn header(stored: &[u8]) -> &[u8] {
    &stored[..stored.len().min(HEADER_BYTES)]
}

/// What the service keeps for an encrypted space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Protection {
    /// The id of its key.
    pub key: KeyId,
    /// Its encrypted policy, if the request has asked for it. It is empty if there is none.
    pub policy: Bytes,
}
