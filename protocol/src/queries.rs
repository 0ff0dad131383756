//! Reads without ordering (Q1 to Q13): the frames of a query and of its answer.
//!
//! A client's [`Asker`] sends each query to all servers and compares their answers. A guest answers
//! with [`Port::query`](crate::guest::port::Port::query).

mod asker;
mod comparisons;
mod pauses;
mod verdict;
mod vouchers;

use bytes::Bytes;
use shared_registers::codec::{Malformed, Reader};
use shared_registers::crypto::{DIGEST_BYTES, Digest};
use shared_registers::ids::OrderNumber;

use crate::limits::SHORT_RESULT_BYTES;
pub use asker::{Asker, Freshness, InFlight, Input, Output};
pub use vouchers::{Nonce, Voucher, VoucherKeys};

/// The counter of a status by which a guest shows that it answers queries.
pub(crate) const QUERIES_ANSWERED: &str = "queries_answered";
/// A client of release 0.7.0 asks for vouchers only if the status has this counter (Q10).
pub(crate) const QUERIES_VOUCHED: &str = "queries_vouched";

// Other frames begin with the index of a variant, in four bytes. These tags are no such index.
const QUERY: [u8; 4] = *b"QURY";
const ANSWER: [u8; 4] = *b"ANSW";
const STATE: [u8; 4] = *b"STAT";
const VOUCHED: [u8; 4] = *b"VCHD";

/// U20: the bit of a query's number that asks for the state's name.
const WANTS_STATE: u64 = 1 << 63;
/// Q10: the bits of a query's number that say that its payload begins with a [`Nonce`].
const WANTS_VOUCHER: u64 = WANTS_STATE | 1 << 62;

/// A query's number without these bits.
fn plain_number(number: u64) -> u64 {
    if number & WANTS_STATE == 0 { number } else { number & !WANTS_VOUCHER }
}

/// `QUERY`: a client asks for a result without having the request ordered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryFrame {
    /// Its number. A process uses each number once.
    pub number: u64,
    /// Whether this server is to send a long result's bytes. All servers send a short one's.
    pub wants_bytes: bool,
    /// What the application gets.
    pub payload: Bytes,
}

impl QueryFrame {
    /// The same query, for a caller that decodes [`NamedAnswer`]s. Its number must be below 2^62.
    pub fn asking_for_state(self) -> QueryFrame {
        QueryFrame { number: self.number | WANTS_STATE, ..self }
    }

    /// The same query, which also asks for a voucher (Q10).
    fn with_nonce(self, nonce: &Nonce) -> QueryFrame {
        let payload = [nonce, &self.payload[..]].concat().into();
        QueryFrame { number: self.number | WANTS_VOUCHER, payload, ..self }
    }

    /// The number of its read.
    pub fn number(&self) -> u64 {
        plain_number(self.number)
    }

    /// Its nonce, if it asks for a voucher, and what the application gets.
    pub fn split_nonce(&self) -> (Option<Nonce>, &[u8]) {
        match self.payload.split_first_chunk() {
            Some((nonce, rest)) if self.number & WANTS_VOUCHER == WANTS_VOUCHER => {
                (Some(*nonce), rest)
            }
            _ => (None, &self.payload),
        }
    }

    pub(crate) fn wants_state(&self) -> bool {
        self.number & WANTS_STATE != 0
    }

    /// Appends the encoded frame to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&QUERY);
        out.extend_from_slice(&self.number.to_le_bytes());
        out.push(self.wants_bytes.into());
        out.extend_from_slice(&self.payload);
    }

    /// Decodes a frame that fills `bytes`. Returns `None` for any other frame.
    pub fn decode(bytes: &[u8]) -> Option<QueryFrame> {
        let (number, rest) = bytes.strip_prefix(&QUERY)?.split_first_chunk()?;
        let (&wants_bytes @ (0 | 1), payload) = rest.split_first()? else { return None };
        let (number, payload) = (u64::from_le_bytes(*number), Bytes::copy_from_slice(payload));
        Some(QueryFrame { number, wants_bytes: wants_bytes == 1, payload })
    }
}

/// `ANSWER`: what a server says to a [`QueryFrame`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnswerFrame {
    /// The query's number.
    pub number: u64,
    /// `None` if the server declines.
    pub result: Option<QueryResult>,
}

/// The result of a query at one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryResult {
    /// The last order number that the server had delivered.
    pub order: OrderNumber,
    /// [`Digest::of`] the bytes.
    pub digest: Digest,
    /// The number of the bytes.
    pub len: u32,
    /// The bytes, if this server sends them.
    pub bytes: Option<Bytes>,
}

impl QueryResult {
    /// The result with these bytes. A long one includes them only if they are wanted.
    pub fn new(order: OrderNumber, bytes: Vec<u8>, wants_bytes: bool) -> QueryResult {
        QueryResult::shared(order, bytes.into(), wants_bytes)
    }

