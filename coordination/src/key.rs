//! Keys. Fields go in, and bytes come out that sort as the fields do.
//!
//! A field is a tag and its content. Text and bytes end with `00 01`, and a zero byte inside them
//! is written as `00 FF`. So no field's bytes are the beginning of another field's bytes.

mod storage;

use std::borrow::{Borrow, Cow};
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use self::storage::KeyBytes;

const BOOL: u8 = 1;
const INT: u8 = 2;
const TEXT: u8 = 3;
const BYTES: u8 = 4;
const END: [u8; 2] = [0, 1];
const ZERO: [u8; 2] = [0, 0xff];

/// One field of a key. Fields of different types are never equal. They sort in the order below.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Field {
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// Text.
    Text(String),
    /// Bytes.
    Bytes(#[serde(with = "serde_bytes")] Vec<u8>),
}

macro_rules! field_from {
    ($($variant:ident: $($source:ty),+;)+) => {$($(
        impl From<$source> for Field {
            fn from(value: $source) -> Field {
                Field::$variant(value.into())
            }
        }
    )+)+};
}

field_from! {
    Bool: bool;
    Int: i64, i32, u32;
    Text: &str, String, &String;
    Bytes: &[u8], Vec<u8>;
}

impl<const N: usize> From<&[u8; N]> for Field {
    fn from(value: &[u8; N]) -> Field {
        Field::Bytes(value.to_vec())
    }
}

impl Field {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (tag, content) = match self {
            Field::Bool(value) => return out.extend([BOOL, u8::from(*value)]),
            Field::Int(value) => {
                out.push(INT);
                return out.extend((value ^ i64::MIN).to_be_bytes());
            }
            Field::Text(text) => (TEXT, text.as_bytes()),
            Field::Bytes(bytes) => (BYTES, &bytes[..]),
        };
        out.reserve(1 + content.len() + END.len());
        out.push(tag);
        for (index, part) in content.split(|&byte| byte == 0).enumerate() {
            if index > 0 {
                out.extend(ZERO);
            }
            out.extend_from_slice(part);
        }
        out.extend(END);
    }

    /// Decodes what [`split`] has cut off.
    fn decode(field: &[u8]) -> Option<Field> {
        let content = || {
            let after_zero = |pair: &[u8]| (pair[0] != 0).then_some(pair[1]);
            field[..field.len() - END.len()].windows(2).filter_map(after_zero).collect()
        };
        match field {
            [BOOL, value @ (0 | 1)] => Some(Field::Bool(*value == 1)),
            [INT, rest @ ..] => {
                Some(Field::Int(i64::from_be_bytes(rest.try_into().ok()?) ^ i64::MIN))
            }
            [TEXT, ..] => String::from_utf8(content()).ok().map(Field::Text),
            [BYTES, ..] => Some(Field::Bytes(content())),
            _ => None,
        }
    }
}

impl fmt::Display for Field {
    /// Writes the field as a Rust literal, with control characters escaped.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Field::Bool(value) => write!(f, "{value}"),
            Field::Int(value) => write!(f, "{value}"),
            Field::Text(text) => write!(f, "{text:?}"),
            Field::Bytes(bytes) => write!(f, "b\"{}\"", bytes.escape_ascii()),
        }
    }
}

/// Cuts encoded fields apart. It stops at bytes that are not a field.
pub(crate) fn split(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let len = match *rest.first()? {
            BOOL => 2,
            INT => 9,
            _ => {
                let end = 1 + rest[1..].windows(2).position(|two| two[0] == 0 && two != ZERO)?;
                rest[end..].starts_with(&END).then_some(end + END.len())?
            }
        };
        rest.split_off(..len)
    })
}

/// The name of an entry. The service accepts 1 to 16 fields. Keys sort field by field.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(KeyBytes);

/// Builds a [`Key`]: `key!["member", 7]`.
#[macro_export]
macro_rules! key {
    ($($field:expr),* $(,)?) => {
        $crate::Key::new([$($crate::Field::from($field)),*])
    };
}

impl Key {
    /// The key with these fields.
    pub fn new(fields: impl IntoIterator<Item = Field>) -> Key {
        let mut bytes = Vec::new();
        fields.into_iter().for_each(|field| field.encode(&mut bytes));
        Key(KeyBytes::new(&bytes))
    }

    /// This key with one more field.
    #[must_use]
    pub fn with(&self, field: impl Into<Field>) -> Key {
        let mut bytes = self.0.to_vec();
        field.into().encode(&mut bytes);
        Key(KeyBytes::new(&bytes))
    }

    /// Its fields.
    pub fn fields(&self) -> impl Iterator<Item = Field> + '_ {
        split(&self.0).filter_map(Field::decode)
    }

    /// The content of its only field, if that is [`Field::Bytes`]. It is copied only if it has a
    /// zero byte.
    pub fn only_bytes(&self) -> Option<Cow<'_, [u8]>> {
        let content = self.0.strip_prefix(&[BYTES])?.strip_suffix(&END)?;
        if !content.contains(&0) {
            return Some(content.into());
        }
        let mut fields = self.fields();
        match (fields.next(), fields.next()) {
            (Some(Field::Bytes(bytes)), None) => Some(bytes.into()),
            _ => None,
        }
    }

    /// The number of its fields.
    pub fn field_count(&self) -> usize {
        split(&self.0).count()
    }

    /// The bytes of its fields, as limits count them: 8 for an integer, 1 for a boolean.
    pub fn size(&self) -> usize {
        let size = |field: &[u8]| match field[0] {
            BOOL | INT => field.len() - 1,
            _ => field.iter().filter(|&&byte| byte != 0).count() - 2,
        };
        split(&self.0).map(size).sum()
    }

    /// Whether [`Self::size`] is at most `most`. A short encoding settles that without counting.
    pub(crate) fn fits(&self, most: usize) -> bool {
        self.0.len() <= most || self.size() <= most
    }

    /// Its encoding. Different keys have different bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Decodes what [`Self::as_bytes`] gave.
    pub fn from_bytes(bytes: &[u8]) -> Option<Key> {
        // Most fields are ASCII text or bytes, which need no decoding to be known as valid.
        let valid = split(bytes).take_while(|field| match field {
            [BYTES, ..] => true,
            [TEXT, ..] if field.is_ascii() => true,
            _ => Field::decode(field).is_some(),
        });
        (valid.map(<[u8]>::len).sum::<usize>() == bytes.len()).then(|| Key(KeyBytes::new(bytes)))
    }

    /// The bytes that begin every key whose last text or bytes field continues this key's.
    pub(crate) fn open_ended(&self) -> &[u8] {
        match split(&self.0).last() {
            Some([TEXT | BYTES, ..]) => &self.0[..self.0.len() - END.len()],
            _ => &self.0,
        }
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields: Vec<String> = self.fields().map(|field| field.to_string()).collect();
        write!(f, "[{}]", fields.join(", "))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Key, D::Error> {
        Key::from_bytes(<&[u8]>::deserialize(from)?).ok_or_else(|| de::Error::custom("not a key"))
    }
}
