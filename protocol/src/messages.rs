//! The messages of the payload network (section 3), and their conversion to and from bytes.
//!
//! Each message is one frame of an authenticated [channel](shared_registers::channel), so it needs
//! no MAC of its own. The encoding (bincode over serde, fixed-size integers, every decode limited)
//! is used in this module alone; it could be swapped without anything else changing.

use std::sync::LazyLock;

use bincode::config;
use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_bytes::ByteArray;
use shared_registers::codec::Malformed;
use shared_registers::crypto::{
    ClusterId, DIGEST_BYTES, Digest, MAC_BYTES, MacKey, SIGNATURE_BYTES,
};
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber, ServerId, Term};
use shared_registers::limits::{MAX_PATH, MAX_PAYLOAD_BYTES, MAX_SERVERS};
use shared_registers::order::{self, OrderView, Proof};

use crate::application::MAX_PREVIEW_BYTES;
use crate::limits::{MAX_CREDIT_BYTES, MAX_CREDIT_MESSAGES, PIECE_BYTES};
use crate::news::News;
use crate::signing::SigningKey;
use crate::trace::Points;

/// Largest frame on the payload network: the largest payload and the rest of a message. A channel
/// of a cluster with a smaller limit can be set tighter with [`max_frame_bytes`].
const MAX_MESSAGE_BYTES: usize = MAX_PAYLOAD_BYTES + OVERHEAD_BYTES;
const OVERHEAD_BYTES: usize = 16 << 10;

/// The cost of a delivery in addition to its payload bytes. It approximates the size of the other
/// fields and the frame, so that a delivery without a payload also costs credit.
pub(crate) const DELIVERY_COST_BYTES: u64 = 128;

/// The frame limit of a cluster whose payloads are at most `max_payload_bytes`.
pub const fn max_frame_bytes(max_payload_bytes: usize) -> usize {
    max_payload_bytes + OVERHEAD_BYTES
}

/// A node of the hash tree over requests that share a signature.
pub type PathNode = ByteArray<DIGEST_BYTES>;

/// A client's request, with one MAC per host or a single signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderMessage {
    /// The request's id: client, session and count.
    pub id: OrderId,
    /// The request digest; see [`order::digest`]. It is unverified until a host checks it (R1).
    #[serde(with = "digest")]
    pub digest: Digest,
    /// The message.
    #[serde(with = "serde_bytes")]
    pub payload: Vec<u8>,
    /// `macs[i]` is for host `i`. A signed request has its [path](Self::path) here instead.
    pub macs: Vec<ByteArray<MAC_BYTES>>,
    /// Its client's signature (section 7).
    pub signature: Option<ByteArray<SIGNATURE_BYTES>>,
}

impl OrderMessage {
    /// A request with its MAC vector. `keys[i]` is the request key that the client shares with host
    /// `i`.
    pub fn new(cluster: &ClusterId, id: OrderId, payload: Vec<u8>, keys: &[MacKey]) -> Self {
        let digest = order::digest(cluster, id, &payload);
        let macs = keys.iter().map(|key| ByteArray::new(order::mac(key, &digest).0)).collect();
        OrderMessage { id, digest, payload, macs, signature: None }
    }

    /// The same request with a signature instead of its MACs.
    pub fn signed(self, key: &SigningKey) -> Self {
        let signature = Some(ByteArray::new(key.sign(&order::to_sign(&self.digest))));
        OrderMessage { macs: Vec::new(), signature, ..self }
    }

    /// Whether a signature replaces its MACs.
    pub fn is_signed(&self) -> bool {
        self.signature.is_some()
    }

    /// The siblings on the way from its digest to the root that its client signed. It is empty
    /// unless the request shares its signature with others.
    pub fn path(&self) -> &[PathNode] {
        if self.is_signed() { &self.macs } else { &[] }
    }

    /// The request as it appears in a PROPOSE by the guest of `server`.
    pub fn view(&self, server: ServerId) -> OrderView<'_> {
        let OrderMessage { id, digest, payload, macs, signature } = self;
        let proof = match signature {
            Some(signature) => Proof::Signature(signature),
            None => Proof::Mac(&macs[server.index()]),
        };
        OrderView { id: *id, digest: *digest, proof, payload }
    }
}