    pub(crate) fn shared(order: OrderNumber, bytes: Bytes, wants_bytes: bool) -> QueryResult {
        let (digest, len) = (Digest::of(&[&bytes]), u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        let result = QueryResult { order, digest, len, bytes: None };
        QueryResult { bytes: (wants_bytes || result.is_short()).then_some(bytes), ..result }
    }

    /// Whether its bytes, if it has any, fit its digest.
    fn is_whole(&self) -> bool {
        self.bytes.as_ref().is_none_or(|bytes| Digest::of(&[bytes]) == self.digest)
    }

    fn has_long_bytes(&self) -> bool {
        self.bytes.is_some() && !self.is_short()
    }

    fn is_short(&self) -> bool {
        self.len as usize <= SHORT_RESULT_BYTES
    }
}

impl AnswerFrame {
    /// The number of bytes of the result that it carries.
    pub(crate) fn carried_bytes(&self) -> usize {
        self.result.as_ref().and_then(|result| result.bytes.as_ref()).map_or(0, Bytes::len)
    }

    /// Appends the encoded frame to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&ANSWER);
        out.extend_from_slice(&self.number.to_le_bytes());
        let Some(QueryResult { order, digest, len, bytes }) = &self.result else { return };
        out.extend_from_slice(&order.0.to_le_bytes());
        out.extend_from_slice(&digest.0);
        out.extend_from_slice(&len.to_le_bytes());
        out.extend_from_slice(bytes.as_deref().unwrap_or_default());
    }

    /// Decodes a frame that fills `bytes`. Returns `None` for any other frame.
    pub fn decode(bytes: &[u8]) -> Option<AnswerFrame> {
        AnswerFrame::parse(Reader::new(bytes.strip_prefix(&ANSWER)?)).ok()
    }

    fn parse(mut from: Reader<'_>) -> Result<AnswerFrame, Malformed> {
        let number = from.u64()?;
        if from.left() == 0 {
            return Ok(AnswerFrame { number, result: None });
        }
        let order = OrderNumber(from.u64()?);
        let digest = Digest(from.bytes(DIGEST_BYTES)?.try_into().map_err(|_| Malformed)?);
        let len = from.u32()?;
        let bytes = match from.left() {
            left if left == len as usize => Some(Bytes::copy_from_slice(from.bytes(left)?)),
            0 => None,
            _ => return Err(Malformed),
        };
        Ok(AnswerFrame { number, result: Some(QueryResult { order, digest, len, bytes }) })
    }
}

/// An answer with the name of the state that its result is from (U20). Its frame is `STATE` if it
/// has a name, and otherwise `ANSWER`. With a voucher, `VOUCHED` encloses that frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedAnswer {
    /// The answer.
    pub answer: AnswerFrame,
    /// The chain value after the last executed batch. `None` if the query has not asked for it, or
    /// if the guest declines.
    pub state: Option<Digest>,
    /// `None` if the query has no nonce, or if the guest declines (Q11).
    pub voucher: Option<Box<Voucher>>,
}

impl From<AnswerFrame> for NamedAnswer {
    fn from(answer: AnswerFrame) -> NamedAnswer {
        NamedAnswer { answer, state: None, voucher: None }
    }
}

impl NamedAnswer {
    /// The number that its query had before [`QueryFrame::asking_for_state`].
    pub fn number(&self) -> u64 {
        plain_number(self.answer.number)
    }

    /// Appends the encoded frame to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        if let Some(voucher) = &self.voucher {
            out.extend_from_slice(&VOUCHED);
            voucher.encode_into(out);
        }
        if let Some(state) = &self.state {
            out.extend_from_slice(&STATE);
            out.extend_from_slice(&state.0);
        }
        self.answer.encode_into(out);
    }

    /// Decodes one of these frames, if it fills `bytes`. Returns `None` for any other frame.
    pub fn decode(bytes: &[u8]) -> Option<NamedAnswer> {
        let Some(rest) = bytes.strip_prefix(&VOUCHED) else {
            return NamedAnswer::decode_unvouched(bytes);
        };
        let (voucher, rest) = Voucher::split_from(rest)?;
        Some(NamedAnswer { voucher: Some(voucher.into()), ..NamedAnswer::decode_unvouched(rest)? })
    }

    fn decode_unvouched(bytes: &[u8]) -> Option<NamedAnswer> {
        let Some(rest) = bytes.strip_prefix(&STATE) else {
            return AnswerFrame::decode(bytes).map(NamedAnswer::from);
        };
        let (state, answer) = rest.split_first_chunk()?;
        Some(NamedAnswer { state: Some(Digest(*state)), ..AnswerFrame::decode(answer)?.into() })
    }
}

#[cfg(test)]
mod tests;
