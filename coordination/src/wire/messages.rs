//! The public types of requests, queries and replies, to bytes and back.

use super::formats::{self, ENVELOPE, FEED, LARGE, MARKED, PLAIN, STALE};
use crate::limits::{LARGE_MESSAGE_BYTES, MAX_ENVELOPE_BYTES, MAX_MESSAGE_BYTES};
use crate::{
    Envelope, Error, FeedPage, FeedPoll, Guard, KeyId, LargeRequest, Measure, Mistake, Preview,
    QueryReply, Reply, Request, StaleQuery,
};

macro_rules! message {
    ($($name:ident: $most:ident),+) => {$(
        impl $name {
            /// Its bytes.
            pub fn encode(&self) -> Vec<u8> {
                formats::encode(PLAIN, self)
            }

            /// Decodes what [`Self::encode`] gave.
            ///
            /// # Errors
            ///
            /// [`Error::Malformed`] or [`Error::TooLarge`].
            pub fn decode(bytes: &[u8]) -> Result<$name, Error> {
                if bytes.len() > $most {
                    return Err(Error::TooLarge(Measure::Request, $most as u64));
                }
                formats::decode(PLAIN, bytes).ok_or(Mistake::Encoding.into())
            }
        }
    )+};
}

message!(Request: MAX_MESSAGE_BYTES, Reply: LARGE_MESSAGE_BYTES, Preview: MAX_MESSAGE_BYTES);

impl LargeRequest {
    /// Its bytes.
    pub fn encode(&self) -> Vec<u8> {
        formats::encode(LARGE, self)
    }
}

impl Request {
    /// Marks an [encoded](Self::encode) request: its sender takes replies of
    /// [`LARGE_MESSAGE_BYTES`], and counts in pages.
    pub fn mark(encoded: &mut [u8]) {
        if let Some(format @ &mut PLAIN) = encoded.first_mut() {
            *format = MARKED;
        }
    }
}

impl StaleQuery {
    /// Its bytes.
    pub fn encode(&self) -> Vec<u8> {
        formats::encode(STALE, self)
    }

    /// Decodes what [`Self::encode`] gave.
    pub fn decode(bytes: &[u8]) -> Option<StaleQuery> {
        formats::decode(STALE, bytes)
    }
}

impl QueryReply {
    /// Its bytes.
    pub fn encode(&self) -> Vec<u8> {
        formats::encode(PLAIN, self)
    }

    /// Decodes what [`Self::encode`] gave.
    pub fn decode(bytes: &[u8]) -> Option<QueryReply> {
        formats::decode(PLAIN, bytes)
    }
}

impl FeedPoll {
    /// Its bytes.
    pub fn encode(&self) -> Vec<u8> {
        formats::encode(FEED, self)
    }

    /// Decodes what [`Self::encode`] gave.
    pub fn decode(bytes: &[u8]) -> Option<FeedPoll> {
        formats::decode(FEED, bytes)
    }
}

impl FeedPage {
    /// Its bytes.
    pub fn encode(&self) -> Vec<u8> {
        formats::encode(PLAIN, self)
    }

    /// Decodes what [`Self::encode`] gave.
    pub fn decode(bytes: &[u8]) -> Option<FeedPage> {
        formats::decode(PLAIN, bytes)
    }
}

impl Envelope {
    /// The bytes that precede a request or a query.
    pub fn encode(key: KeyId, guard: &Guard) -> Vec<u8> {
        formats::encode(ENVELOPE, &(key, guard))
    }

    /// Takes the envelope off a payload. A damaged one stays on, and makes the payload invalid.
    pub fn split(payload: &[u8]) -> (Option<Envelope>, &[u8]) {
        let [ENVELOPE, rest @ ..] = payload else { return (None, payload) };
        let start = &rest[..rest.len().min(MAX_ENVELOPE_BYTES)];
        match postcard::take_from_bytes(start) {
            Ok((envelope, left)) => (Some(envelope), &rest[start.len() - left.len()..]),
            Err(_) => (None, payload),
        }
    }
}
