//! The messages of a conversion while programs run (S11 to S13). Fields keep their order.
//!
//! Each step brings the new values of the previous page, and its answer has the next page.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Key;

/// How far a conversion has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CopyStage {
    /// Programs write as usual.
    #[default]
    Open,
    /// Writes are refused as [`Held`](crate::Objection::Held).
    Held,
    /// The copy has taken the place of the space.
    Switched,
}

/// See [`ImportStep::Copy`](crate::ImportStep::Copy).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CopyStep {
    /// The values of the previous page under the new key, each with its [item](StoredValue::item).
    #[serde(deserialize_with = "crate::codec::counted")]
    pub values: Vec<(u64, Bytes)>,
    /// The [`next`](CopyPage::next) of that page, and 0 at first.
    pub from: u64,
    /// The stage that the client asks for. The switch needs a hold and a complete copy.
    pub goal: CopyStage,
}

/// The value of an entry or of a wait, under the old key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoredValue {
    /// Names this write. A later write has a higher number.
    pub item: u64,
    /// The key of the entry, or of the wait's put.
    pub key: Key,
    /// Whether the service has yet to append a number to that key.
    pub numbered: bool,
    /// Whether it is a secret.
    pub secret: bool,
    /// The stored bytes.
    pub value: Bytes,
}

/// What follows the answer to a [`CopyStep`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CopyPage {
    /// The next entries that the copy lacks, oldest first.
    #[serde(deserialize_with = "crate::codec::counted")]
    pub entries: Vec<StoredValue>,
    /// During a hold: the waits that can keep their places.
    #[serde(deserialize_with = "crate::codec::counted")]
    pub waits: Vec<StoredValue>,
    /// The item at which the next page begins.
    pub next: u64,
    /// Whether the copy lacks nothing else at present.
    pub is_last: bool,
    /// The stage after the step.
    pub stage: CopyStage,
    /// The number of entries in the copy.
    pub copied: u64,
    /// The number of entries in the space.
    pub total: u64,
}
