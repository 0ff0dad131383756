//! Copies a space while programs write to it (S11). New values go in, and the next page comes out.
//!
//! The pages follow the store, whose items are in the order of their writing. So an entry that is
//! written again comes again, however much history is dropped.

use bytes::Bytes;
use itertools::Itertools;
use protocol::canary::{Canary, broken};

use super::Service;
use super::entries::HELD_CHARGE;
use super::execution::check_total;
use super::footprint::{options_bytes, put_bytes};
use super::items::{Item, Version};
use super::rights::require;
use super::space::{Space, SpaceId};
use super::store::ItemId;
use super::tickets::Handle;
use crate::limits::{EXAMINED_PER_COPY, MAX_STEPS};
use crate::{
    Action, CopyPage, CopyStage, CopyStep, ENCRYPTION_BYTES, Error, Key, LevelInfo, Mistake, Range,
    StoredValue, codec,
};

/// An entry that a space has now.
struct Present<'a> {
    key: Key,
    version: Version<'a>,
    held_for: Option<Handle>,
}

impl Space {
    /// The entry that this item is, unless it is an old version or something else.
    fn present<'a>(&self, id: ItemId, item: &'a [u8]) -> Option<Present<'a>> {
        let (version, held_for) = match codec::parse(item)? {
            Item::Written(space, _, version) if space == self.head.id => (version, None),
            Item::Held(space, grant, version) if space == self.head.id => (version, Some(grant)),
            _ => return None,
        };
        let key = Key::from_bytes(version.key)?;
        let is_present = held_for.is_some() || self.entries.get(&key) == Some(id);
        is_present.then_some(Present { key, version, held_for })
    }

    /// The length of one of its values under a new key.
    pub(super) fn resealed_len(&self, value: &[u8]) -> usize {
        value.len() + ENCRYPTION_BYTES - self.overhead()
    }

    /// About what it adds to the data. An entry's cost covers its item.
    fn data_bytes(&self) -> u64 {
        self.entries.used(None) + self.entries.charge() + options_bytes(&self.options, 0)
    }
}

/// Programs rely on an entry's owner, and only client 0 can act as any client anyway.
pub(super) fn check_copier(client: u32, owner: u32) -> Result<(), Error> {
    let is_allowed = client == 0 || client == owner || broken(Canary::S11AnyCopier);
    require(client, is_allowed, Action::TakeFrom(owner))
}

impl Service {
    /// The use of the capacity once this space is copied, and what gives way to that is freed.
    pub(super) fn level_with_copy(&self, id: SpaceId) -> LevelInfo {
        let space = self.spaces.get(id);
        let growth = space.resealed_len(&[]) * space.entries.len();
        let copy = space.data_bytes() + (growth + self.policy(id).len()) as u64;
        let freed = self.spaces.all().filter(|it| it.is_deleted() || it.is_import_into(id));
        let now = self.level_info();
        let kept = now.data_bytes.saturating_sub(freed.map(Space::data_bytes).sum());
        LevelInfo { data_bytes: kept + copy, ..now }
    }

    pub(super) fn copy_step(
        &mut self,
        (hidden, target): (SpaceId, SpaceId),
        name: &str,
        client: u32,
        step: &CopyStep,
    ) -> Result<CopyPage, Error> {
        if client != 0 {
            self.rights(target, client).to_read()?;
        }
        self.store_copies((hidden, target), client, &step.values)?;
        let mut page = self.next_page(target, client, step.from)?;
        page.is_last = page.is_last && self.drop_deleted((hidden, target));
        page.copied = self.spaces.get(hidden).entries.len() as u64;
        page.total = self.spaces.get(target).entries.len() as u64;
        let is_complete = page.is_last
            && (page.entries.is_empty() || broken(Canary::S11MissesWrites))
            && (page.copied == page.total || broken(Canary::S11KeepsDeleted));
        let may_switch = self.is_held(target) || broken(Canary::S12SwitchesLate);
        match step.goal {
            CopyStage::Held => self.begin_hold(target),
            CopyStage::Switched if is_complete && may_switch => {
                self.move_tickets((hidden, target), client, &step.values);
                self.finish_conversion((hidden, target), name);
                return Ok(CopyPage { stage: CopyStage::Switched, ..page });
            }
            CopyStage::Open | CopyStage::Switched => {}
        }
        if self.is_held(target) {
            page.stage = CopyStage::Held;
            page.waits = self.values_of_waits(target, client);
        }
        Ok(page)
    }

