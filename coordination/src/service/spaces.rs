//! The table of spaces, and the requests that create, change, list and delete them.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use super::Service;
use super::footprint::{Charge, options_bytes};
use super::items::Item;
use super::retention::Retention;
use super::rights::require;
use super::space::{Space, SpaceHead, SpaceId};
use crate::limits::{MAX_SPACES, REPORTED_SPACES};
use crate::{
    Action, Answer, Capacity, Error, LeaseId, Position, Revision, SpaceInfo, SpaceOptions, Taken,
    Who, codec,
};

#[derive(Default)]
pub(super) struct Spaces {
    by_id: BTreeMap<SpaceId, Space>,
    ids: BTreeMap<String, SpaceId>,
    /// Has all spaces that [need upkeep](Space::needs_upkeep).
    upkeep: BTreeSet<SpaceId>,
    /// The only space that may have changed since `charge` was added up.
    touched: Option<SpaceId>,
    /// The sum over all other spaces.
    charge: Charge,
}

impl Spaces {
    pub(super) fn find(&self, name: &str) -> Option<SpaceId> {
        self.ids.get(name).copied()
    }

    pub(super) fn contains(&self, id: SpaceId) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(super) fn get(&self, id: SpaceId) -> &Space {
        &self.by_id[&id]
    }

    pub(super) fn try_get_mut(&mut self, id: SpaceId) -> Option<&mut Space> {
        self.touch(id);
        self.by_id.get_mut(&id)
    }

    fn touch(&mut self, id: SpaceId) {
        if self.touched != Some(id) {
            self.charge =
                self.charge() - self.by_id.get(&id).map(Space::charge).unwrap_or_default();
            self.touched = Some(id);
        }
    }

    /// What the indexes of all spaces add to the footprint.
    pub(super) fn charge(&self) -> Charge {
        let touched = self.touched.and_then(|id| self.by_id.get(&id));
        self.charge + touched.map(Space::charge).unwrap_or_default()
    }

    pub(super) fn get_mut(&mut self, id: SpaceId) -> &mut Space {
        self.try_get_mut(id).expect("the space exists")
    }

    pub(super) fn insert(&mut self, name: &str, space: Space) {
        if !space.is_hidden() {
            self.ids.insert(name.to_owned(), space.head.id);
        }
        self.touch(space.head.id);
        self.by_id.insert(space.head.id, space);
    }

    /// Gives a hidden space a name that is free.
    pub(super) fn reveal(&mut self, name: &str, id: SpaceId) {
        self.ids.insert(name.to_owned(), id);
    }

    pub(super) fn name(&self, id: SpaceId) -> &str {
        self.ids.iter().find(|(_, other)| **other == id).map_or("", |(name, _)| name)
    }

    /// All spaces by id, with the hidden ones.
    pub(super) fn all(&self) -> impl Iterator<Item = &Space> {
        self.by_id.values()
    }

    pub(super) fn note_upkeep(&mut self, id: SpaceId) {
        if self.get(id).needs_upkeep() {
            self.upkeep.insert(id);
        }
    }

    pub(super) fn take_upkeep(&mut self) -> BTreeSet<SpaceId> {
        let mut ids = std::mem::take(&mut self.upkeep);
        ids.retain(|&id| self.get(id).needs_upkeep());
        ids
    }

    pub(super) fn need_upkeep(&self) -> bool {
        self.upkeep.iter().any(|&id| self.get(id).needs_upkeep())
    }

    /// The first space that has something to free.
    pub(super) fn with_garbage(&self) -> Option<SpaceId> {
        self.upkeep.iter().copied().find(|&id| self.get(id).has_garbage())
    }

    /// The gauges of the fullest spaces.
    pub(super) fn gauges(&self) -> impl Iterator<Item = (String, u64)> {
        let mut all =
            Vec::from_iter(self.ids.iter().map(|(name, id)| (name, self.get(*id).usage())));
        all.sort_by_key(|(_, usage)| Reverse(usage.urgency()));
        all.into_iter().take(REPORTED_SPACES).flat_map(|(name, usage)| usage.to_gauges(name))
    }

    pub(super) fn heads(&self) -> Vec<SpaceHead> {
        self.by_id.values().map(|space| space.head).collect()
    }
}

impl Service {
    pub(super) fn check_creator(&self, client: u32) -> Result<(), Error> {
        require(client, client == 0 || self.head.settings.creators.includes(client), Action::Create)
    }

    pub(super) fn create_space(
        &mut self,
        client: u32,
        name: &str,
        mut options: SpaceOptions,
    ) -> Result<Answer, Error> {
        self.check_creator(client)?;
        if self.spaces.find(name).is_some() {
            return Err(Error::Exists(Taken::Space(name.to_owned())));
        }
        if let Who::Only(administrators) = &mut options.administer {
            administrators.insert(client);
        }
        let has_default_rights = self.rules.tracks_default_rights && options.admits_only(client);
        let id =
            self.add_space(name, options, self.rules.has_retention.then(Retention::default))?;
        self.spaces.get_mut(id).origin.has_default_rights = has_default_rights;
        self.begin_above_floor((id, name));
        Ok(Answer::Space(self.spaces.get(id).info(name)))
    }