/// From a client to a guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToServer {
    /// Submits a request.
    Order(OrderMessage),
    /// Fetches the bytes of a reply for which the client has only the digest.
    FetchReply {
        /// The client's session.
        session: u64,
        /// The request's count within the session.
        count: u64,
    },
    /// Subscribes to deliveries starting at `from`, limited by [`Credit`]. It replaces the
    /// connection's previous subscription and credit. `messages: 0` unsubscribes; see
    /// [`Self::UNSUBSCRIBE`].
    Subscribe {
        /// The first that is wanted.
        from: OrderNumber,
        /// The initial message credit.
        messages: u64,
        /// The initial byte credit; see [`Delivery::cost`].
        bytes: u64,
    },
    /// Adds credit to the subscription. Ignored if there is none.
    Credit {
        /// Additional messages.
        messages: u64,
        /// Additional bytes.
        bytes: u64,
    },
    /// Fetches the payload of a delivery. It is charged to the byte credit, but sent even without
    /// credit.
    FetchDelivery {
        /// The delivery's order number.
        order: OrderNumber,
    },
    /// Asks for the server's status. The operator may send this too.
    Status,
    /// Fetches trace points and enables tracing for a while. Only the operator may send this. If
    /// `from` is too high, the answer starts at the next point.
    Trace {
        /// The number of the first point that is wanted.
        from: u64,
    },
    /// Reports when an answered request was sent, so that a backup can measure the sequencer's
    /// delay (P7).
    Sent {
        /// The client's session.
        session: u64,
        /// The request's count within the session.
        count: u64,
        /// How long ago it sent it first, in microseconds.
        ago: u64,
    },
}

impl ToServer {
    /// Ends a subscription.
    pub const UNSUBSCRIBE: ToServer =
        ToServer::Subscribe { from: OrderNumber(1), messages: 0, bytes: 0 };
}

/// How much a server may still send to a subscriber. Credit only limits sending and reserves no
/// memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Credit {
    messages: u64,
    /// Can be negative after a large delivery or a fetch.
    bytes: i64,
}

impl Credit {
    /// What a subscription starts with.
    pub fn new(messages: u64, bytes: u64) -> Credit {
        let mut credit = Credit { messages: 0, bytes: 0 };
        credit.add(messages, bytes);
        credit
    }

    /// Adds to it, up to [`MAX_CREDIT_MESSAGES`] and [`MAX_CREDIT_BYTES`].
    pub fn add(&mut self, messages: u64, bytes: u64) {
        self.messages = self.messages.saturating_add(messages).min(MAX_CREDIT_MESSAGES);
        let bytes = bytes.min(MAX_CREDIT_BYTES) as i64;
        self.bytes = self.bytes.saturating_add(bytes).min(MAX_CREDIT_BYTES as i64);
    }

    /// Messages and bytes that are left.
    pub fn left(&self) -> (u64, i64) {
        (self.messages, self.bytes)
    }

    /// Whether at least one message and one byte are left. The last delivery may overdraw the
    /// bytes.
    pub fn allows(&self) -> bool {
        self.messages > 0 && self.bytes > 0
    }

    /// A delivery of this [cost](Delivery::cost) was sent.
    pub fn spend(&mut self, cost: u64) {
        self.messages = self.messages.saturating_sub(1);
        self.spend_bytes(cost);
    }

    /// Charges the cost of a delivery that the client fetched.
    pub fn spend_bytes(&mut self, cost: u64) {
        self.bytes = self.bytes.saturating_sub_unsigned(cost);
    }
}

/// From a guest to a guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToGuest {
    /// A client's request, forwarded to the sequencer (P3).
    Forward(OrderMessage),
    /// Asks for a piece of a snapshot (section 6); see [`transfer`](crate::transfer).
    Fetch {
        /// The digest of the manifest or part.
        #[serde(with = "digest")]
        digest: Digest,
        /// The byte offset of the piece.
        from: u64,
    },
    /// A piece of [`PIECE_BYTES`] bytes, or the remainder if that is shorter.
    Piece {
        /// The digest of the manifest or part.
        #[serde(with = "digest")]
        digest: Digest,
        /// The byte offset of the piece.
        from: u64,
        /// The total size of the manifest or part.
        total: u64,
        /// The bytes.
        bytes: Bytes,
    },
    /// The server does not have this manifest or part.
    Gone {
        /// The digest of the manifest or part.
        #[serde(with = "digest")]
        digest: Digest,
    },
}

