//! Converts keys, ranges and entries. An etcd key is a key of one field of bytes.

use bytes::{Bytes, BytesMut};
use coordination_client::calls::FieldPattern;
use coordination_client::{self as service, Entry, Field, Key, Range, key};

use crate::messages::{Event, KeyValue, event_type};

/// `None` for a key that etcd's clients do not see.
pub(crate) fn visible(key: &Key) -> Option<Bytes> {
    Some(key.only_bytes()?.into_owned().into())
}

pub(crate) fn key_value(entry: Entry) -> Option<KeyValue> {
    Some(with_key(visible(&entry.key)?, entry))
}

/// [`key_value`] for each entry of a page. The keys share one block of memory.
pub(crate) fn key_values(page: Vec<Entry>) -> impl Iterator<Item = Option<KeyValue>> {
    let mut keys = BytesMut::with_capacity(page.iter().map(|it| it.key.as_bytes().len()).sum());
    page.into_iter().map(move |entry| {
        keys.extend_from_slice(&entry.key.only_bytes()?);
        Some(with_key(keys.split().freeze(), entry))
    })
}

fn with_key(key: Bytes, entry: Entry) -> KeyValue {
    KeyValue {
        key,
        create_revision: entry.created as i64,
        mod_revision: entry.changed as i64,
        version: entry.version as i64,
        value: entry.value,
        lease: entry.lease.unwrap_or(0),
    }
}

pub(crate) fn event(change: service::Event) -> Option<Event> {
    let (kind, kv) = match change.new {
        Some(entry) => (event_type::PUT, key_value(entry)?),
        None => {
            let (key, mod_revision) = (visible(&change.key)?, change.at.revision as i64);
            (event_type::DELETE, KeyValue { key, mod_revision, ..KeyValue::default() })
        }
    };
    Some(Event { kind, kv: Some(kv), prev_kv: change.old.and_then(key_value) })
}

/// The keys that `key` and `range_end` name.
#[derive(Clone, Copy)]
pub(crate) enum Keys<'a> {
    One(&'a [u8]),
    /// From the first key to before the second, or to the end.
    Span(&'a [u8], Option<&'a [u8]>),
}

impl<'a> Keys<'a> {
    pub(crate) fn new(key: &'a [u8], range_end: &'a [u8]) -> Keys<'a> {
        match range_end {
            [] => Keys::One(key),
            [0] => Keys::Span(key, None),
            end => Keys::Span(key, Some(end.max(key))),
        }
    }

    pub(crate) fn contains(self, key: &[u8]) -> bool {
        match self {
            Keys::One(one) => one == key,
            Keys::Span(start, end) => start <= key && end.is_none_or(|end| key < end),
        }
    }

    /// Exactly these keys.
    pub(crate) fn exact(self) -> Range {
        let Keys::Span(start, end) = self else { return self.countable() };
        Range::Pattern(vec![FieldPattern::Between(Some(start.into()), end.map(Field::from))])
    }

    /// These keys and any of several fields among them. The service counts such a range without
    /// visiting its entries.
    pub(crate) fn countable(self) -> Range {
        match self {
            Keys::One(one) => Range::Key(key![one]),
            Keys::Span(start, end) => Range::Between(Some(key![start]), end.map(|end| key![end])),
        }
    }

    /// Bytes with which all these keys begin.
    pub(crate) fn common_prefix(self) -> &'a [u8] {
        match self {
            Keys::One(one) => one,
            Keys::Span(_, None) => &[],
            Keys::Span(start, Some(end)) => {
                let same = start.iter().zip(end).take_while(|(a, b)| a == b).count();
                let successor = start.get(same).and_then(|byte| byte.checked_add(1));
                &start[..same + usize::from(successor.is_some_and(|byte| end[same..] == [byte]))]
            }
        }
    }
}
