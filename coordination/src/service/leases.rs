//! Leases: their table, the requests about them, and what happens when one ends.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};

use protocol::canary::{Canary, broken};
use serde::{Deserialize, Serialize};

use super::Service;
use super::execution::{Run, check_total};
use super::footprint::{ITEM_BYTES, LEASE_CHARGE};
use super::items::{Doomed, Item};
use super::rights::Rights;
use super::space::SpaceId;
use super::store::{ItemId, Store};
use super::tickets::State;
use crate::limits::{LEASES_PER_CLIENT, LEASES_PER_PAGE};
use crate::{Answer, Capacity, Error, Key, LeaseId, LeaseInfo, Taken, codec};

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Lease {
    created: u64,
    owner: u32,
    ttl_ms: u64,
    /// It ends when the lease clock reaches this.
    ends_us: u64,
}

#[derive(Default)]
pub(super) struct Leases {
    all: BTreeMap<(SpaceId, LeaseId), (ItemId, Lease)>,
    by_end: BTreeSet<(u64, SpaceId, LeaseId)>,
    per_owner: BTreeMap<u32, usize>,
}

impl Leases {
    pub(super) fn get(&self, space: SpaceId, number: LeaseId) -> Result<Lease, Error> {
        self.all.get(&(space, number)).map(|(_, lease)| *lease).ok_or(Error::Expired(number))
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Checks that a client may have this many more leases.
    pub(super) fn check_room(&self, owner: u32, more: usize) -> Result<(), Error> {
        let fits = self.per_owner.get(&owner).unwrap_or(&0) + more <= LEASES_PER_CLIENT;
        if fits { Ok(()) } else { Err(Error::Full(Capacity::Leases, LEASES_PER_CLIENT as u64)) }
    }

    pub(super) fn count_of(&self, space: SpaceId, owner: u32) -> usize {
        self.of_space(space, None).filter(|(_, lease)| lease.owner == owner).count()
    }

    /// Enters a stored lease into the indexes.
    pub(super) fn index(&mut self, space: SpaceId, number: LeaseId, item: ItemId, lease: Lease) {
        self.all.insert((space, number), (item, lease));
        self.by_end.insert((lease.ends_us, space, number));
        *self.per_owner.entry(lease.owner).or_default() += 1;
    }

    pub(super) fn remove(&mut self, store: &mut Store, space: SpaceId, number: LeaseId) {
        let Some((item, lease)) = self.all.remove(&(space, number)) else { return };
        self.by_end.remove(&(lease.ends_us, space, number));
        *self.per_owner.entry(lease.owner).or_default() -= 1;
        store.remove(item);
    }

    /// Gives all leases of a space to another, as they are.
    pub(super) fn move_all(&mut self, store: &mut Store, from: SpaceId, to: SpaceId) {
        for (number, lease) in Vec::from_iter(self.of_space(from, None)) {
            self.remove(store, from, number);
            self.index(to, number, store.insert(&Item::Lease(to, number, lease)), lease);
        }
    }

    pub(super) fn of_space(
        &self,
        space: SpaceId,
        after: Option<LeaseId>,
    ) -> impl Iterator<Item = (LeaseId, Lease)> {
        let start = after.map_or(Included((space, LeaseId::MIN)), |after| Excluded((space, after)));
        let leases = self.all.range((start, Included((space, LeaseId::MAX))));
        leases.map(|((_, number), (_, lease))| (*number, *lease))
    }

    pub(super) fn last_end_us(&self) -> Option<u64> {
        self.by_end.last().map(|(ends_us, ..)| *ends_us)
    }

    pub(super) fn next_end_us(&self) -> Option<u64> {
        self.by_end.first().map(|(ends_us, ..)| *ends_us)
    }
}

impl Service {
    pub(super) fn create_lease(
        &mut self,
        space: SpaceId,
        owner: u32,
        number: Option<LeaseId>,
        ttl_ms: u64,
    ) -> Result<Answer, Error> {
        check_total(&self.store, self.rules)?;
        self.leases.check_room(owner, 1)?;
        self.admit_bytes(LEASE_CHARGE + ITEM_BYTES)?;
        let taken = |number| self.leases.get(space, number).is_ok();
        let number = match number {
            Some(number) if taken(number) => return Err(Error::Exists(Taken::Lease(number))),
            Some(number) => number,
            None => loop {
                self.head.last_lease += 1;
                if !taken(self.head.last_lease) {
                    break self.head.last_lease;
                }
            },
        };
        Ok(self.start_lease(space, owner, number, ttl_ms))
    }

    pub(super) fn start_lease(
        &mut self,
        space: SpaceId,
        owner: u32,
        number: LeaseId,
        ttl_ms: u64,
    ) -> Answer {
        self.renew(space, number, Lease { created: self.order, owner, ttl_ms, ends_us: 0 })
    }

