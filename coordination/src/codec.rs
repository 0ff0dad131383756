//! Values in postcard, for messages and for the state, and the bounds on decoding them.

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;

use postcard::ser_flavors::Flavor;
use serde::{Deserialize, Deserializer, Serialize, de};

use crate::limits::{LONG_BATCH_DEPTH, MAX_DECODED_PARTS, MAX_OPERATIONS};

/// Appends the encoding of `value` to `out`.
pub(crate) fn append(value: &impl Serialize, out: &mut Vec<u8>) {
    postcard::serialize_with_flavor(value, Append(out)).expect("our types can be encoded");
}

/// Lets postcard write to the end of a vector.
struct Append<'a>(&'a mut Vec<u8>);

impl Flavor for Append<'_> {
    type Output = ();

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        match bytes {
            // Most numbers take one byte, which is not worth a call of `memcpy`.
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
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
    let levels = LEVELS_LEFT.get();
    let inner = levels.checked_sub(1).ok_or_else(|| de::Error::custom("nested too deep"))?;
    LEVELS_LEFT.set(inner);
    let value = T::deserialize(from);
    LEVELS_LEFT.set(levels);
    value
}

/// Runs a decoder with a lower bound on [`nested`] values. The refusal of a request that is too
/// deep is a result, so it must stay the same at each level of the service.
pub(crate) fn within_depth<T>(levels: usize, decode: impl FnOnce() -> T) -> T {
    let before = LEVELS_LEFT.replace(levels);
    let value = decode();
    LEVELS_LEFT.set(before);
    value
}

thread_local! {
    /// How many more levels [`nested`] accepts.
    static LEVELS_LEFT: Cell<usize> = const { Cell::new(LONG_BATCH_DEPTH) };
    /// How many more elements [`counted`] accepts. `None` unless a message is being decoded.
    static PARTS_LEFT: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Decodes a list whose elements take far more memory than bytes. The lists of a message share one
/// bound.
pub(crate) fn counted<'de, D, T>(from: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    struct List<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> de::Visitor<'de> for List<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_seq<A: de::SeqAccess<'de>>(self, mut parts: A) -> Result<Vec<T>, A::Error> {
            let mut list = Vec::with_capacity(parts.size_hint().unwrap_or(0).min(MAX_OPERATIONS));
            while let Some(part) = parts.next_element()? {
                match PARTS_LEFT.get() {
                    Some(0) => return Err(de::Error::custom("too many parts")),
                    left => PARTS_LEFT.set(left.map(|left| left - 1)),
                }
                list.push(part);
            }
            Ok(list)
        }
    }

    from.deserialize_seq(List(PhantomData))
}

/// Like [`parse`], for what follows the format byte of a message. Its lists are [`counted`].
pub(crate) fn parse_message<T: de::DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    PARTS_LEFT.set(Some(MAX_DECODED_PARTS));
    let message = parse(bytes);
    PARTS_LEFT.set(None);
    message
}

/// A value that is kept as bytes, so that it takes no more memory than the limits count.
#[derive(Clone, Serialize)]
pub(crate) struct Encoded<T>(#[serde(with = "serde_bytes")] Box<[u8]>, PhantomData<T>);

impl<T: Serialize + de::DeserializeOwned> Encoded<T> {
    pub(crate) fn new(value: &T) -> Encoded<T> {
        let mut bytes = Vec::with_capacity(size(value));
        append(value, &mut bytes);
        Encoded(bytes.into(), PhantomData)
    }

    pub(crate) fn size(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn decode(&self) -> T {
        parse(&self.0).expect("the bytes are those of a value")
    }
}

impl<'de, T: de::DeserializeOwned> Deserialize<'de> for Encoded<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Encoded<T>, D::Error> {
        let bytes = <&[u8]>::deserialize(from)?;
        parse::<T>(bytes).ok_or_else(|| de::Error::custom("not a value"))?;
        Ok(Encoded(bytes.into(), PhantomData))
    }
}
