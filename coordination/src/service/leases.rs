//! Leases: their table, the requests about them, and what happens when one ends.

mod invariants;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};

use protocol::canary::{Canary, broken};
use serde::{Deserialize, Serialize};

use super::Service;
use super::budget::Budget;
use super::execution::{Run, check_total};
use super::footprint::{ITEM_BYTES, LEASE_CHARGE};
use super::items::{Doomed, Item};
use super::protection::Caller;
use super::rights::Rights;
use super::space::SpaceId;
use super::store::{ItemId, Store};
use super::tickets::State;
use crate::level::lease_limit;
use crate::limits::{
    EXAMINED_PER_REQUEST, LEASES_PER_BUNDLE, LEASES_PER_CLIENT, LEASES_PER_PAGE, MAX_TTL_MS,
};
use crate::validation::at_most;
use crate::{Answer, Capacity, Error, Key, LeaseId, LeaseInfo, Measure, Taken, codec};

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

    pub(super) fn remove_all(&mut self, store: &mut Store, space: SpaceId) {
        for (number, _) in Vec::from_iter(self.of_space(space, None)) {
            self.remove(store, space, number);
        }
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
    /// Checks that a client may have `more` leases, once so many of its own are `ending`.
    pub(super) fn check_lease_limit(
        &self,
        space: SpaceId,
        owner: u32,
        more: usize,
        ending: usize,
    ) -> Result<(), Error> {
        // A client that can only read must not be able to fill the service.
        let rights = self.rights(space, owner);
        let has_many = self.rules.has_many_leases && (rights.add || rights.administer);
        let most = self.capacity().filter(|_| has_many).map_or(LEASES_PER_CLIENT, lease_limit);
        let fits = self.leases.per_owner.get(&owner).unwrap_or(&0) + more <= most + ending;
        if fits { Ok(()) } else { Err(Error::Full(Capacity::Leases, most as u64)) }
    }

    pub(super) fn create_lease(
        &mut self,
        space: SpaceId,
        owner: u32,
        number: Option<LeaseId>,
        ttl_ms: u64,
    ) -> Result<Answer, Error> {
        check_total(&self.store, self.rules)?;
        self.check_lease_limit(space, owner, 1, 0)?;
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
        let lease = Lease { created: self.order, owner, ttl_ms, ends_us: 0 };
        Answer::Lease(self.store_lease(space, number, lease, ttl_ms))
    }

    /// Adds a lease to the hidden space of an import, where it does not run out.
    pub(super) fn hold_lease(&mut self, space: SpaceId, owner: u32, number: LeaseId, ttl_ms: u64) {
        let lease = Lease { created: self.order, owner, ttl_ms, ends_us: 0 };
        self.store_lease(space, number, lease, MAX_TTL_MS);
    }

    pub(super) fn start_held_leases(&mut self, space: SpaceId) {
        for (number, lease) in Vec::from_iter(self.leases.of_space(space, None)) {
            self.renew(space, number, lease);
        }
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
        Ok(Answer::Lease(self.renew(space, number, lease)))
    }

    /// L4: judges each lease as a request of its own would, and then renews those that pass.
    pub(super) fn keep_leases(
        &mut self,
        space: SpaceId,
        caller: Caller<'_>,
        numbers: &[LeaseId],
    ) -> Result<Answer, Error> {
        at_most(numbers.len() as u64, LEASES_PER_BUNDLE as u64, Measure::Operations)?;
        let mut work = Budget::of(Measure::Examined, EXAMINED_PER_REQUEST);
        let mut judged = Vec::with_capacity(numbers.len());
        for &number in numbers {
            let Ok(lease) = self.leases.get(space, number) else { continue };
            let is_allowed = self.may_renew(space, caller, (number, lease), &mut work)?;
            judged.push((number, lease, is_allowed || broken(Canary::L4AnyLease)));
        }
        let leases = judged.into_iter().map(|(number, lease, is_allowed)| match is_allowed {
            true => self.renew(space, number, lease),
            false => LeaseInfo { ttl_ms: 0, ..self.lease_info((number, lease)) },
        });
        Ok(Answer::Leases { leases: leases.collect(), more: false })
    }

    fn renew(&mut self, space: SpaceId, number: LeaseId, lease: Lease) -> LeaseInfo {
        self.leases.remove(&mut self.store, space, number);
        self.store_lease(space, number, lease, lease.ttl_ms)
    }

    fn store_lease(
        &mut self,
        space: SpaceId,
        number: LeaseId,
        mut lease: Lease,
        left_ms: u64,
    ) -> LeaseInfo {
        lease.ends_us = self.head.clock_us.saturating_add(left_ms.saturating_mul(1000));
        let item = self.store.insert(&Item::Lease(space, number, lease));
        self.leases.index(space, number, item, lease);
        self.lease_info((number, lease))
    }

    pub(super) fn lease_info(&self, (number, lease): (LeaseId, Lease)) -> LeaseInfo {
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

    /// L5: the lease, if it exists and the caller may renew it. The result holds no clock.
    pub(super) fn renewable_lease(
        &self,
        space: SpaceId,
        caller: Caller<'_>,
        number: LeaseId,
        work: &mut Budget,
    ) -> Result<Option<LeaseInfo>, Error> {
        let Ok(lease) = self.leases.get(space, number) else { return Ok(None) };
        let is_allowed = self.may_renew(space, caller, (number, lease), work)?;
        Ok(is_allowed.then(|| LeaseInfo { left_ms: 0, ..self.lease_info((number, lease)) }))
    }

    fn may_renew(
        &self,
        space: SpaceId,
        caller: Caller<'_>,
        (number, lease): (LeaseId, Lease),
        work: &mut Budget,
    ) -> Result<bool, Error> {
        let has_right = lease.owner == caller.client || self.rights(space, caller.client).add;
        Ok(has_right && self.may_use_lease(space, caller, number, work)?)
    }

    /// L8: whether the next batch ends a lease, even if it is only a tick.
    pub(super) fn has_leases_to_expire(&self) -> bool {
        self.rules.expires_without_request
            && self.leases.next_end_us().is_some_and(|end_us| end_us <= self.head.clock_us)
    }

    pub(super) fn expire_without_request(&mut self) {
        if !self.has_leases_to_expire() {
            return;
        }
        self.footprint_before = self.measure().all();
        self.is_between_requests = true;
        self.expire_leases();
        self.serve_waits();
        self.is_between_requests = false;
        self.settle();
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
