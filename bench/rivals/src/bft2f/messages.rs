//! The messages between BFT2F servers, and the checks that need no state.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::versions::{ForkProof, Version};
use crate::crypto::{Hash, Keys, Signable, Signed};
use crate::message::{Message, RequestBatch};

/// A message between servers. Each is signed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Bft2fMessage {
    /// PRE-PREPARE.
    PrePrepare(PrePrepare),
    /// PREPARE.
    Prepare(Signed<Prepare>),
    /// COMMIT: the sender's version after the prepared batch.
    Commit(Signed<Version>),
    /// CHECKPOINT.
    Checkpoint(Signed<CheckpointVote>),
    /// VIEW-CHANGE.
    ViewChange(Box<Signed<ViewChange>>),
    /// NEW-VIEW.
    NewView(Signed<NewView>),
    /// What the sender has.
    Heartbeat(Signed<Heartbeat>),
    /// What the recipient lacks.
    CatchUp(Box<Signed<CatchUp>>),
}

impl From<Bft2fMessage> for Message {
    fn from(message: Bft2fMessage) -> Message {
        Message::Bft2f(message)
    }
}

/// The digest of a history after one more batch.
pub fn chain(previous: Hash, batch: Hash) -> Hash {
    Hash::of("history", &(previous, batch))
}

/// Gives a batch its number in a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepare {
    /// The view.
    pub view: u64,
    /// The number.
    pub number: u64,
    /// The hash of the batch.
    pub batch: Hash,
}

impl Signable for Prepare {
    const KIND: &'static str = "prepare";
}

/// The primary's proposal, which counts as its PREPARE.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrePrepare {
    /// Signed by the primary.
    pub prepare: Signed<Prepare>,
    /// The batch.
    pub batch: RequestBatch,
}

/// A batch that `2f + 1` servers have prepared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    /// The view in which they did.
    pub view: u64,
    /// The batch.
    pub batch: RequestBatch,
    /// Their PREPAREs, sorted by server.
    pub prepares: Vec<Signed<Prepare>>,
}

/// A committed batch with its proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The digest before the batch.
    pub previous: Hash,
    /// The batch.
    pub batch: RequestBatch,
    /// The version after it.
    pub version: Version,
    /// That version, signed by `2f + 1` servers and sorted by server.
    pub commits: Vec<Signed<Version>>,
}

impl Decision {
    pub(super) fn is_valid(&self, keys: &Keys) -> bool {
        self.version.digest == chain(self.previous, self.batch.hash())
            && keys.certifies(&self.commits, &self.version)
    }
}

/// Names the state after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointVote {
    /// The number of the batch.
    pub number: u64,
    /// The hash of the snapshot.
    pub state: Hash,
}

impl Signable for CheckpointVote {
    const KIND: &'static str = "checkpoint";
}

impl CheckpointVote {
    pub(super) fn new(number: u64, snapshot: &Bytes) -> CheckpointVote {
        CheckpointVote { number, state: Hash::of("snapshot", snapshot) }
    }
}

/// A snapshot that `2f + 1` servers have signed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StableState {
    /// The application's state and the last answer to each client.
    pub snapshot: Bytes,
    /// The last batch in it.
    pub last: Decision,
    /// The CHECKPOINTs, sorted by server.
    pub votes: Vec<Signed<CheckpointVote>>,
}

/// The sender has left all views before `view`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewChange {
    /// The view that it wants.
    pub view: u64,
    /// Its version after its last committed batch.
    pub version: Signed<Version>,
    /// That batch, unless the history is empty.
    pub last: Option<Decision>,
    /// The next batch, if the sender has sent COMMIT for one.
    pub prepared: Option<Prepared>,
}

impl Signable for ViewChange {
    const KIND: &'static str = "view change";
}

impl Signed<ViewChange> {
    pub(super) fn number(&self) -> u64 {
        self.body.version.body.number
    }

    pub(super) fn is_valid(&self, keys: &Keys) -> bool {
        let ViewChange { view, version, last, prepared } = &self.body;
        let proven = last.as_ref().map_or(Version::default(), |last| last.version);
        let is_prepared = |next: &Prepared| {
            let number = proven.number.saturating_add(1);
            let prepare = Prepare { view: next.view, number, batch: next.batch.hash() };
            next.view < *view && keys.certifies(&next.prepares, &prepare)
        };
        (version.signer, version.body.number, version.body.digest)
            == (self.signer, proven.number, proven.digest)
            && keys.verify(self)
            && keys.verify(version)
            && last.as_ref().is_none_or(|last| last.is_valid(keys))
            && prepared.as_ref().is_none_or(is_prepared)
    }
}

/// The primary opens its view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewView {
    /// The view.
    pub view: u64,
    /// `2f + 1` VIEW-CHANGEs for it, sorted by server.
    pub changes: Vec<Signed<ViewChange>>,
}

impl Signable for NewView {
    const KIND: &'static str = "new view";
}

impl NewView {
    /// The number of the most advanced VIEW-CHANGE. The view orders only later numbers.
    pub(super) fn committed(&self) -> u64 {
        self.changes.iter().map(|change| change.number()).max().unwrap_or(0)
    }

    /// The batch that must get this number, because an earlier view may have committed it.
    pub(super) fn inherited(&self, number: u64) -> Option<&RequestBatch> {
        let before = self.changes.iter().filter(|c| c.number().checked_add(1) == Some(number));
        let prepared = before.filter_map(|change| change.body.prepared.as_ref());
        prepared.max_by_key(|prepared| prepared.view).map(|prepared| &prepared.batch)
    }
}

/// Sent every 2Δ, so that servers repair losses and compare versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The sender's view.
    pub view: u64,
    /// Whether the sender has that view's NEW-VIEW.
    pub active: bool,
    /// Its last committed number.
    pub committed: u64,
    /// The number of its stable checkpoint.
    pub stable: u64,
    /// Whether the sender asks for the messages that it lacks.
    pub stalled: bool,
    /// Its version vector, and the versions that prove its last batch.
    pub versions: Vec<Signed<Version>>,
    /// Its proofs against servers.
    pub proofs: Vec<ForkProof>,
}

impl Signable for Heartbeat {
    const KIND: &'static str = "heartbeat";
}

/// The history that follows the recipient's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUp {
    /// The stable checkpoint, if the recipient is behind it.
    pub state: Option<StableState>,
    /// The next batches, from the checkpoint's own on.
    pub decisions: Vec<Decision>,
}

impl Signable for CatchUp {
    const KIND: &'static str = "catch up";
}