/// From a guest to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToClient {
    /// A request of this client was delivered and executed.
    Reply(Reply),
    /// A delivery, for a subscriber.
    Delivery(Delivery),
    /// A delivery has expired. The client fetched it, or it is the next of the client's
    /// subscription. In the second case the subscription has ended.
    TooOld {
        /// That delivery.
        from: OrderNumber,
        /// The oldest that is kept.
        first: OrderNumber,
    },
    /// The request belongs to an old session. Holds the client's last delivered request.
    Stale {
        /// The newest session.
        session: u64,
        /// Its last delivered request.
        count: u64,
    },
    /// The server's host refused the request when it was proposed, or the server did before.
    Refused {
        /// The client's session.
        session: u64,
        /// The request's count within the session.
        count: u64,
        /// The reason.
        reason: Refusal,
    },
    /// The answer to `ToServer::Status`.
    Status(Box<Status>),
    /// The answer to `ToServer::Trace`.
    Trace(Points),
    /// Asks the client to sign. Its requests with MACs no longer make this server suspect the
    /// sequencer (section 7).
    Sign,
}

impl ToClient {
    /// The last frame on a connection whose key was revoked or replaced (K3). It names no request.
    pub const KEY_WITHDRAWN: ToClient =
        ToClient::Refused { session: 0, count: 0, reason: Refusal::BadMac };
}

/// Any frame from a guest to a client.
///
/// A guest sends only [`Self::Message`] unless its application has news or a private order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerFrame {
    /// An answer or a delivery.
    Message(ToClient),
    /// Something concerns the client (N1).
    News(News),
    /// The server refuses [`ToServer::Subscribe`] or [`ToServer::FetchDelivery`] (N3).
    Private,
}

// A `ToClient` begins with the index of its variant, in four bytes. These tags are no such index.
const NEWS: [u8; 4] = *b"NEWS";
const PRIVATE: [u8; 4] = *b"PRIV";
const _: () = assert!(NEWS.len() + 8 + MAX_PREVIEW_BYTES <= OVERHEAD_BYTES);

impl ServerFrame {
    /// Appends the encoded frame to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        match self {
            ServerFrame::Message(message) => encode_into(message, out),
            ServerFrame::News(news) => {
                out.extend_from_slice(&NEWS);
                out.extend_from_slice(&news.upto.0.to_le_bytes());
                out.extend_from_slice(&news.preview);
            }
            ServerFrame::Private => out.extend_from_slice(&PRIVATE),
        }
    }

    /// Encodes the frame.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode_into(&mut out);
        out
    }

    /// Decodes a frame that fills `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<ServerFrame, Malformed> {
        match bytes.split_first_chunk() {
            Some((&NEWS, rest)) => {
                let (upto, preview) = rest.split_first_chunk().ok_or(Malformed)?;
                if preview.len() > MAX_PREVIEW_BYTES {
                    return Err(Malformed);
                }
                let upto = OrderNumber(u64::from_le_bytes(*upto));
                Ok(ServerFrame::News(News { upto, preview: Bytes::copy_from_slice(preview) }))
            }
            Some((&PRIVATE, [])) => Ok(ServerFrame::Private),
            _ => decode(bytes).map(ServerFrame::Message),
        }
    }
}

/// Why a request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// Its MAC does not verify.
    BadMac,
    /// Its payload is over the limit.
    TooLarge,
    /// The signature is invalid. The guest detects this, not the host.
    BadSignature,
}

/// `REPLY`: accepted when `f + 1` servers sent the same `order` and `digest` (P5).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The client's session.
    pub session: u64,
    /// The request's count within the session.
    pub count: u64,
    /// The order number.
    pub order: OrderNumber,
    /// [`Digest::of`] the reply's bytes.
    #[serde(with = "digest")]
    pub digest: Digest,
    /// The term that the server is in: a hint for where to send the next request.
    pub term: Term,
    /// The bytes. One designated server sends them; the others do so when asked.
    pub body: Body,
}

/// The bytes of a reply or delivery, or why they are not there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// Another server sends them; ask if it does not.
    Elsewhere,
    /// The bytes.
    Here(Bytes),
    /// This server keeps them no longer.
    Gone,
}

/// `DELIVERY`: accepted when `f + 1` servers sent the same one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// The order number.
    pub order: OrderNumber,
    /// The request's id: client, session and count.
    pub id: OrderId,
    /// The request's digest: see `order::digest`.
    #[serde(with = "digest")]
    pub digest: Digest,
    /// The delivery time, by the trusted clock (C2).
    pub time: Micros,
    /// The bytes. One designated server sends them; the others do so when asked.
    pub payload: Body,
}

impl Delivery {
    /// The bytes of `Credit` that it takes to send this.
    pub fn cost(&self) -> u64 {
        let payload = match &self.payload {
            Body::Here(bytes) => bytes.len() as u64,
            Body::Elsewhere | Body::Gone => 0,
        };
        DELIVERY_COST_BYTES + payload
    }
}