    pub(super) fn add_space(
        &mut self,
        name: &str,
        options: SpaceOptions,
        retention: Option<Retention>,
    ) -> Result<SpaceId, Error> {
        if self.spaces.by_id.len() >= MAX_SPACES {
            return Err(Error::Full(Capacity::Spaces, MAX_SPACES as u64));
        }
        self.admit_bytes(name.len() as u64 + options_bytes(&options, 0))?;
        self.head.last_space += 1;
        let id = self.head.last_space;
        let item = self.store.insert(&Item::Space(name, Cow::Borrowed(&options)));
        let oldest = self.revision_floor;
        let head = SpaceHead { id, item, revision: oldest + 1, oldest, last_number: 0 };
        self.spaces.insert(name, Space { retention, ..Space::new(head, options) });
        Ok(id)
    }

    pub(super) fn change_space(
        &mut self,
        client: u32,
        (id, name): (SpaceId, &str),
        options: SpaceOptions,
    ) -> Result<Answer, Error> {
        self.admit_options(client, id, &options)?;
        Ok(Answer::Space(self.apply_options((id, name), options)))
    }

    /// Checks that the client may give a space these options, and makes room for them.
    pub(super) fn admit_options(
        &mut self,
        client: u32,
        id: SpaceId,
        options: &SpaceOptions,
    ) -> Result<(), Error> {
        self.rights(id, client).to_administer()?;
        if options.bytes > self.spaces.get(id).options.bytes {
            self.check_creator(client)?;
        }
        let space = self.spaces.get(id);
        let indexed = space.entries.len() + space.history.mass_entries as usize;
        let [old, new] = [&space.options, options].map(|it| options_bytes(it, indexed));
        if new > old {
            self.admit_bytes(new - old)?;
        }
        Ok(())
    }

    /// Replaces the options, and tells the waits and watches that they concern.
    pub(super) fn apply_options(
        &mut self,
        (id, name): (SpaceId, &str),
        options: SpaceOptions,
    ) -> SpaceInfo {
        let space = self.spaces.get_mut(id);
        space.origin.has_default_rights &= space.options.rights() == options.rights();
        self.replace_options((id, name), options);
        let space = self.spaces.get(id);
        // Clients that have lost a right learn it now, not with the next change.
        self.queues.wake(space.queues.all());
        let (info, now) = (space.info(name), Position::after(space.head.revision));
        for watch in space.watches.all() {
            if !info.options.read.includes(watch.client) {
                self.alert(watch, now);
            }
        }
        info
    }

    pub(super) fn replace_options(&mut self, (id, name): (SpaceId, &str), options: SpaceOptions) {
        let space = self.spaces.get_mut(id);
        self.store.remove(space.head.item);
        space.head.item = self.store.insert(&Item::Space(name, Cow::Borrowed(&options)));
        space.entries.track_age(options.drop_oldest);
        space.options = options;
        self.retain_history(id, 0);
    }

    /// Deletes a space whose entries and revisions no other space takes over.
    pub(super) fn delete_for_good(&mut self, id: SpaceId, name: &str) -> Answer {
        self.keep_floor((id, name));
        self.delete_space(id, name)
    }

    pub(super) fn delete_space(&mut self, id: SpaceId, name: &str) -> Answer {
        for handle in self.tickets.of_leases(id, LeaseId::MIN..=LeaseId::MAX) {
            self.close(handle);
            self.announce(handle);
        }
        self.leases.remove_all(&mut self.store, id);
        self.end_hold(id);
        self.spaces.ids.remove(name);
        self.warned_us.remove(&id);
        self.retire(id);
        Answer::Done
    }

    /// Frees a space that has no name, leases or tickets. With large limits, that takes steps.
    pub(super) fn retire(&mut self, id: SpaceId) {
        let space = self.spaces.get_mut(id);
        space.forget(&mut self.store, Revision::MAX);
        match &mut space.retention {
            Some(retention) => {
                retention.is_deleted = true;
                self.spaces.note_upkeep(id);
            }
            None => self.discard_space(id),
        }
    }

    /// Frees what is left of a deleted space that has no history.
    pub(super) fn discard_space(&mut self, id: SpaceId) {
        self.spaces.touch(id);
        let space = self.spaces.by_id.remove(&id).expect("the space exists");
        self.spaces.upkeep.remove(&id);
        space.entries.discard(&mut self.store);
        self.store.remove(space.head.item);
        space.protected.inspect(|protected| _ = self.store.remove(protected.item));
    }

    pub(super) fn forget(&mut self, id: SpaceId, revision: Revision) -> Result<Answer, Error> {
        let (kept, space) = (self.kept_revision_bytes(), self.spaces.get_mut(id));
        space.check_exists(revision)?;
        let asked = space.retention.as_mut().and_then(|retention| retention.asked.as_mut());
        let is_new =
            asked.filter(|asked| **asked < revision).map(|asked| *asked = revision).is_some();
        let has_cut = revision == space.head.oldest && space.cut_oldest(kept);
        if revision > space.head.oldest || !(is_new || has_cut) {
            space.check_kept(revision.saturating_sub(1))?;
            space.forget(&mut self.store, revision);
            space.cut_oldest(kept);
        }
        self.spaces.note_upkeep(id);
        Ok(Answer::Done)
    }

    pub(super) fn list_spaces(&self, client: u32, after: Option<&str>) -> Answer {
        let (mut spaces, mut bytes) = (Vec::new(), 0);
        let all = self.spaces.ids.range::<str, _>((after.map_or(Unbounded, Excluded), Unbounded));
        for (name, &id) in all.filter(|(_, id)| self.rights(**id, client).to_use().is_ok()) {
            if bytes >= self.sizes.page_bytes {
                return Answer::Spaces { spaces, more: true };
            }
            let info = self.spaces.get(id).info(name);
            bytes += codec::size(&info);
            spaces.push(info);
        }
        Answer::Spaces { spaces, more: false }
    }
}
