//! The table of all waits, grants and watches, and the limits for each client.
//!
//! Each has a ticket of its client, and belongs to a lease.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::Service;
use super::execution::check_total;
use super::footprint::ITEM_BYTES;
use super::items::Item;
use super::lanes::Run;
use super::space::SpaceId;
use super::store::{ItemId, Store};
use super::waits::Wait;
use super::watches::Watch;
use crate::codec::Encoded;
use crate::limits::{
    WAITING_BYTES_PER_CLIENT, WAITS_PER_CLIENT, WAITS_PER_KEY, WATCHES_PER_CLIENT, WATCHES_PER_KEY,
};
use crate::{Answer, Capacity, Error, Grant, LeaseId, Taken, Ticket, codec};

pub(super) const TOO_MANY_BYTES: Error =
    Error::Full(Capacity::WaitingBytes, WAITING_BYTES_PER_CLIENT as u64);

/// A ticket, and whose it is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Handle {
    pub(super) client: u32,
    pub(super) ticket: Ticket,
}

impl Handle {
    fn first_of(client: u32) -> Handle {
        Handle { client, ticket: Ticket { run: 0, number: 0 } }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Pending {
    pub(super) space: SpaceId,
    pub(super) lease: LeaseId,
    /// The order number of the last collect that has sent something of it, or 0.
    pub(super) sent_at: u64,
    pub(super) state: State,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum State {
    Waiting(Wait),
    Granted(Encoded<Grant>),
    Watching(Watch),
}

#[derive(Default)]
pub(super) struct Tickets {
    /// The item of a waiting batch is never replaced, so its id tells the order of arrival.
    all: BTreeMap<Handle, (ItemId, Pending)>,
    by_lease: BTreeSet<(SpaceId, LeaseId, Handle)>,
    /// The sum of [`Pending::charge`].
    pub(super) charge: u64,
}

impl Tickets {
    pub(super) fn contains(&self, handle: Handle) -> bool {
        self.all.contains_key(&handle)
    }

    pub(super) fn get(&self, handle: Handle) -> &Pending {
        &self.all[&handle].1
    }

    pub(super) fn item(&self, handle: Handle) -> ItemId {
        self.all[&handle].0
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (Handle, &Pending)> {
        self.all.iter().map(|(handle, (_, pending))| (*handle, pending))
    }

    pub(super) fn of_client(&self, client: u32) -> impl Iterator<Item = (Handle, &Pending)> {
        let from = self.all.range(Handle::first_of(client)..);
        let own = from.take_while(move |(handle, _)| handle.client == client);
        own.map(|(handle, (_, pending))| (*handle, pending))
    }

    pub(super) fn of_run(&self, (client, run): Run) -> impl Iterator<Item = (Handle, &Pending)> {
        let handle = |number| Handle { client, ticket: Ticket { run, number } };
        self.all.range(handle(0)..=handle(u64::MAX)).map(|(handle, (_, it))| (*handle, it))
    }

    pub(super) fn of_leases(&self, space: SpaceId, leases: RangeInclusive<LeaseId>) -> Vec<Handle> {
        let from = self.by_lease.range((space, *leases.start(), Handle::first_of(0))..);
        let inside = from.take_while(|(id, lease, _)| *id == space && leases.contains(lease));
        inside.map(|(.., handle)| *handle).collect()
    }

    /// The bytes that a client may still add.
    pub(super) fn room(&self, store: &Store, client: u32) -> usize {
        let sizes = self.of_client(client).map(|(handle, _)| store.get(self.all[&handle].0).len());
        WAITING_BYTES_PER_CLIENT.saturating_sub(sizes.sum())
    }

    /// Changes how far a grant or watch was sent.
    pub(super) fn update(
        &mut self,
        store: &mut Store,
        handle: Handle,
        f: impl FnOnce(&mut Pending),
    ) {
        let (item, pending) = self.all.get_mut(&handle).expect("the ticket exists");
        f(pending);
        store.remove(*item);
        *item = store.insert(&Item::Ticket(handle, Cow::Borrowed(pending)));
    }
}

impl Service {
    /// The tickets of a client whose runs no lane follows.
    pub(super) fn outside_lanes(&self, client: u32) -> impl Iterator<Item = (Handle, &Pending)> {
        self.tickets.of_client(client).filter(|(handle, _)| self.lanes.of(*handle).is_none())
    }

    /// Checks the ticket and the lease of a new wait or watch.
    pub(super) fn check_ticket(
        &self,
        handle: Handle,
        space: SpaceId,
        lease: LeaseId,
    ) -> Result<(), Error> {
        self.leases.get(space, lease)?;
        let taken = Error::Exists(Taken::Ticket(handle.ticket.number));
        if self.tickets.contains(handle) { Err(taken) } else { Ok(()) }
    }

    /// Begins a wait or watch, if its client has room for it.
    pub(super) fn admit(&mut self, handle: Handle, new: Pending) -> Result<Answer, Error> {
        check_total(&self.store, self.rules)?;
        let is_watch = |pending: &Pending| matches!(pending.state, State::Watching(_));
        let (what, of_process, of_key) = match is_watch(&new) {
            true => (Capacity::Watches, WATCHES_PER_CLIENT, WATCHES_PER_KEY),
            false => (Capacity::Waits, WAITS_PER_CLIENT, WAITS_PER_KEY),
        };
        let check = |tickets: &mut dyn Iterator<Item = (Handle, &Pending)>, most| {
            let alike = tickets.filter(|(_, other)| is_watch(other) == is_watch(&new));
            if alike.count() < most { Ok(()) } else { Err(Error::Full(what, most as u64)) }
        };
        if self.lanes.of(handle).is_some() {
            check(&mut self.tickets.of_run((handle.client, handle.ticket.run)), of_process)?;
            check(&mut self.tickets.of_client(handle.client), of_key)?;
        } else {
            check(&mut self.outside_lanes(handle.client), of_process)?;
        }
        if codec::size(&new) > self.tickets.room(&self.store, handle.client) {
            return Err(TOO_MANY_BYTES);
        }
        self.admit_bytes(new.charge() + codec::size(&new) as u64 + ITEM_BYTES)?;
        self.open(handle, new);
        Ok(Answer::Pending)
    }

    pub(super) fn open(&mut self, handle: Handle, pending: Pending) {
        let item = self.store.insert(&Item::Ticket(handle, Cow::Borrowed(&pending)));
        self.index_ticket(handle, item, pending);
    }

    /// Enters a stored ticket into the indexes.
    pub(super) fn index_ticket(&mut self, handle: Handle, item: ItemId, pending: Pending) {
        let space = self.spaces.get_mut(pending.space);
        match &pending.state {
            State::Waiting(wait) => self.queues.join(space, handle, item, wait),
            State::Watching(watch) => space.watches.add(&handle, &watch.range),
            State::Granted(_) => {}
        }
        self.tickets.charge += pending.charge();
        self.tickets.by_lease.insert((pending.space, pending.lease, handle));
        self.tickets.all.insert(handle, (item, pending));
    }

    /// Removes a wait, grant or watch. Entries that were held for it are gone for good.
    pub(super) fn close(&mut self, handle: Handle) -> Pending {
        let (item, pending) = self.tickets.all.remove(&handle).expect("the ticket exists");
        self.tickets.charge -= pending.charge();
        self.tickets.by_lease.remove(&(pending.space, pending.lease, handle));
        self.store.remove(item);
        let space = self.spaces.get_mut(pending.space);
        match &pending.state {
            State::Waiting(wait) => self.queues.leave(space, handle, item, wait),
            State::Watching(watch) => space.watches.remove(&handle, &watch.range),
            State::Granted(_) => {
                let held = space.entries.held_for(handle);
                self.release_held(pending.space, &held);
            }
        }
        pending
    }

    pub(super) fn cancel(&mut self, handle: Handle, give_back: bool) -> Answer {
        if !self.tickets.contains(handle) {
            return Answer::Cancelled(None);
        }
        let space = self.tickets.get(handle).space;
        if give_back {
            self.give_back(space, handle);
        }
        let state = self.close(handle).state;
        self.commit_if_changed(space);
        Answer::Cancelled(match state {
            State::Granted(grant) => Some(grant.decode()),
            _ => None,
        })
    }
}
