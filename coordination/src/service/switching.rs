//! The end of a copy: the hold on writes (S12), and what becomes of waits and watches (S13).

use std::collections::BTreeMap;

use bytes::Bytes;
use protocol::canary::{Canary, broken};

use super::Service;
use super::copying::check_copier;
use super::items::Item;
use super::space::{Space, SpaceId};
use super::store::ItemId;
use super::tickets::{Handle, Pending, State};
use super::waits::Wait;
use crate::codec::{self, Encoded};
use crate::limits::{HOLD_US, MAX_STEPS};
use crate::{
    ENCRYPTION_BYTES, Error, Grant, LeaseId, Objection, Operation, Position, Put, SpaceRequest,
    StoredValue, Subject,
};

/// The latest hold of a space whose conversion is running.
#[derive(Clone, Copy)]
pub(super) struct Hold {
    pub(super) item: ItemId,
    /// It ends when the lease clock reaches this.
    pub(super) ends_us: u64,
}

impl Wait {
    /// Its only operation, if it is like the wait for a lock: it neither tests nor returns a value.
    fn lone_put(&self) -> Option<Put> {
        let tests_values = self.tests.iter().any(|test| matches!(test.subject, Subject::Value(_)));
        match <[Operation; 1]>::try_from(self.then.decode()) {
            Ok([Operation::Put(put)]) if !put.old && !tests_values => Some(put),
            _ => None,
        }
    }

    /// Its operations with that put's value under the new key.
    fn resealed(&self, space: &Space, value: &Bytes) -> Option<Encoded<Vec<Operation>>> {
        let mut put = self.lone_put()?;
        let content = put.content.as_mut();
        let content = content.filter(|old| space.resealed_len(&old.value) == value.len())?;
        if !broken(Canary::S13OldValue) {
            content.value = value.clone();
        }
        Some(Encoded::new(&vec![put.into()]))
    }
}

impl Service {
    pub(super) fn is_held(&self, id: SpaceId) -> bool {
        let lasts =
            |hold: Hold| self.head.clock_us < hold.ends_us || broken(Canary::S12EndlessHold);
        self.spaces.get(id).hold.is_some_and(lasts)
    }

    /// A hold that is in force does not become longer.
    pub(super) fn begin_hold(&mut self, id: SpaceId) {
        if !self.is_held(id) {
            self.end_hold(id);
            let ends_us = self.head.clock_us.saturating_add(HOLD_US);
            let item = self.store.insert(&Item::Hold(id, ends_us));
            self.spaces.get_mut(id).hold = Some(Hold { item, ends_us });
        }
    }

    /// The space need not exist any more.
    pub(super) fn end_hold(&mut self, id: SpaceId) {
        if let Some(hold) = self.spaces.try_get_mut(id).and_then(|space| space.hold.take()) {
            self.store.remove(hold.item);
        }
    }

    pub(super) fn check_hold(
        &self,
        id: SpaceId,
        client: u32,
        request: &SpaceRequest,
    ) -> Result<(), Error> {
        let is_refused = self.is_held(id)
            && match request {
                SpaceRequest::Batch(batch) => !batch.only_reads(),
                SpaceRequest::Wait { .. } => true,
                SpaceRequest::Keep(_) => broken(Canary::S12HoldsRenewals),
                _ => false,
            };
        if is_refused { Err(Objection::Held.to_error(client)) } else { Ok(()) }
    }

    /// The tickets of a space. Its waits are in the order of their arrival.
    fn tickets_by_item(&self, id: SpaceId) -> BTreeMap<ItemId, Handle> {
        let all = self.tickets.of_leases(id, LeaseId::MIN..=LeaseId::MAX);
        all.into_iter().map(|handle| (self.tickets.item(handle), handle)).collect()
    }

    /// The values of the waits that can keep their places, as far as they fit into a page.
    pub(super) fn values_of_waits(&self, id: SpaceId, client: u32) -> Vec<StoredValue> {
        let mut room = self.sizes.page_bytes;
        let value = |(item, handle): (ItemId, Handle)| {
            let State::Waiting(wait) = &self.tickets.get(handle).state else { return None };
            check_copier(client, handle.client).ok()?;
            let Put { key, numbered, content, .. } = wait.lone_put()?;
            let content = content?;
            let stored =
                StoredValue { item, key, numbered, secret: content.secret, value: content.value };
            room = room.checked_sub(codec::size(&stored) + ENCRYPTION_BYTES)?;
            Some(stored)
        };
        self.tickets_by_item(id).into_iter().filter_map(value).take(MAX_STEPS).collect()
    }

    /// Gives all tickets to the copy. None vanishes, because its client would give up its lease.
    pub(super) fn move_tickets(
        &mut self,
        (hidden, target): (SpaceId, SpaceId),
        client: u32,
        values: &[(ItemId, Bytes)],
    ) {
        let values = BTreeMap::from_iter(values.iter().cloned());
        let revision = self.spaces.get(target).head.revision;
        let mut tickets = Vec::from_iter(self.tickets_by_item(target));
        if broken(Canary::S13AnyOrder) {
            tickets.reverse();
        }
        for (item, handle) in tickets {
            let mut pending = self.close(handle);
            let value = values.get(&item).filter(|_| check_copier(client, handle.client).is_ok());
            match &mut pending.state {
                State::Granted(_) => {}
                State::Watching(watch) => {
                    watch.end_for_new_key(Position::after(revision));
                    self.announce(handle);
                }
                State::Waiting(wait) => {
                    if let Some(then) =
                        value.and_then(|it| wait.resealed(self.spaces.get(target), it))
                    {
                        wait.then = then;
                    } else {
                        let outcome = Err(Objection::NewerKey.to_error(handle.client));
                        let lease = pending.lease;
                        let grant = Grant { ticket: handle.ticket, lease, revision, outcome };
                        pending.state = State::Granted(Encoded::new(&grant));
                        self.announce(handle);
                    }
                }
            }
            self.open(handle, Pending { space: hidden, ..pending });
        }
    }
}