/// A server's status report. Counters start at zero when its process starts.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Status {
    /// Which server.
    pub id: ServerId,
    /// Whether the host agent is present. Without it, the guest reports its last known state.
    pub host_up: bool,
    /// The term that it is in.
    pub term: Term,
    /// Last committed batch.
    pub committed: u64,
    /// Last order number delivered.
    pub delivered: OrderNumber,
    /// Chain value after the last delivered batch.
    #[serde(with = "digest")]
    pub chain: Digest,
    /// The last stable checkpoint that it knows of (section 6).
    pub stable: Option<StableAt>,
    /// The weight of the requests proposed since the stable checkpoint, and its limit (R7).
    pub window: (u64, u64),
    /// Per server, how many bytes of its stream's ring are in use, and how many there are.
    pub rings: Vec<(u64, u64)>,
    /// Bytes that it holds.
    pub held: Held,
    /// Set while the server replays records or fetches a snapshot, and does not act (P6).
    pub catching_up: Option<CatchingUp>,
    /// Name and value of every counter, the guest's and its host's.
    pub counters: Vec<(String, u64)>,
}

/// A stable checkpoint, in a [`Status`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StableAt {
    /// Its term.
    pub term: Term,
    /// Its batch.
    pub batch: u64,
    /// The last order number that its snapshot covers; `None` if this server holds none of it.
    pub order: Option<OrderNumber>,
}

/// What a server holds in memory, in bytes. The parts of a snapshot that are still in use are
/// counted in both places.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Held {
    /// Payloads of the messages kept for listeners.
    pub history: u64,
    /// The snapshot that others can start from.
    pub snapshot: u64,
    /// Payloads of the requests that wait.
    pub orders: u64,
}

/// The progress of a server that is catching up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CatchingUp {
    /// The current stage.
    pub stage: Stage,
    /// Snapshot parts: available and total.
    pub parts: (u64, u64),
    /// Snapshot bytes: available and total.
    pub bytes: (u64, u64),
    /// The server that last sent a piece of the snapshot.
    pub from: Option<ServerId>,
}

/// The stages of catching up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Stage {
    /// It reads the records that its host has, before it acts.
    #[default]
    Reading,
    /// Records are missing. The guest is searching for the stable checkpoint.
    Looking,
    /// It fetches that checkpoint's snapshot.
    Fetching,
}

mod digest {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use serde_bytes::ByteArray;
    use shared_registers::crypto::{DIGEST_BYTES, Digest};

