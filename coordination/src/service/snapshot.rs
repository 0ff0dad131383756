//! Turns the service into the chunks of a snapshot, and rebuilds its indexes from them.
//!
//! The first chunk is a tag and [`FirstChunk`]. The others are the store's sealed segments.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::floors::Floors;
use super::items::Item;
use super::protection::Protected;
use super::retention::Retention;
use super::space::{Origin, Space, SpaceHead, SpaceId, Stored};
use super::store::{ItemId, Layout, Store};
use super::switching::Hold;
use super::{Head, Lanes, Service, Sizes};
use crate::rules::{self, Rules};
use crate::{Key, Stamp, codec};

/// A new layout gets a new number.
const TAG: &[u8] = b"difato coordination 1\n";
/// The layout in a restored cluster: the revision floor (`u64`, little-endian) follows the tag.
const RESTORED_TAG: &[u8] = b"difato coordination 2\n";
/// The layout while a lane follows a run: the floor comes first, and the lanes last.
const LANES_TAG: &[u8] = b"difato coordination 3\n";
/// The layout with large limits: as the previous one, and then each space's retention.
const LARGE_TAG: &[u8] = b"difato coordination 4\n";
/// The layout from level 1 on: as the previous one, with the level (`u32`) and the capacity (`u64`)
/// before the floor, and each space's `cut` and `asked` and the defragmentation at the end.
const LEVEL_TAG: &[u8] = b"difato coordination 5\n";
/// The layout from level 4 on: as the previous one, with the receipts and the unannounced tickets
/// after the floor.
const RECEIPTS_TAG: &[u8] = b"difato coordination 6\n";
/// The layout from level 6 on: as the previous one, with the floors of deleted spaces and each
/// space's origin after the unannounced tickets.
const FLOORS_TAG: &[u8] = b"difato coordination 7\n";

type Retentions = BTreeMap<SpaceId, Retention>;
type Origins = BTreeMap<SpaceId, Origin>;

#[derive(Serialize, Deserialize)]
struct FirstChunk<'a> {
    head: Head,
    spaces: Vec<SpaceHead>,
    layout: Layout,
    #[serde(with = "serde_bytes")]
    open_segment: &'a [u8],
}

/// The rules and the capacity at the start of a first chunk, and what follows. `None` at level 0,
/// and at a level that this release does not know.
fn split_level(first: &[u8]) -> Option<(&'static Rules, u64, &[u8])> {
    let (tag, rest) = first.split_at_checked(TAG.len())?;
    let (number, rest) = rest.split_first_chunk()?;
    let (capacity, rest) = rest.split_first_chunk()?;
    let rules = Rules::of_level(u32::from_le_bytes(*number))?;
    (tag == level_tag(rules)).then_some((rules, u64::from_le_bytes(*capacity), rest))
}

fn level_tag(rules: &Rules) -> &'static [u8] {
    if rules.keeps_floors {
        FLOORS_TAG
    } else if rules.keeps_receipts {
        RECEIPTS_TAG
    } else {
        LEVEL_TAG
    }
}

impl Service {
    pub(super) fn to_chunks(&self) -> Vec<Bytes> {
        let (layout, open_segment, sealed) = self.store.snapshot();
        let head = self.head.clone();
        let spaces = self.spaces.heads();
        let floor = self.revision_floor.to_le_bytes();
        let lanes = &self.lanes.all;
        let is_large = self.rules.is_large;
        let mut first = match (self.revision_floor, lanes.is_empty()) {
            _ if is_large => [LARGE_TAG, &floor].concat(),
            (0, true) => TAG.to_vec(),
            (_, true) => [RESTORED_TAG, &floor].concat(),
            (_, false) => [LANES_TAG, &floor].concat(),
        };
        if let Some(capacity) = self.capacity {
            let level = self.rules.level.to_le_bytes();
            first = [level_tag(self.rules), &level, &capacity.to_le_bytes(), &floor].concat();
        }
        if self.rules.keeps_receipts {
            codec::append(&(&self.receipts, &self.unannounced), &mut first);
        }
        if self.rules.keeps_floors {
            let origins: Origins =
                self.spaces.all().map(|space| (space.head.id, space.origin)).collect();
            codec::append(&(&self.floors, origins), &mut first);
        }
        codec::append(&FirstChunk { head, spaces, layout, open_segment }, &mut first);
        if is_large || !lanes.is_empty() {
            codec::append(lanes, &mut first);
        }
        if is_large {
            let all =
                self.spaces.all().map(|space| Some((space.head.id, space.retention.as_ref()?)));
            let all = BTreeMap::from_iter(all.flatten());
            codec::append(&all, &mut first);
            if self.capacity.is_some() {
                codec::append(
                    &Vec::from_iter(all.values().map(|it| (it.cut, it.asked))),
                    &mut first,
                );
                codec::append(&self.store.defragmentation, &mut first);
            }
        }
        std::iter::once(first.into()).chain(sealed).collect()
    }

