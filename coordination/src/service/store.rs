//! Holds the state as items in segments, which are also the chunks of a snapshot.
//!
//! Encoded items go in and get growing ids. A full segment never changes: removing an item only
//! sets a bit. A segment is rewritten once half of it is removed. So a snapshot shares all but the
//! new segments with the previous one, wherever the changed keys are, and values are stored once.
//!
//! The layout depends on the calls that change it alone, and a restore reproduces it.
//!
//! ```text
//! segment: per item: id u64 | length u32 | bytes      (little-endian)
//! ```

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use protocol::canary::{Canary, broken};
use protocol::snapshot::Part;
use serde::{Deserialize, Serialize};

use super::defragmentation::Defragmentation;
use crate::codec;
use crate::rules::Rules;

/// Later items have higher ids. An id is never used again.
pub(super) type ItemId = u64;

pub(super) const HEADER_BYTES: usize = 12;

/// What a snapshot needs besides the segments.
#[derive(Serialize, Deserialize)]
pub(super) struct Layout {
    next: ItemId,
    /// One bitmap per segment.
    removed: Vec<Bytes>,
}

#[derive(Default)]
struct Segment<Data> {
    data: Data,
    /// The id of the first item, if there is one.
    first: ItemId,
    /// The ids of all items if some are missing between them, as after a rewrite. So an item is found
    /// and removed without a look at `data`, which is seldom in the processor's cache.
    gapped_ids: Vec<ItemId>,
    /// Where each item begins.
    offsets: Vec<u32>,
    /// One bit per item.
    removed: Vec<u8>,
    /// Bytes of the items that are not removed, with their headers.
    live: usize,
    /// `data` with its digest, once it was in a snapshot.
    part: Option<Arc<Part>>,
}

/// The item at the start of `data`.
fn parse(data: &[u8]) -> Option<(ItemId, &[u8])> {
    let (id, rest) = data.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    Some((u64::from_le_bytes(*id), rest.get(..u32::from_le_bytes(*len) as usize)?))
}

impl<Data: AsRef<[u8]>> Segment<Data> {
    fn restore(data: Data, removed: &[u8]) -> Option<Self> {
        let (mut offsets, mut at) = (Vec::new(), 0);
        while at < data.as_ref().len() {
            offsets.push(u32::try_from(at).ok()?);
            at += HEADER_BYTES + parse(&data.as_ref()[at..])?.1.len();
        }
        if removed.len() != offsets.len().div_ceil(8) {
            return None;
        }
        let first = parse(data.as_ref()).map_or(0, |(id, _)| id);
        let removed = removed.to_vec();
        let segment =
            Segment { data, first, gapped_ids: Vec::new(), offsets, removed, live: 0, part: None };
        let has_gaps = segment.ids().zip(0..).any(|(id, index)| id.wrapping_sub(first) != index);
        let live = segment.items().map(|(_, item)| HEADER_BYTES + item.len()).sum();
        let gapped_ids = if has_gaps { segment.ids().collect() } else { Vec::new() };
        Some(Segment { gapped_ids, live, ..segment })
    }

    fn at(&self, offset: u32) -> (ItemId, &[u8]) {
        parse(&self.data.as_ref()[offset as usize..]).expect("offsets point at items")
    }

    /// The ids of all items, also of removed ones.
    fn ids(&self) -> impl Iterator<Item = ItemId> {
        self.offsets.iter().map(|&offset| self.at(offset).0)
    }

    fn is_removed(&self, index: usize) -> bool {
        self.removed[index / 8] & (1 << (index % 8)) != 0
    }

    fn items(&self) -> impl Iterator<Item = (ItemId, &[u8])> {
        self.items_from(0)
    }

    fn items_from(&self, from: ItemId) -> impl Iterator<Item = (ItemId, &[u8])> {
        let start = self.offsets.partition_point(|&offset| self.at(offset).0 < from);
        let live = (start..self.offsets.len()).filter(|&index| !self.is_removed(index));
        live.map(|index| self.at(self.offsets[index]))
    }

