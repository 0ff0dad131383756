//! The result of a query that is one page of entries. It has the bytes of a [`QueryReply`].
//!
//! A server writes them straight from its store. A client leaves the values where they arrive.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::formats::PLAIN;
use crate::kept_buffer::KeptBuffer;
use crate::limits::SHARED_REPLY_WASTE_PART;
use crate::service::Version;
use crate::{
    Answer, BatchOutcome, Entry, Found, Key, Outcome, QueryReply, Reply, Revision, SpaceIdentity,
    codec,
};

/// What is between the revision and the page: no news, no expiry, `Ok`, `Answer::Batch`, passed,
/// one outcome, `Outcome::Get`.
const ONE_PAGE: [u8; 7] = [0, 0, 0, 1, 1, 1, 0];
/// What is between the page and the space's identity: no limits, and `Some`.
const ONLY_SPACE: [u8; 2] = [0, 1];

/// A [`Found`] with any type of entry.
#[derive(Serialize, Deserialize)]
pub(crate) struct Page<E> {
    pub(crate) entries: Vec<E>,
    pub(crate) count: u64,
    pub(crate) uncounted: Option<Key>,
    pub(crate) next: Option<Key>,
}

impl Page<Entry> {
    pub(crate) fn into_found(self) -> Found {
        let Page { entries, count, uncounted, next } = self;
        Found { entries, count, uncounted, next }
    }
}

impl Page<Version<'_>> {
    /// The size of the [`Outcome`] with this page.
    pub(crate) fn outcome_bytes(&self) -> usize {
        1 + codec::size(self)
    }

    /// The bytes of the [`QueryReply`] with this page.
    pub(crate) fn encode(
        &self,
        revision: Revision,
        space: SpaceIdentity,
        buffer: &KeptBuffer,
    ) -> Bytes {
        let reply = (PLAIN, revision, ONE_PAGE, self, ONLY_SPACE, space);
        buffer.fill(codec::size(&reply), |out| codec::append(&reply, out))
    }
}

/// A decoded result whose values are still in its bytes.
pub(crate) struct List {
    revision: Revision,
    space: SpaceIdentity,
    /// Its entries have no values.
    found: Found,
    /// For each entry, where its value is.
    places: Vec<Range<usize>>,
}

impl List {
    /// `None` for any other result.
    pub(crate) fn parse(bytes: &[u8]) -> Option<List> {
        let Ok(((PLAIN, revision, ONE_PAGE), rest)) = postcard::take_from_bytes(bytes) else {
            return None;
        };
        let (page, ONLY_SPACE, space): (Page<Version<'_>>, _, _) = codec::parse(rest)? else {
            return None;
        };
        let Page { entries: versions, count, uncounted, next } = page;
        let mut entries = Vec::with_capacity(versions.len());
        let mut places = Vec::with_capacity(versions.len());
        for version in versions {
            let start = version.value.as_ptr().addr() - bytes.as_ptr().addr();
            places.push(start..start + version.value.len());
            let key = Key::from_bytes(version.key)?;
            entries.push(version.into_entry_with(key, Bytes::new()));
        }
        Some(List { revision, space, found: Found { entries, count, uncounted, next }, places })
    }

    /// Each entry with the place of its value, which the caller may narrow.
    pub(crate) fn values(&mut self) -> impl Iterator<Item = (&Entry, &mut Range<usize>)> {
        self.found.entries.iter().zip(&mut self.places)
    }

    /// Takes the bytes that were parsed.
    pub(crate) fn into_reply(mut self, mut bytes: Vec<u8>) -> QueryReply {
        let used: usize = self.places.iter().map(Range::len).sum();
        if bytes.capacity() - used > used / SHARED_REPLY_WASTE_PART {
            bytes = self.gather(&bytes, used);
        }
        let bytes = Bytes::from(bytes);
        for (entry, place) in self.found.entries.iter_mut().zip(self.places) {
            entry.value = bytes.slice(place);
        }
        let done = BatchOutcome { passed: true, outcomes: vec![Outcome::Get(self.found)] };
        let answer = Ok(Answer::Batch(done));
        let reply = Reply { revision: self.revision, news: 0, next_expiry_us: None, answer };
        QueryReply { reply, limits: None, space: Some(self.space) }
    }

    /// Moves the values into a block that holds nothing else.
    fn gather(&mut self, bytes: &[u8], used: usize) -> Vec<u8> {
        let mut block = Vec::with_capacity(used);
        for place in &mut self.places {
            let start = block.len();
            block.extend_from_slice(&bytes[place.clone()]);
            *place = start..block.len();
        }
        block
    }
}

impl QueryReply {
    /// Like [`Self::decode`]. If the result is one page, its values share one block of memory,
    /// which is freed with the last of them.
    pub fn decode_shared(bytes: Vec<u8>) -> Option<QueryReply> {
        match List::parse(&bytes) {
            Some(list) => Some(list.into_reply(bytes)),
            None => QueryReply::decode(&bytes),
        }
    }
}
