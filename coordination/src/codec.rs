//! The bytes of requests, replies and previews: a format byte, then the value in postcard.

use std::cell::Cell;

use serde::{Deserialize, Deserializer, Serialize, de};

use crate::limits::{MAX_DEPTH, MAX_MESSAGE_BYTES};
use crate::{Error, Measure, Mistake, Preview, Reply, Request};

/// UTF-8 never contains this byte, so text from `difato send` is never taken for a request.
const FORMAT: u8 = 0xc1;

/// Appends the encoding of `value` to `out`.
pub(crate) fn append(value: &impl Serialize, out: &mut Vec<u8>) {
    postcard::to_io(value, out).expect("our types can be encoded");
}

/// The length of the encoding of `value`.
pub(crate) fn size(value: &impl Serialize) -> usize {
    postcard::serialize_with_flavor(value, postcard::ser_flavors::Size::default())
        .expect("our types can be encoded")
}

/// Decodes a value that fills `bytes`.
pub(crate) fn parse<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    postcard::take_from_bytes(bytes).ok().and_then(|(value, rest)| rest.is_empty().then_some(value))
}

/// Decodes a value inside one of its own kind. Without a bound, nesting could overflow the stack.
pub(crate) fn nested<'de, D, T>(from: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    thread_local!(static DEPTH: Cell<usize> = const { Cell::new(0) });
    let depth = DEPTH.get();
    if depth >= MAX_DEPTH {
        return Err(de::Error::custom("nested too deep"));
    }
    DEPTH.set(depth + 1);
    let value = T::deserialize(from);
    DEPTH.set(depth);
    value
}

macro_rules! message {
    ($($name:ident),+) => {$(
        impl $name {
            /// Its bytes.
            pub fn encode(&self) -> Vec<u8> {
                let mut out = Vec::with_capacity(1 + size(self));
                out.push(FORMAT);
                append(self, &mut out);
                out
            }

            /// Decodes what [`Self::encode`] gave.
            ///
            /// # Errors
            ///
            /// [`Error::Malformed`] or [`Error::TooLarge`].
            pub fn decode(bytes: &[u8]) -> Result<$name, Error> {
                if bytes.len() > MAX_MESSAGE_BYTES {
                    return Err(Error::TooLarge(Measure::Request, MAX_MESSAGE_BYTES as u64));
                }
                bytes.strip_prefix(&[FORMAT]).and_then(parse).ok_or(Mistake::Encoding.into())
            }
        }
    )+};
}

message!(Request, Reply, Preview);