    fn has_removed(&self, matches: impl Fn(&[u8]) -> bool) -> bool {
        let mut removed = (0..self.offsets.len()).filter(|&index| self.is_removed(index));
        removed.any(|index| matches(self.at(self.offsets[index]).1))
    }

    fn index_of(&self, id: ItemId) -> usize {
        let index = match self.gapped_ids.is_empty() {
            false => self.gapped_ids.binary_search(&id).ok(),
            true => Some((id - self.first) as usize).filter(|&index| index < self.offsets.len()),
        };
        index.filter(|&index| !self.is_removed(index)).expect("the item exists")
    }

    fn get(&self, id: ItemId) -> &[u8] {
        self.at(self.offsets[self.index_of(id)]).1
    }

    /// Returns the bytes that this frees.
    fn remove(&mut self, id: ItemId) -> usize {
        let index = self.index_of(id);
        let end = self.offsets.get(index + 1).map_or(self.data.as_ref().len(), |&at| at as usize);
        let freed = end - self.offsets[index] as usize;
        self.removed[index / 8] |= 1 << (index % 8);
        self.live -= freed;
        freed
    }
}

impl Segment<Vec<u8>> {
    /// Returns the bytes that the item takes.
    fn push(&mut self, id: ItemId, write: impl FnOnce(&mut Vec<u8>)) -> usize {
        let start = self.data.len();
        if start == 0 {
            self.first = id;
        }
        let count = self.offsets.len() as u64;
        if id - self.first != count {
            self.gapped_ids.extend(self.first + self.gapped_ids.len() as u64..self.first + count);
            self.gapped_ids.push(id);
        }
        self.data.extend(id.to_le_bytes());
        self.data.extend([0; 4]);
        write(&mut self.data);
        let taken = self.data.len() - start;
        let len = (taken - HEADER_BYTES) as u32;
        self.data[start + 8..][..4].copy_from_slice(&len.to_le_bytes());
        self.offsets.push(start as u32);
        self.removed.resize(self.offsets.len().div_ceil(8), 0);
        self.live += taken;
        taken
    }

    fn sealed(self) -> Segment<Bytes> {
        let Segment { data, first, mut gapped_ids, mut offsets, removed, live, part } = self;
        offsets.shrink_to_fit();
        gapped_ids.shrink_to_fit();
        Segment {
            data: data.into_boxed_slice().into(),
            first,
            gapped_ids,
            offsets,
            removed,
            live,
            part,
        }
    }
}

pub(super) struct Store {
    /// By the id of their first item. At least half of each is live.
    sealed: BTreeMap<ItemId, Segment<Bytes>>,
    /// The segment that takes new items.
    open: Segment<Vec<u8>>,
    next: ItemId,
    live: u64,
    /// The bytes of all segments, with the removed items.
    all: u64,
    segment_bytes: usize,
    /// The part of `live` that only histories need. Their spaces keep it up to date.
    pub(super) history: u64,
    /// The bytes of rewritten segments that were in a snapshot. It differs by server.
    pub(super) replaced: u64,
    pub(super) defragmentation: Defragmentation,
}

impl Store {
    pub(super) fn new(segment_bytes: usize) -> Store {
        Store {
            sealed: BTreeMap::new(),
            open: Segment::default(),
            next: 1,
            live: 0,
            all: 0,
            segment_bytes,
            history: 0,
            replaced: 0,
            defragmentation: Defragmentation::default(),
        }
    }

    pub(super) fn set_segment_bytes(&mut self, bytes: usize) {
        self.segment_bytes = bytes;
    }

    /// The bytes that count against the total of the service.
    pub(super) fn counted_bytes(&self, rules: &Rules) -> u64 {
        if rules.total_includes_history { self.live } else { self.data_bytes() }
    }

