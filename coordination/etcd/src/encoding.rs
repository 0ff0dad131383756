//! Answers go in, and their bytes come out, as protobuf or as JSON.
//!
//! A long answer comes out in pieces. Each is encoded when the connection takes it, and frees its
//! entries. So the answer is in memory only once, and other requests run between the pieces. The
//! budget gets the bytes back as they are freed.

use std::iter::{Once, once};

use bytes::Bytes;
use coordination_client::raw::KeptBuffer;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use prost::Message;
use prost::encoding::{self as wire, WireType};
use tokio::task::yield_now;

use crate::budget::{Budget, Held};
use crate::bulk::{self, Bulk};
use crate::errors::Result;
use crate::json::Json;
use crate::limits::{
    INLINE_ITEMS, PAGE_BYTES, PIECE_BYTES, SHORT_READ_BYTES, SMALL_BYTES, WHOLE_ANSWER_BYTES,
};
use crate::messages::*;

/// In gRPC, a flag and the length come before each message.
pub(crate) const PREFIX_BYTES: usize = 5;

pub(crate) fn prefix(length: u32) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = length.to_be_bytes();
    [0, a, b, c, d]
}

/// How messages are encoded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Protobuf,
    Json,
}

pub(crate) enum Encoded {
    /// As protobuf, it begins with its [`prefix`].
    Whole(Bytes),
    /// With the bytes of the answer as protobuf.
    Long(usize, BoxStream<'static, Bytes>),
}

/// An answer that the budget does not count yet.
enum Begun {
    Whole(Bytes),
    Long(usize, Bulk<Option<Pieces>>),
}

pub(crate) struct Piece {
    bytes: Vec<u8>,
    /// The bytes of the items that it has freed, as protobuf.
    freed: usize,
}

type Pieces = Box<dyn Iterator<Item = Piece> + Send>;

/// A piece without items.
fn plain(bytes: impl Into<Vec<u8>>) -> Once<Piece> {
    once(Piece { bytes: bytes.into(), freed: 0 })
}

/// Entries share their memory with the others of their page. In another order than that of the
/// pages, nearly all of it stays until the last piece.
fn follows_pages(kvs: &[KeyValue]) -> bool {
    kvs.is_sorted_by(|a, b| a.key <= b.key) || kvs.is_sorted_by(|a, b| a.key >= b.key)
}

/// Encodes the pieces as they are taken. `held` has the `length`, and `fixed` bytes besides.
fn pour(
    pieces: Bulk<Option<Pieces>>,
    held: Held,
    length: usize,
    fixed: usize,
) -> BoxStream<'static, Bytes> {
    let next = move |(mut pieces, mut held, left): (Bulk<Option<Pieces>>, Held, usize)| async move {
        yield_now().await;
        let Piece { bytes, freed } = pieces.as_mut()?.next()?;
        let left = left.saturating_sub(freed);
        // A page stays until its last entry is sent.
        held.resize(fixed + length.min(left + PAGE_BYTES));
        Some((bytes.into(), (pieces, held, left)))
    };
    stream::unfold((pieces, held, length), next).boxed()
}

/// The number and the name of a field.
type Field = (u32, &'static str);

/// A message that the front end sends.
pub(crate) trait Answer: Message + Json + Sized + 'static {
    /// How many entries its lists have.
    fn items(&self) -> usize {
        0
    }

    fn pieces(self, format: Format) -> Pieces {
        Box::new(plain(format.whole(&self)))
    }
}

impl Format {
    /// The bytes that come before each message.
    pub(crate) fn prefix_bytes(self) -> usize {
        if self == Format::Protobuf { PREFIX_BYTES } else { 0 }
    }

    /// A long answer counts in the budget for what is left of it.
    pub(crate) async fn encode(self, answer: impl Answer, budget: &Budget) -> Result<Encoded> {
        let items = answer.items();
        let begun = if items > INLINE_ITEMS {
            let buffer = budget.answer_buffer.clone();
            bulk::in_background(move || self.begin(answer, &buffer)).await?
        } else {
            self.begin(answer, &budget.answer_buffer)
        };
        let (length, pieces) = match begun {
            Begun::Whole(bytes) => return Ok(Encoded::Whole(bytes)),
            Begun::Long(length, pieces) => (length, pieces),
        };
        let list = items * size_of::<KeyValue>();
        // It must hold back the reads of its own size, and short ones do not wait for `bulk`.
        let is_short = length.max(list) <= SHORT_READ_BYTES;
        let held = if is_short { &budget.answers } else { &budget.bulk }.charge(length + list);
        Ok(Encoded::Long(length, pour(pieces, held, length, list)))
    }

    /// For a stream. Many may share their events, and each makes its copy when there is room.
    pub(crate) async fn encode_when_room(
        self,
        answer: impl Answer,
        budget: &Budget,
    ) -> Result<Encoded> {
        let length =
            if answer.items() > INLINE_ITEMS { WHOLE_ANSWER_BYTES } else { answer.encoded_len() };
        let mut _room = None;
        if length >= SMALL_BYTES {
            _room = Some(budget.answers.reserve(length.min(WHOLE_ANSWER_BYTES)).await);
        }
        self.encode(answer, budget).await
    }

    fn begin(self, answer: impl Answer, buffer: &KeptBuffer) -> Begun {
        let length = answer.encoded_len();
        if length <= WHOLE_ANSWER_BYTES {
            return Begun::Whole(match self {
                Format::Protobuf => buffer.fill(PREFIX_BYTES + length, |out| {
                    out.extend_from_slice(&prefix(length as u32));
                    answer.encode_raw(out);
                }),
                Format::Json => self.whole(&answer).into(),
            });
        }
        Begun::Long(length, Bulk::new(Some(answer.pieces(self))))
    }

