//! The messages that both protocols share, and the encoding of all messages and records.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shared_registers::codec::Malformed;
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber};

use crate::bft2f::messages::Bft2fMessage;
use crate::bft2f::versions::Version;
use crate::crypto::{Hash, Keys, Signable, Signed};
use crate::limits::{MAX_BATCH_BYTES, MAX_MESSAGE_BYTES, MAX_PAYLOAD_BYTES};
use crate::streamlet::messages::StreamletMessage;

/// Anything that travels on the network. Its signatures say who sent it; its connection does not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// From a client, or passed on by a server.
    Request(Signed<Request>),
    /// To a client.
    Reply(Signed<Reply>),
    /// Between Streamlet servers.
    Streamlet(StreamletMessage),
    /// Between BFT2F servers.
    Bft2f(Bft2fMessage),
}

/// What a client wants ordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// 1, 2, 3, ... for each client.
    pub count: u64,
    /// The input of the application.
    pub payload: Bytes,
    /// BFT2F: the version of the result that the client accepted last.
    pub accepted: Option<Version>,
}

impl Signable for Request {
    const KIND: &'static str = "request";
    const BY_CLIENT: bool = true;
}

impl Signed<Request> {
    pub(crate) fn is_valid(&self, keys: &Keys) -> bool {
        self.body.payload.len() <= MAX_PAYLOAD_BYTES && keys.verify(self)
    }
}

/// The id under which the application sees a request. A client has only one session.
pub fn request_id(client: u16, count: u64) -> OrderId {
    OrderId { client: ClientId(client.into()), session: 1, count }
}

/// A server's answer to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The client.
    pub client: u16,
    /// The request's count.
    pub count: u64,
    /// The request's order number.
    pub order: OrderNumber,
    /// The output of the application.
    pub result: Bytes,
    /// BFT2F: the server's version after the request's batch.
    pub version: Option<Signed<Version>>,
}

impl Signable for Reply {
    const KIND: &'static str = "reply";
}

/// Requests that are ordered together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestBatch {
    /// The proposer's clock. The application sees the highest value so far.
    pub time: Micros,
    /// The requests.
    pub requests: Vec<Signed<Request>>,
}

impl RequestBatch {
    /// Its hash.
    pub fn hash(&self) -> Hash {
        Hash::of("batch", self)
    }

    /// Whether the batch is within the limits, and clients have signed all its requests.
    pub(crate) fn is_valid(&self, keys: &Keys) -> bool {
        let bytes: usize = self.requests.iter().map(|request| request.body.payload.len()).sum();
        bytes <= MAX_BATCH_BYTES
            && self.requests.len() <= usize::from(keys.config().clients)
            && self.requests.iter().all(|request| request.is_valid(keys))
    }
}

/// Encodes a message or a record.
pub fn encode(value: &impl Serialize) -> Bytes {
    // Most values are votes and versions, which then need a single allocation.
    let mut bytes = Vec::with_capacity(160);
    protocol::messages::encode_into(value, &mut bytes);
    bytes.into()
}

/// Decodes a message or a record that fills `bytes`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Malformed> {
    let config = bincode::config::standard().with_fixed_int_encoding();
    match bincode::serde::decode_from_slice(bytes, config.with_limit::<MAX_MESSAGE_BYTES>()) {
        Ok((value, used)) if used == bytes.len() => Ok(value),
        _ => Err(Malformed),
    }
}