    pub(super) fn segment_bytes(&self) -> u64 {
        self.segment_bytes as u64
    }

    /// The bytes of the items that no history needs alone.
    pub(super) fn data_bytes(&self) -> u64 {
        self.live - self.history
    }

    /// The bytes of removed items that segments still hold.
    pub(super) fn dead_bytes(&self) -> u64 {
        let unused = (self.open.data.capacity() - self.open.data.len()) as u64;
        match () {
            () if broken(Canary::U12LiveOnly) => 0,
            () if broken(Canary::U12LocalMemory) => self.all - self.live + unused,
            () => self.all - self.live,
        }
    }

    pub(super) fn count_sealed(&self) -> u64 {
        self.sealed.len() as u64
    }

    /// The id that the next item gets.
    pub(super) fn next_id(&self) -> ItemId {
        self.next
    }

    pub(super) fn insert(&mut self, item: &impl Serialize) -> ItemId {
        let id = self.next;
        self.next += 1;
        let taken = self.open.push(id, |out| codec::append(item, out)) as u64;
        self.live += taken;
        self.all += taken;
        if self.open.data.len() >= self.segment_bytes {
            let first = self.seal_open();
            self.rewrite_if_sparse(first);
        }
        id
    }

    /// Seals the open segment, which must have an item. Returns the id of its first one.
    fn seal_open(&mut self) -> ItemId {
        let segment = std::mem::take(&mut self.open).sealed();
        let first = segment.first;
        self.sealed.insert(first, segment);
        first
    }

    /// Rewrites the open segment if it has a removed item that `is_old` (S16).
    pub(super) fn scrub_open(&mut self, is_old: impl Fn(&[u8]) -> bool) {
        if self.open.has_removed(is_old) {
            let first = self.seal_open();
            self.rewrite(first);
        }
    }

    /// The same for the first sealed segment that begins within `ids`. Returns where it began.
    pub(super) fn scrub_next(
        &mut self,
        ids: Range<ItemId>,
        is_old: impl Fn(&[u8]) -> bool,
    ) -> Option<ItemId> {
        let next = self.sealed.range(ids.start..).next();
        let (&first, segment) = next.filter(|(first, _)| ids.contains(first))?;
        if segment.has_removed(is_old) {
            self.rewrite(first);
        }
        Some(first)
    }

    fn is_open(&self, id: ItemId) -> bool {
        !self.open.offsets.is_empty() && self.open.first <= id
    }

    pub(super) fn get(&self, id: ItemId) -> &[u8] {
        if self.is_open(id) {
            return self.open.get(id);
        }
        self.sealed.range(..=id).next_back().expect("the item exists").1.get(id)
    }

    /// Returns the bytes that it had to move.
    pub(super) fn remove(&mut self, id: ItemId) -> usize {
        if self.is_open(id) {
            self.live -= self.open.remove(id) as u64;
            return 0;
        }
        let (&first, segment) = self.sealed.range_mut(..=id).next_back().expect("the item exists");
        self.live -= segment.remove(id) as u64;
        self.rewrite_if_sparse(first)
    }

    /// Returns the bytes that it has moved.
    fn rewrite_if_sparse(&mut self, first: ItemId) -> usize {
        let Segment { live, data, .. } = &self.sealed[&first];
        if 2 * live < data.len() { self.rewrite(first) } else { 0 }
    }

    /// Rewrites the segment with the highest share of removed items. Returns whether there was one.
    pub(super) fn rewrite_sparsest(&mut self) -> bool {
        self.rewrite_sparsest_beyond(usize::MAX)
    }

    /// The same among those of which more than one of so many `parts` is removed.
    pub(super) fn rewrite_sparsest_beyond(&mut self, parts: usize) -> bool {
        let sparse =
            self.sealed.values().filter(|it| it.data.len() - it.live > it.data.len() / parts);
        let sparsest = sparse.min_by_key(|it| ((it.live as u64) << 16) / it.data.len() as u64);
        sparsest.map(|it| it.first).map(|first| self.rewrite(first)).is_some()
    }

