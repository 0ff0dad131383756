//! Ranges of keys. A [`Range`] goes in, and the bounds and filter for a look-up come out.

use serde::{Deserialize, Serialize};

use crate::key::{self, Field, Key};

/// A set of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Range {
    /// One key.
    Key(Key),
    /// From the first key to before the second. An end that is `None` is open.
    Between(Option<Key>, Option<Key>),
    /// This key, and all longer keys that begin with its fields.
    Under(Key),
    /// Like [`Self::Under`], but a last field of text or bytes need only begin like this key's.
    Prefix(Key),
    /// The keys with exactly this many fields, where each field matches.
    Pattern(#[serde(deserialize_with = "crate::codec::counted")] Vec<FieldPattern>),
}

/// What a pattern asks of one field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FieldPattern {
    /// Any field.
    Any,
    /// This field.
    Is(Field),
    /// From the first field to before the second. An open end admits only the other end's type.
    Between(Option<Field>, Option<Field>),
}

/// Builds a [`Range::Pattern`]: `pattern!["job", any, "a".."n"]`.
#[macro_export]
macro_rules! pattern {
    (@ [$($done:expr),*]) => { $crate::Range::Pattern(vec![$($done),*]) };
    (@ [$($done:expr),*] any $(, $($rest:tt)*)?) => {
        $crate::pattern!(@ [$($done,)* $crate::FieldPattern::Any] $($($rest)*)?)
    };
    (@ [$($done:expr),*] $field:expr $(, $($rest:tt)*)?) => {
        $crate::pattern!(@ [$($done,)* $crate::FieldPattern::from($field)] $($($rest)*)?)
    };
    ($($fields:tt)+) => { $crate::pattern!(@ [] $($fields)+) };
}

impl<T: Into<Field>> From<T> for FieldPattern {
    fn from(field: T) -> FieldPattern {
        FieldPattern::Is(field.into())
    }
}

impl<T: Into<Field>> From<std::ops::Range<T>> for FieldPattern {
    fn from(range: std::ops::Range<T>) -> FieldPattern {
        FieldPattern::Between(Some(range.start.into()), Some(range.end.into()))
    }
}

impl<T: Into<Field>> From<std::ops::RangeFrom<T>> for FieldPattern {
    fn from(range: std::ops::RangeFrom<T>) -> FieldPattern {
        FieldPattern::Between(Some(range.start.into()), None)
    }
}

impl<T: Into<Field>> From<std::ops::RangeTo<T>> for FieldPattern {
    fn from(range: std::ops::RangeTo<T>) -> FieldPattern {
        FieldPattern::Between(None, Some(range.end.into()))
    }
}

impl From<Key> for Range {
    fn from(key: Key) -> Range {
        Range::Key(key)
    }
}

impl From<&Key> for Range {
    fn from(key: &Key) -> Range {
        Range::Key(key.clone())
    }
}

impl Range {
    /// Every key.
    pub const ALL: Range = Range::Between(None, None);

    /// Whether the key is in this range.
    pub fn contains(&self, key: &Key) -> bool {
        self.selection().contains(key)
    }

    pub(crate) fn selection(&self) -> Selection {
        let bytes = |key: &Key| key.as_bytes().to_vec();
        let span = match self {
            Range::Key(key) => Span { start: bytes(key), end: [key.as_bytes(), &[0]].concat() },
            Range::Between(start, end) => Span {
                start: start.as_ref().map_or(Vec::new(), bytes),
                end: end.as_ref().map_or(AFTER_ALL.to_vec(), bytes),
            },
            Range::Under(key) => Span::beginning_with(key.as_bytes()),
            Range::Prefix(key) => Span::beginning_with(key.open_ended()),
            Range::Pattern(fields) => return Selection::of_pattern(fields),
        };
        Selection { span, fields: None, only_counts_fields: false }
    }
}

/// Sorts after every field.
const AFTER_ALL: [u8; 1] = [0xff];

/// The encoded keys or fields from `start` to before `end`.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    pub(crate) start: Vec<u8>,
    pub(crate) end: Vec<u8>,
}

impl Span {
    fn beginning_with(prefix: &[u8]) -> Span {
        let end = match prefix.iter().rposition(|&byte| byte != 0xff) {
            Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
            None => AFTER_ALL.to_vec(),
        };
        Span { start: prefix.to_vec(), end }
    }

    fn of_field(pattern: &FieldPattern) -> Span {
        let encode = |field: &Field| {
            let mut bytes = Vec::new();
            field.encode(&mut bytes);
            bytes
        };
        let (start, end) = match pattern {
            FieldPattern::Any => (None, None),
            FieldPattern::Is(field) => return Span::beginning_with(&encode(field)),
            FieldPattern::Between(start, end) => {
                (start.as_ref().map(encode), end.as_ref().map(encode))
            }
        };
        let tag = start.as_ref().or(end.as_ref()).map_or(&[][..], |field| &field[..1]);
        let of_type = Span::beginning_with(tag);
        Span { start: start.unwrap_or(of_type.start), end: end.unwrap_or(of_type.end) }
    }

    pub(crate) fn contains(&self, bytes: &[u8]) -> bool {
        &self.start[..] <= bytes && bytes < &self.end[..]
    }

    /// Bytes with which every key of the span begins.
    pub(crate) fn common_prefix(&self) -> &[u8] {
        let same = self.start.iter().zip(&self.end).take_while(|(a, b)| a == b).count();
        &self.start[..same]
    }
}

/// A range, prepared for look-ups.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    /// No key of the range is outside this span.
    pub(crate) span: Span,
    /// What a pattern asks of each field.
    fields: Option<Vec<Span>>,
    /// Whether the span settles all that, so that only the number of fields is left to check.
    only_counts_fields: bool,
}

impl Selection {
    fn of_pattern(pattern: &[FieldPattern]) -> Selection {
        let fields: Vec<Span> = pattern.iter().map(Span::of_field).collect();
        let given = pattern.iter().take_while(|field| matches!(field, FieldPattern::Is(_))).count();
        let prefix: Vec<u8> =
            fields[..given].iter().flat_map(|span| &span.start).copied().collect();
        let (start, end) = match fields.get(given) {
            Some(next) => (&next.start[..], &next.end[..]),
            None => (&[][..], &[0][..]),
        };
        let span = Span { start: [&prefix, start].concat(), end: [&prefix, end].concat() };
        Selection { span, only_counts_fields: given + 1 >= fields.len(), fields: Some(fields) }
    }

    /// Whether the span may hold keys that are not in the range.
    pub(crate) fn filters(&self) -> bool {
        self.fields.is_some()
    }

    /// Whether it filters by more than the number of fields. Its first match may then be far away.
    pub(crate) fn searches(&self) -> bool {
        self.filters() && !self.only_counts_fields
    }

    /// Whether a key of the span is in the range.
    pub(crate) fn admits(&self, key: &Key) -> bool {
        let Some(wanted) = &self.fields else { return true };
        let mut fields = key::split(key.as_bytes());
        wanted.iter().all(|span| fields.next().is_some_and(|field| span.contains(field)))
            && fields.next().is_none()
    }

    /// The same for a key whose number of fields is known. It seldom has to read the key.
    pub(crate) fn admits_counted(&self, key: &Key, field_count: u8) -> bool {
        self.fields.as_ref().is_none_or(|wanted| {
            wanted.len() == usize::from(field_count)
                && (self.only_counts_fields || self.admits(key))
        })
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.span.contains(key.as_bytes()) && self.admits(key)
    }
}
