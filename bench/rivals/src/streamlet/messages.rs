//! Streamlet's blocks, and the messages between its servers.

use serde::{Deserialize, Serialize};

use crate::crypto::{Hash, Signable, Signed};
use crate::message::{Message, RequestBatch};

/// A message between servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamletMessage {
    /// The leader's block.
    Propose(Signed<Block>),
    /// A vote.
    Vote(Signed<Vote>),
    /// Notarized blocks. Their votes prove them, so the signature is checked only before the signer
    /// is asked for more.
    Notarized(Signed<Segment>),
    /// A question for missing blocks.
    Fetch(Signed<Fetch>),
}

impl From<StreamletMessage> for Message {
    fn from(message: StreamletMessage) -> Message {
        Message::Streamlet(message)
    }
}

/// A block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// The epoch in which it was proposed.
    pub epoch: u64,
    /// The hash of the block below it.
    pub parent: Hash,
    /// Its requests. Empty blocks are needed too: they make earlier ones final.
    pub batch: RequestBatch,
}

impl Signable for Block {
    const KIND: &'static str = "proposal";
}

impl Block {
    /// The vote for this block.
    pub fn vote(&self) -> Vote {
        Vote { epoch: self.epoch, block: Hash::of("block", self) }
    }
}

/// A block's place in a chain. The default is the genesis block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The length of the chain that ends with it.
    pub height: u64,
    /// Its epoch.
    pub epoch: u64,
    /// Its hash.
    pub hash: Hash,
    /// The hash of the block below it.
    pub parent: Hash,
}

/// A vote for a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The block's epoch.
    pub epoch: u64,
    /// The block's hash.
    pub block: Hash,
}

impl Signable for Vote {
    const KIND: &'static str = "vote";
}

/// A block with the votes that notarize it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotarizedBlock {
    /// The block.
    pub block: Block,
    /// The votes, sorted by server.
    pub votes: Vec<Signed<Vote>>,
}

/// A part of a notarized chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    /// Adjacent blocks, the lowest first.
    pub blocks: Vec<NotarizedBlock>,
    /// The end of the chain that they belong to.
    pub tip: Hash,
}

impl Signable for Segment {
    const KIND: &'static str = "segment";
}

/// Asks for a part of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// The end of the chain.
    pub tip: Hash,
    /// The height up to which the sender has it.
    pub above: u64,
}

impl Signable for Fetch {
    const KIND: &'static str = "fetch";
}
