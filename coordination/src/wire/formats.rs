//! A message is a format byte, and then a value in postcard. UTF-8 contains none of these bytes, so
//! text from `difato send` is never taken for a request.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec;

/// A [`Request`](crate::Request), and all that servers send.
pub(super) const PLAIN: u8 = 0xc1;
/// A request whose sender takes large replies.
pub(super) const MARKED: u8 = 0xc0;
/// A [`LargeRequest`](crate::LargeRequest).
pub(super) const LARGE: u8 = 0xf5;
/// A [`StaleQuery`](crate::StaleQuery).
pub(super) const STALE: u8 = 0xf6;
/// An [`Envelope`](crate::Envelope). The request or the query follows it, with its own format byte.
pub(super) const ENVELOPE: u8 = 0xf7;
/// A [`FeedPoll`](crate::FeedPoll).
pub(super) const FEED: u8 = 0xfa;

/// Precedes a [`LevelInfo`](crate::LevelInfo) after a reply.
pub(super) const LEVEL_MARK: u8 = 0xff;
/// Precedes a [`Protection`](crate::Protection) after a reply.
pub(super) const PROTECTION_MARK: u8 = 0xfe;
/// Precedes the results of bundled writes after a reply.
pub(super) const BUNDLE_MARK: u8 = 0xfd;
/// Precedes a [`CopyPage`](crate::CopyPage) after a reply.
pub(super) const COPY_MARK: u8 = 0xfc;
/// Precedes a [`MoveInfo`](crate::MoveInfo) after a reply.
pub(super) const MOVE_MARK: u8 = 0xfb;
/// Precedes a [`Scrub`](crate::Scrub) after a reply.
pub(super) const SCRUB_MARK: u8 = 0xfa;

pub(super) fn encode(format: u8, value: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::with_capacity(1 + codec::size(value));
    out.push(format);
    codec::append(value, &mut out);
    out
}

pub(super) fn decode<T: DeserializeOwned>(format: u8, bytes: &[u8]) -> Option<T> {
    codec::parse_message(bytes.strip_prefix(&[format])?)
}