    /// All but the value comes from the original. One that has changed meanwhile is left out.
    fn store_copies(
        &mut self,
        (hidden, target): (SpaceId, SpaceId),
        client: u32,
        values: &[(ItemId, Bytes)],
    ) -> Result<(), Error> {
        check_total(&self.store, self.rules)?;
        let source = self.spaces.get(target);
        let mut copies = Vec::with_capacity(values.len());
        let mut bytes = 0;
        for (id, value) in values.iter().unique_by(|(id, _)| *id) {
            let original = self.store.try_get(*id).and_then(|item| source.present(*id, item));
            let Some(Present { key, version, held_for }) = original else { continue };
            check_copier(client, version.owner)?;
            if value.len() != source.resealed_len(version.value) {
                return Err(Mistake::Encoding.into());
            }
            bytes += put_bytes(&key, value.len() + 2 * version.readers_bytes());
            bytes += held_for.map_or(0, |_| HELD_CHARGE);
            copies.push((version.into_entry_with(key, value.clone()), held_for));
        }
        self.make_room_for(bytes);
        self.change_copy(hidden, copies.len(), |space, store| {
            for (entry, held_for) in &copies {
                space.entries.release(store, &entry.key);
                match *held_for {
                    Some(grant) => {
                        let id = store.insert(&Item::Held(hidden, grant, Version::of(entry)));
                        space.entries.hold(store, entry.key.clone(), grant, id);
                    }
                    None => space.write(store, &entry.key, Version::of(entry)),
                }
            }
        });
        self.admit_bytes(0)
    }

    fn next_page(&self, target: SpaceId, client: u32, from: ItemId) -> Result<CopyPage, Error> {
        let source = self.spaces.get(target);
        let most_bytes = self.room(true).page_bytes;
        let mut page = CopyPage::default();
        let mut bytes = 0;
        for (examined, (id, item)) in self.store.items_from(from).enumerate() {
            page.next = id;
            if examined == EXAMINED_PER_COPY || page.entries.len() == MAX_STEPS {
                return Ok(page);
            }
            let Some(Present { key, version, .. }) = source.present(id, item) else { continue };
            check_copier(client, version.owner)?;
            bytes += item.len();
            if bytes > most_bytes && !page.entries.is_empty() {
                return Ok(page);
            }
            let value = Bytes::copy_from_slice(version.value);
            let secret = version.secret;
            page.entries.push(StoredValue { item: id, key, numbered: false, secret, value });
        }
        Ok(CopyPage { next: self.store.next_id(), is_last: true, ..page })
    }

    /// Takes from the copy what the space no longer has. Returns whether that was all of it.
    fn drop_deleted(&mut self, (hidden, target): (SpaceId, SpaceId)) -> bool {
        if broken(Canary::S11KeepsDeleted) {
            return true;
        }
        let copy = &self.spaces.get(hidden).entries;
        let source = &self.spaces.get(target).entries;
        let all = Range::ALL.selection().span;
        let pairs = copy.within(&all).merge_join_by(source.within(&all), |a, b| a.0.cmp(&b.0));
        let deleted = pairs.filter_map(|pair| pair.just_left()).map(|(key, _)| key.clone());
        let deleted = Vec::from_iter(deleted.take(MAX_STEPS));
        let released = Vec::from_iter(copy.held_beyond(source).take(MAX_STEPS).cloned());
        let is_all = deleted.len().max(released.len()) < MAX_STEPS;
        self.make_room_for(deleted.iter().map(|key| put_bytes(key, 0)).sum());
        self.change_copy(hidden, deleted.len(), |space, store| {
            released.iter().for_each(|key| space.entries.release(store, key));
            deleted.into_iter().for_each(|key| space.delete(store, key));
        });
        is_all
    }
}
