//! Reads that the servers filter and sort by revision and version, from level 4 on (Q14).
//!
//! [`Get`] cannot get a new field. So a filter travels in its `resume`, as a key that has no other
//! meaning: one with more fields than any key may have. Earlier levels refuse such a read.

use std::iter::repeat_n;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::limits::MAX_FIELDS;
use crate::{Field, Get, Key, Revision, codec};

/// Each of the fields before the one that holds the filter.
const PADDING: Field = Field::Bool(false);

/// Which entries a read returns, and in which order. The default admits all, in the order of keys.
///
/// A page has the first entries among the keys that it has examined, up to the read's limit. The
/// next page examines further keys, so the caller must merge the pages of a sorted read. `count`
/// ignores the filter. If `uncounted` is set, the count covers only the keys before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Filter {
    /// The revisions that may have created an entry.
    pub created: Range<Revision>,
    /// The revisions that may have changed it last.
    pub changed: Range<Revision>,
    /// The versions that it may have.
    pub version: Range<u64>,
    /// The number of fields that its key must have.
    pub fields: Option<u8>,
    /// What the entries are sorted by. Those that are equal keep the order of the read.
    pub sort_by: Option<SortBy>,
    /// The highest revision or version comes first.
    pub descending: bool,
}

/// The number of an entry by which a [`Filter`] sorts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SortBy {
    /// The revision that created it.
    Created,
    /// The revision that last changed it.
    Changed,
    /// How many times it was written.
    Version,
}

impl Default for Filter {
    fn default() -> Filter {
        let [created, changed, version] = [0; 3].map(|least| least..u64::MAX);
        Filter { created, changed, version, fields: None, sort_by: None, descending: false }
    }
}

impl Get {
    /// Adds a filter to a read that has none. Set `resume` before, because this replaces it.
    ///
    /// Only [`Request::validate_long`](crate::Request::validate_long) accepts such a read.
    #[must_use]
    pub fn filtered(self, filter: &Filter) -> Get {
        let mut bytes = Vec::new();
        codec::append(&(filter, &self.resume), &mut bytes);
        let fields = repeat_n(PADDING, MAX_FIELDS).chain([Field::Bytes(bytes)]);
        Get { resume: Some(Key::new(fields)), ..self }
    }

    /// The filter, if it has one, and the read without that filter.
    pub fn split_filter(&self) -> Option<(Filter, Get)> {
        let mut fields = self.resume.as_ref()?.fields();
        let is_padded = fields.by_ref().take(MAX_FIELDS).all(|field| field == PADDING);
        let (true, Some(Field::Bytes(bytes)), None) = (is_padded, fields.next(), fields.next())
        else {
            return None;
        };
        let (filter, resume) = codec::parse(&bytes)?;
        Some((filter, Get { range: self.range.clone(), resume, ..*self }))
    }
}
