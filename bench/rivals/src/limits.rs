//! Every fixed bound of this crate.

/// The largest `f`.
pub const MAX_F: u16 = 3;
/// Clients of one cluster. A server holds two requests and one reply for each.
pub const MAX_CLIENTS: u16 = 256;
/// Bytes of a request's payload, and of a result.
pub const MAX_PAYLOAD_BYTES: usize = 64 << 10;
/// Payload bytes of a batch.
pub(crate) const MAX_BATCH_BYTES: usize = 256 << 10;
/// Bytes of an encoded message or record. A BFT2F snapshot must fit.
pub const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// Blocks or batches in one answer to a server that catches up.
pub const PAGE: usize = 32;
/// Signatures that are remembered as valid.
pub(crate) const KNOWN_SIGNATURES: usize = 8192;

/// Streamlet keeps proposals and votes of epochs this close to the current one.
pub(crate) const EPOCH_WINDOW: u64 = 32;
/// Streamlet never drops its chain. The demo refuses a run in which it could outgrow this.
pub(crate) const MAX_CHAIN_BYTES: u64 = 256 << 20;

/// Batches that a BFT2F primary has under way.
pub const PIPELINE: u64 = 2;
/// BFT2F keeps messages for this many numbers after the last committed one.
pub(crate) const NUMBER_WINDOW: u64 = 64;
/// Checkpoint intervals that a server may commit beyond its stable checkpoint.
pub(crate) const LOG_INTERVALS: u64 = 4;
/// How often the timeout of a view doubles.
pub const MAX_DOUBLINGS: u32 = 5;
/// Versions of each server that are kept for comparison: this many of all that were seen, and this
/// many of those behind the own history.
pub const KEPT_VERSIONS: usize = 256;

/// Connections that a server accepts before they show the cluster's token.
pub const MAX_STRANGERS: usize = 32;
/// Bytes of the first frame of a connection.
pub(crate) const MAX_HELLO_BYTES: usize = 64;
/// A connection drops further frames while this many bytes wait to be sent.
pub(crate) const MAX_UNSENT_BYTES: usize = 32 << 20;
/// Bytes that one turn of an event loop reads from one connection.
pub const READ_BYTES: usize = 256 << 10;
/// Messages that a server holds back to make them late. It drops further ones.
pub(crate) const MAX_LATE_MESSAGES: usize = 16_384;
/// The demo compares the servers' digests at this many of the latest numbers.
pub(crate) const COMPARED_DIGESTS: usize = 100_000;
