//! What a driver sees of a server: the time and messages go in, and [`Effects`] come out.

use bytes::Bytes;
use protocol::application::Application;
use serde::{Deserialize, Serialize};
use shared_registers::codec::Malformed;
use shared_registers::ids::{Micros, OrderId, OrderNumber};

use crate::bft2f::Bft2f;
use crate::bft2f::versions::{ForkProof, Version};
use crate::config::Protocol;
use crate::crypto::{Hash, Keys, Signed};
use crate::message::Message;
use crate::replica::Replica;
use crate::streamlet::Streamlet;
use crate::streamlet::messages::Header;

/// A server of either protocol.
pub trait RivalServer {
    /// Handles the messages that have arrived, and whatever is due at `now`.
    fn step(&mut self, now: Micros, inbox: Vec<Message>) -> Effects;

    /// When the next step is due if no message arrives.
    fn deadline(&self) -> Micros;

    /// How far the server has come.
    fn progress(&self) -> Progress;
}

/// Starts a server from the records on its disk, with a new application. The notes of its first
/// step repeat what it has executed again.
pub fn start(
    keys: Keys,
    application: Box<dyn Application>,
    disk: &[Bytes],
) -> Result<Box<dyn RivalServer>, Malformed> {
    let replica = Replica::new(keys, application);
    Ok(match replica.config.protocol {
        Protocol::Bft2f => Box::new(Bft2f::recover(replica, disk)?),
        _ => Box::new(Streamlet::recover(replica, disk)?),
    })
}

/// The result of a step. **The records must be on the disk before any message is sent.**
#[derive(Debug, Default)]
pub struct Effects {
    /// Records to append to the disk.
    pub records: Vec<Bytes>,
    /// Whether `records` replace all earlier ones instead, atomically.
    pub replaces_disk: bool,
    /// Messages to send. They may be lost, repeated or reordered.
    pub messages: Vec<(Recipient, Message)>,
    /// What happened, for checkers and displays.
    pub notes: Vec<Note>,
}

/// Where a message goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recipient {
    /// All other servers.
    Servers,
    /// One server.
    Server(u16),
    /// One client.
    Client(u16),
}

impl Recipient {
    /// The single recipients that this stands for, if `sender` is one of `n` servers.
    pub fn each(self, sender: u16, n: u16) -> Vec<Recipient> {
        match self {
            Self::Servers => (0..n).filter(|id| *id != sender).map(Self::Server).collect(),
            one => vec![one],
        }
    }
}

/// Something that a server did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Note {
    /// Streamlet: it voted for this block.
    Voted(Header),
    /// Streamlet: this block joined a notarized chain.
    Notarized(Header),
    /// Streamlet: this block is final too, but not on its final chain. That takes more than `f`
    /// servers that lie.
    Contradicted(Header),
    /// It executed a final block or a committed batch.
    Committed(CommittedBatch),
    /// BFT2F: it continues from a snapshot.
    Restored(Head),
    /// BFT2F: the checkpoint with this number is stable.
    Stable(u64),
    /// BFT2F: it entered this view.
    EnteredView(u64),
    /// BFT2F: this request names another history.
    Refused(OrderId),
    /// BFT2F: it has proof that a server lied.
    Convicted(ForkProof),
}

/// The end of a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The number of batches or final blocks.
    pub number: u64,
    /// The digest that is chained over them.
    pub digest: Hash,
    /// The number of executed requests.
    pub order: OrderNumber,
}

/// One link of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedBatch {
    /// The digest before the batch.
    pub previous: Hash,
    /// The history after it.
    pub head: Head,
    /// The time that the application saw.
    pub time: Micros,
    /// Its requests, without those that were repeated or refused.
    pub executed: Vec<Execution>,
}

/// An executed request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Execution {
    /// The order number.
    pub order: OrderNumber,
    /// The request's id.
    pub id: OrderId,
    /// The input of the application.
    pub payload: Bytes,
    /// Its output.
    pub result: Bytes,
}

/// How far a server has come.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    /// What it has executed.
    pub head: Head,
    /// Its epoch or its view.
    pub round: u64,
    /// The server that proposes next.
    pub leader: u16,
    /// Messages that it dropped as invalid.
    pub invalid: u64,
    /// Streamlet: the end of a longest notarized chain.
    pub tip: Header,
    /// BFT2F: its version vector.
    pub versions: Vec<Signed<Version>>,
}