    pub(super) fn serialize<S: Serializer>(digest: &Digest, to: S) -> Result<S::Ok, S::Error> {
        ByteArray::new(digest.0).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Digest, D::Error> {
        Ok(Digest(ByteArray::<DIGEST_BYTES>::deserialize(from)?.into_array()))
    }
}

/// Encodes a message.
pub fn encode<M: Serialize>(message: &M) -> Vec<u8> {
    let mut out = Vec::new();
    encode_into(message, &mut out);
    out
}

/// Appends an encoded message to `out`.
pub fn encode_into<M: Serialize>(message: &M, out: &mut Vec<u8>) {
    let config = config::standard().with_fixed_int_encoding();
    // The types above always serialise, and writing to a vector cannot fail.
    bincode::serde::encode_into_std_write(message, out, config).expect("messages can be encoded");
}

/// Decodes a message that fills `bytes`.
pub fn decode<M: DeserializeOwned>(bytes: &[u8]) -> Result<M, Malformed> {
    let config = config::standard().with_fixed_int_encoding().with_limit::<MAX_MESSAGE_BYTES>();
    match bincode::serde::decode_from_slice(bytes, config) {
        Ok((message, used)) if used == bytes.len() => Ok(message),
        _ => Err(Malformed),
    }
}

/// Decodes a client's message; a request must be its own, and have a MAC for each host or a
/// signature.
pub fn decode_to_server(bytes: &[u8], from: ClientId, n: usize) -> Result<ToServer, Malformed> {
    match decode(bytes)? {
        ToServer::Order(order) if order.id.client != from || !well_formed(&order, n) => {
            Err(Malformed)
        }
        message => Ok(message),
    }
}

/// Decodes another guest's message.
pub fn decode_to_guest(bytes: &[u8], n: usize) -> Result<ToGuest, Malformed> {
    match decode(bytes)? {
        ToGuest::Forward(order) if !well_formed(&order, n) => Err(Malformed),
        ToGuest::Piece { bytes, .. } if bytes.len() > PIECE_BYTES => Err(Malformed),
        message => Ok(message),
    }
}

pub(crate) fn well_formed(order: &OrderMessage, n: usize) -> bool {
    let proof =
        if order.is_signed() { order.path().len() <= MAX_PATH } else { order.macs.len() == n };
    proof && n <= MAX_SERVERS && order.id.count >= 1
}

/// The digest in a [`Reply`] with these bytes.
pub(crate) fn reply_digest(bytes: &[u8]) -> Digest {
    // A broadcast often has no reply but its order number.
    static OF_NOTHING: LazyLock<Digest> = LazyLock::new(|| Digest::of(&[]));
    if bytes.is_empty() { *OF_NOTHING } else { Digest::of(&[bytes]) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use shared_registers::crypto::Secret;
    use shared_registers::ids::Seq;

    use crate::limits::TRACE_PAGE_POINTS;
    use crate::trace::{Moment, Point};

    fn sample() -> OrderMessage {
        let keys: Vec<_> = (0..3).map(|i| Secret::new([i; 32]).mac_key()).collect();
        let id = OrderId { client: ClientId(2), session: 1, count: 1 };
        OrderMessage::new(&ClusterId([1; 32]), id, vec![1, 2, 3], &keys)
    }

    #[test]
    fn an_order_comes_back_as_it_went_and_belongs_to_its_sender() {
        let bytes = encode(&ToServer::Order(sample()));
        assert_eq!(decode_to_server(&bytes, ClientId(2), 3), Ok(ToServer::Order(sample())));
        assert_eq!(decode_to_server(&bytes, ClientId(1), 3), Err(Malformed));
        assert_eq!(decode_to_server(&bytes, ClientId(2), 5), Err(Malformed));
    }

    #[test]
    fn a_request_has_macs_for_all_or_a_signature_with_a_short_path() {
        let signed = sample().signed(&SigningKey::new(&Secret::new([5; 32])));
        let decoded = |order: &OrderMessage| {
            decode_to_server(&encode(&ToServer::Order(order.clone())), ClientId(2), 3)
        };
        assert_eq!(decoded(&signed), Ok(ToServer::Order(signed.clone())));
        let with_path =
            |nodes| OrderMessage { macs: vec![PathNode::new([1; 32]); nodes], ..signed.clone() };
        assert!(decoded(&with_path(MAX_PATH)).is_ok());
        let (long, neither) =
            (with_path(MAX_PATH + 1), OrderMessage { macs: Vec::new(), ..sample() });
        assert_eq!([decoded(&long), decoded(&neither)], [Err(Malformed), Err(Malformed)]);
        // What those with MACs pay for it.
        assert_eq!(encode(&sample().signature).len(), 1);
    }

    #[test]
    fn a_page_of_a_trace_fits_every_clusters_frames() {
        let order = Some(OrderId::default());
        let (writer, seq, time) = (ServerId(1), Seq(2), Micros(3));
        let moment = Moment::Read { writer, seq, time, order };
        let points = vec![Point { woke_ns: 1, at_ns: 2, moment }; TRACE_PAGE_POINTS];
        let answer = ToClient::Trace(Points { first: 1, end: 2, points });
        assert!(encode(&answer).len() <= max_frame_bytes(0));
    }

    #[test]
    fn credit_neither_wraps_nor_grows_past_its_bounds() {
        let mut credit = Credit::new(u64::MAX, u64::MAX);
        credit.add(u64::MAX, u64::MAX);
        assert_eq!(credit, Credit::new(MAX_CREDIT_MESSAGES, MAX_CREDIT_BYTES));
        assert_eq!(credit.left(), (MAX_CREDIT_MESSAGES, MAX_CREDIT_BYTES as i64));
        (0..MAX_CREDIT_MESSAGES).for_each(|_| credit.spend(0));
        assert!(!credit.allows());
        credit.spend(u64::MAX);
        credit.spend(u64::MAX);
        credit.add(1, u64::MAX);
        assert!(!credit.allows(), "what was asked for beyond the credit is paid back first");
        // Both must be there, and the last delivery may take more than there is.
        let mut credit = Credit::new(2, 1);
        credit.spend(100);
        assert!(!credit.allows());
        credit.add(0, 99);
        assert!(!credit.allows());
        credit.add(0, 1);
        assert!(credit.allows());
        credit.spend(0);
        assert!(!credit.allows());
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_decoders_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode_to_server(&bytes, ClientId(0), 3);
            let _ = decode_to_guest(&bytes, 3);
            let _ = decode::<ToClient>(&bytes);
        }
    }
}