    /// Neighbours that fit are merged in, which bounds the number of segments.
    fn rewrite(&mut self, first: ItemId) -> usize {
        let (mut sources, mut bytes) = (vec![first], self.sealed[&first].live);
        let before = self.sealed.range(..first).next_back();
        for (&id, neighbour) in before.into_iter().chain(self.sealed.range(first + 1..).next()) {
            if bytes + neighbour.live <= self.segment_bytes {
                bytes += neighbour.live;
                sources.push(id);
            }
        }
        sources.sort_unstable();
        let mut merged = Segment { data: Vec::with_capacity(bytes), ..Segment::default() };
        for source in sources.iter().filter_map(|id| self.sealed.remove(id)) {
            self.all -= (source.data.len() - source.live) as u64;
            self.replaced += source.part.as_ref().map_or(0, |part| part.entry().size);
            for (id, item) in source.items() {
                merged.push(id, |out| out.extend_from_slice(item));
            }
        }
        if bytes > 0 {
            self.sealed.insert(merged.first, merged.sealed());
        }
        bytes
    }

    /// All items, oldest first.
    pub(super) fn items(&self) -> impl Iterator<Item = (ItemId, &[u8])> {
        self.sealed.values().flat_map(Segment::items).chain(self.open.items())
    }

    /// The same from this id on, whose item need not exist.
    pub(super) fn items_from(&self, from: ItemId) -> impl Iterator<Item = (ItemId, &[u8])> {
        let first = self.sealed.range(..=from).next_back().map_or(0, |(first, _)| *first);
        let sealed = self.sealed.range(first..).flat_map(move |(_, it)| it.items_from(from));
        sealed.chain(self.open.items_from(from))
    }

    pub(super) fn try_get(&self, id: ItemId) -> Option<&[u8]> {
        self.items_from(id).next().filter(|(found, _)| *found == id).map(|(_, item)| item)
    }

    /// The layout, the open segment and the sealed ones.
    pub(super) fn snapshot(&self) -> (Layout, &[u8], impl Iterator<Item = Bytes>) {
        let removed = self.sealed.values().map(|segment| &segment.removed);
        let removed = removed.chain([&self.open.removed]).map(|bits| bits.clone().into()).collect();
        let sealed = self.sealed.values().map(|segment| segment.data.clone());
        (Layout { next: self.next, removed }, &self.open.data, sealed)
    }

    /// Takes the last parts of a snapshot, which are the sealed segments.
    pub(super) fn keep_parts(&mut self, mut parts: Vec<Arc<Part>>) -> Vec<Arc<Part>> {
        for segment in self.sealed.values_mut().rev() {
            segment.part = parts.pop_if(|part| part.head().as_ptr() == segment.data.as_ptr());
        }
        parts
    }

    pub(super) fn restore(
        segment_bytes: usize,
        layout: &Layout,
        open: &[u8],
        sealed: &[Bytes],
    ) -> Option<Store> {
        let (last, bitmaps) = layout.removed.split_last()?;
        let open = Segment::restore(open.to_vec(), last)?;
        let (live, all) = (open.live as u64, open.data.len() as u64);
        let mut store = Store { open, next: layout.next, live, all, ..Store::new(segment_bytes) };
        for (data, removed) in sealed.iter().zip(bitmaps) {
            let segment = Segment::restore(data.clone(), removed)?;
            let first = segment.ids().next()?;
            store.live += segment.live as u64;
            store.all += data.len() as u64;
            store.sealed.insert(first, segment);
        }
        let ids = store.sealed.values().flat_map(Segment::ids).chain(store.open.ids());
        let ascending = ids.chain([store.next]).is_sorted_by(|a, b| a < b);
        let complete = [sealed.len(), bitmaps.len()] == [store.sealed.len(); 2];
        (ascending && complete).then_some(store)
    }
}