    pub(super) fn from_chunks(sizes: Sizes, chunks: &[Bytes]) -> Option<Service> {
        let (first, sealed) = chunks.split_first()?;
        let (tag, rest) = first.split_at_checked(TAG.len())?;
        let (rules, capacity, rest) = match split_level(first) {
            Some((rules, capacity, rest)) => (rules, Some(capacity), rest),
            None if tag == LARGE_TAG => (&rules::LARGE, None, rest),
            None => (&rules::SMALL, None, rest),
        };
        let (floor, rest) = if tag == TAG { (&[0; 8], rest) } else { rest.split_first_chunk()? };
        let ((receipts, unannounced), rest) = match tag {
            RECEIPTS_TAG | FLOORS_TAG => postcard::take_from_bytes(rest).ok()?,
            _ => (Default::default(), rest),
        };
        let ((floors, origins), rest): ((Floors, Origins), _) = match tag {
            FLOORS_TAG => postcard::take_from_bytes(rest).ok()?,
            _ => (Default::default(), rest),
        };
        let mut defragmentation = Default::default();
        let ((first, lanes), mut retentions): ((FirstChunk<'_>, _), Retentions) = match tag {
            TAG | RESTORED_TAG => ((codec::parse(rest)?, BTreeMap::new()), BTreeMap::new()),
            LANES_TAG => (codec::parse(rest)?, BTreeMap::new()),
            LARGE_TAG => codec::parse(rest)?,
            LEVEL_TAG | RECEIPTS_TAG | FLOORS_TAG if capacity.is_some() => {
                let (first, mut all, cuts, last): (_, Retentions, Vec<_>, _) = codec::parse(rest)?;
                defragmentation = last;
                (all.len() == cuts.len()).then_some(())?;
                all.values_mut().zip(cuts).for_each(|(it, both)| (it.cut, it.asked) = both);
                (first, all)
            }
            _ => return None,
        };
        let mut store =
            Store::restore(sizes.segment_bytes, &first.layout, first.open_segment, sealed)?;
        let mut service = Service::without_spaces(sizes, first.head);
        service.revision_floor = u64::from_le_bytes(*floor);
        service.floors = floors;
        service.lanes = Lanes::new(lanes);
        service.receipts = receipts;
        service.unannounced = unannounced;
        // A space's options may be newer than its entries, so the spaces come first.
        let mut heads = BTreeMap::from_iter(first.spaces.into_iter().map(|head| (head.item, head)));
        for (id, item) in store.items() {
            if let Some(head) = heads.remove(&id) {
                let Item::Space(name, options) = codec::parse(item)? else { return None };
                let retention = retentions.remove(&head.id);
                (retention.is_some() == rules.has_retention).then_some(())?;
                retention.iter().all(|it| it.cut <= head.oldest.saturating_add(1)).then_some(())?;
                let origin = origins.get(&head.id).copied().unwrap_or_default();
                let space = Space { retention, origin, ..Space::new(head, options.into_owned()) };
                service.spaces.insert(name, space);
            }
        }
        let mut history = 0;
        for (id, item) in store.items() {
            history += service.index(&store, id, item)?;
        }
        store.history = history;
        store.defragmentation = defragmentation;
        service.spaces.heads().iter().for_each(|head| service.spaces.note_upkeep(head.id));
        service.store = store;
        service.capacity = capacity;
        service.set_rules(rules);
        heads.is_empty().then_some(service)
    }

    /// Returns the bytes that the item adds to a history.
    fn index(&mut self, store: &Store, id: ItemId, item: &[u8]) -> Option<u64> {
        match codec::parse(item)? {
            Item::Space(..) => {}
            Item::Written(space, revision, version) => {
                let key = Key::from_bytes(version.key)?;
                let change = Stored::Written(key, version.summary(id, item.len()));
                return Some(self.spaces.try_get_mut(space)?.apply(store, revision, change));
            }
            Item::Deleted(space, revision, key) => {
                let change = Stored::Deleted(key, id);
                return Some(self.spaces.try_get_mut(space)?.apply(store, revision, change));
            }
            Item::DeletedAll(space, revision, doomed) => {
                let space = self.spaces.try_get_mut(space)?;
                let before = space.entries.len();
                let bytes = space.apply(store, revision, Stored::DeletedAll(&doomed, id));
                return (space.entries.len() < before).then_some(bytes);
            }
            Item::Held(space, grant, version) => {
                let key = Key::from_bytes(version.key)?;
                self.spaces.try_get_mut(space)?.entries.hold(store, key, grant, id);
            }
            Item::Lease(space, number, lease) => {
                self.spaces.try_get_mut(space)?;
                self.leases.index(space, number, id, lease);
            }
            Item::Protection(space, key, policy) => {
                let protected = Protected { key, stamp: Stamp::of(policy), item: id };
                self.spaces
                    .try_get_mut(space)?
                    .protected
                    .replace(protected)
                    .is_none()
                    .then_some(())?;
            }
            Item::Hold(space, ends_us) => {
                self.spaces.try_get_mut(space)?.hold = Some(Hold { item: id, ends_us });
            }
            Item::Move(name, latest) => self.index_move(name, id, latest.into_owned())?,
            Item::NotedMove(name, latest, notes) => {
                self.index_move(name, id, latest.into_owned().with(notes.into_owned()))?;
            }
            Item::Ticket(handle, pending) => {
                self.spaces.try_get_mut(pending.space)?;
                self.index_ticket(handle, id, pending.into_owned());
            }
        }
        Some(0)
    }
}