    pub(super) fn keep_lease(
        &mut self,
        space: SpaceId,
        rights: Rights,
        number: LeaseId,
    ) -> Result<Answer, Error> {
        let lease = self.leases.get(space, number)?;
        if lease.owner != rights.client {
            rights.to_add()?;
        }
        self.leases.remove(&mut self.store, space, number);
        Ok(self.renew(space, number, lease))
    }

    fn renew(&mut self, space: SpaceId, number: LeaseId, mut lease: Lease) -> Answer {
        lease.ends_us = self.head.clock_us.saturating_add(lease.ttl_ms.saturating_mul(1000));
        let item = self.store.insert(&Item::Lease(space, number, lease));
        self.leases.index(space, number, item, lease);
        Answer::Lease(self.lease_info((number, lease)))
    }

    fn lease_info(&self, (number, lease): (LeaseId, Lease)) -> LeaseInfo {
        let Lease { created, owner, ttl_ms, ends_us } = lease;
        let left_ms = ends_us.saturating_sub(self.head.clock_us) / 1000;
        LeaseInfo { number, created, owner, ttl_ms, left_ms, keys: Vec::new() }
    }

    pub(super) fn show_lease(
        &self,
        space: SpaceId,
        client: u32,
        number: LeaseId,
        with_keys: bool,
    ) -> Result<Answer, Error> {
        let mut info = self.lease_info((number, self.leases.get(space, number)?));
        let mut run = Run::new(space, client, self.room(false));
        let mut view = self.view(space, client, &mut run.work);
        let (entries, rights) = (&view.space.entries, view.rights);
        for key in entries.of_lease(number, None).take_while(|_| with_keys) {
            view.examine(key)?;
            if rights.reads(&view.load(entries.get(key).expect("a lease's keys exist"))?) {
                run.reply.spend(codec::size(key))?;
                info.keys.push(key.clone());
            }
        }
        Ok(Answer::Lease(info))
    }

    /// Like [`Self::show_lease`], with one page of the keys that follow `after`.
    pub(super) fn page_of_lease(
        &self,
        space: SpaceId,
        client: u32,
        number: LeaseId,
        after: Option<Key>,
    ) -> Result<Answer, Error> {
        let mut info = self.lease_info((number, self.leases.get(space, number)?));
        let (mut run, mut bytes) = (Run::new(space, client, self.room(false)), 0);
        let mut view = self.view(space, client, &mut run.work);
        let (entries, rights) = (&view.space.entries, view.rights);
        for key in entries.of_lease(number, after) {
            view.examine(key)?;
            if rights.reads(&view.load(entries.get(key).expect("a lease's keys exist"))?) {
                bytes += codec::size(key);
                info.keys.push(key.clone());
            }
            if bytes >= self.sizes.page_bytes {
                break;
            }
        }
        Ok(Answer::Lease(info))
    }

    pub(super) fn list_leases(&self, space: SpaceId, after: Option<LeaseId>) -> Answer {
        let mut all = self.leases.of_space(space, after).map(|lease| self.lease_info(lease));
        let leases = all.by_ref().take(LEASES_PER_PAGE).collect();
        Answer::Leases { leases, more: all.next().is_some() }
    }

    pub(super) fn revoke_lease(
        &mut self,
        space: SpaceId,
        rights: Rights,
        number: LeaseId,
    ) -> Result<Answer, Error> {
        let owner = self.leases.get(space, number)?.owner;
        if owner != rights.client {
            rights.to_take_from(owner)?;
        }
        self.end_lease(space, number);
        Ok(Answer::Done)
    }

    /// With large limits, leases that run out together end with several requests.
    pub(super) fn expire_leases(&mut self) {
        let mut ended = 0;
        while let Some(&(ends_us, space, number)) = self.leases.by_end.first()
            && ends_us <= self.head.clock_us
            && ended < self.rules.expired_per_request
        {
            ended += 1 + self.spaces.get(space).entries.count_of_lease(number);
            self.end_lease(space, number);
        }
    }

    /// In one revision, deletes the lease's entries and returns those that its grants had taken.
    pub(super) fn end_lease(&mut self, id: SpaceId, number: LeaseId) {
        self.leases.remove(&mut self.store, id, number);
        self.release_held(id, &self.spaces.get(id).entries.held_of_lease(number));
        let (mass, space) = (self.mass_deletion_keys(id), self.spaces.get_mut(id));
        if mass.is_some_and(|least| space.entries.count_of_lease(number) >= least) {
            space.delete_all(&mut self.store, &Doomed::Lease(number));
        }
        for key in Vec::from_iter(space.entries.of_lease(number, None).cloned()) {
            space.delete(&mut self.store, key);
        }
        for handle in self.tickets.of_leases(id, number..=number) {
            let waits = matches!(self.tickets.get(handle).state, State::Waiting(_));
            if !(waits && broken(Canary::WaitWithoutLease)) {
                self.give_back(id, handle);
                self.close(handle);
                self.announce(handle);
            }
        }
        self.commit_if_changed(id);
    }
}