    fn whole(self, message: &(impl Message + Json)) -> Vec<u8> {
        if self == Format::Protobuf {
            return message.encode_to_vec();
        }
        let mut text = String::new();
        message.write(&mut text, &[]);
        text.into()
    }

    /// A message, followed by the field that was taken out of it. Fields may come in any order.
    fn join(self, rest: &(impl Message + Json), name: &str, field: Pieces) -> Pieces {
        let mut start = self.whole(rest);
        if self == Format::Protobuf {
            return Box::new(plain(start).chain(field));
        }
        start.pop();
        let comma = if start.len() > 1 { "," } else { "" };
        start.extend(format!("{comma}\"{name}\":").bytes());
        Box::new(plain(start).chain(field).chain(plain("}")))
    }

    fn brackets(self, items: impl Iterator<Item = Piece> + Send + 'static) -> Pieces {
        match self {
            Format::Protobuf => Box::new(items),
            Format::Json => Box::new(plain("[").chain(items).chain(plain("]"))),
        }
    }

    /// A message with a list of items that are encoded whole. `frees` measures each of them.
    fn with_list<T: Json + Send + 'static>(
        self,
        rest: &(impl Message + Json),
        (tag, name): Field,
        items: Vec<T>,
        encode: fn(u32, &T, &mut Vec<u8>),
        frees: Option<fn(u32, &T) -> usize>,
    ) -> Pieces {
        if items.is_empty() {
            return Box::new(plain(self.whole(rest)));
        }
        let mut items = items.into_iter().enumerate();
        let piece = move || {
            let (mut bytes, mut text, mut freed) = (Vec::new(), String::new(), 0);
            while bytes.len() + text.len() < PIECE_BYTES
                && let Some((index, item)) = items.next()
            {
                freed += frees.map_or(0, |frees| frees(tag, &item));
                if self == Format::Protobuf {
                    encode(tag, &item, &mut bytes);
                } else {
                    text.push_str(if index == 0 { "" } else { "," });
                    item.write(&mut text, &[]);
                }
            }
            let bytes = [bytes, text.into()].into_iter().find(|piece| !piece.is_empty())?;
            Some(Piece { bytes, freed })
        };
        self.join(rest, name, self.brackets(std::iter::from_fn(piece)))
    }

    /// A message as the value of a field. In JSON, `before` comes first.
    fn nested(self, tag: u32, before: &str, inner: impl Answer) -> Pieces {
        let mut start = Vec::new();
        if self == Format::Protobuf {
            wire::encode_key(tag, WireType::LengthDelimited, &mut start);
            wire::encode_varint(inner.encoded_len() as u64, &mut start);
        } else {
            start.extend(before.bytes());
        }
        Box::new(plain(start).chain(inner.pieces(self)).filter(|piece| !piece.bytes.is_empty()))
    }
}

macro_rules! answers {
    ($($name:ident),+) => { $(impl Answer for $name {})+ };
    ($($name:ident: $tag:literal $list:ident of $kind:ident $(if $frees:ident)?;)+) => {$(
        impl Answer for $name {
            fn items(&self) -> usize {
                self.$list.len()
            }

            fn pieces(mut self, format: Format) -> Pieces {
                let items = std::mem::take(&mut self.$list);
                let frees = Some(wire::$kind::encoded_len as fn(u32, &_) -> usize);
                $(let frees = frees.filter(|_| $frees(&items));)?
                let field = ($tag, stringify!($list));
                format.with_list(&self, field, items, wire::$kind::encode, frees)
            }
        }
    )+};
}

answers!(Empty, HeaderResponse, PutResponse, MemberListResponse, StatusResponse);
answers!(LeaseLeasesResponse, LockResponse, CampaignResponse, LeaderResponse, SnapshotResponse);
answers!(AlarmResponse, HealthCheckResponse, HashResponse, RangeStreamResponse);
answers!(
    AuthenticateResponse,
    AuthStatusResponse,
    UsersResponse,
    RolesResponse,
    PermissionsResponse
);
answers! {
    RangeResponse: 2 kvs of message if follows_pages;
    DeleteRangeResponse: 3 prev_kvs of message;
    WatchResponse: 11 events of message;
    LeaseResponse: 5 keys of bytes;
}

impl Answer for TxnResponse {
    fn items(&self) -> usize {
        self.responses.iter().map(Answer::items).sum()
    }

    fn pieces(mut self, format: Format) -> Pieces {
        let all = std::mem::take(&mut self.responses).into_iter().enumerate();
        let nested = |(index, op)| format.nested(3, if index == 0 { "" } else { "," }, op);
        let all = Vec::from_iter(all.map(nested));
        if all.is_empty() {
            return Box::new(plain(format.whole(&self)));
        }
        format.join(&self, "responses", format.brackets(all.into_iter().flatten()))
    }
}

impl Answer for ResponseOp {
    fn items(&self) -> usize {
        self.response_range.as_ref().map_or(0, Answer::items)
            + self.response_delete_range.as_ref().map_or(0, Answer::items)
            + self.response_txn.as_ref().map_or(0, Answer::items)
    }

    fn pieces(mut self, format: Format) -> Pieces {
        let (name, inner) = if let Some(range) = self.response_range.take() {
            ("response_range", format.nested(1, "", range))
        } else if let Some(delete) = self.response_delete_range.take() {
            ("response_delete_range", format.nested(3, "", delete))
        } else if let Some(txn) = self.response_txn.take() {
            ("response_txn", format.nested(4, "", txn))
        } else {
            return Box::new(plain(format.whole(&self)));
        };
        format.join(&self, name, inner)
    }
}

#[cfg(test)]
mod tests;
