//! Encrypted spaces: the id of their key, their policy, and the checks of an envelope (S3, A1, A2,
//! A4, A8). The service never sees a key, a value or a user.

use std::collections::BTreeSet;

use bytes::Bytes;
use protocol::canary::{Canary, broken};

use super::Service;
use super::budget::Budget;
use super::footprint::ITEM_BYTES;
use super::items::Item;
use super::rights::require;
use super::space::{Space, SpaceId};
use super::store::ItemId;
use crate::limits::{EXAMINED_PER_REQUEST, MAX_POLICY_BYTES};
use crate::validation::at_most;
use crate::{
    Action, ENCRYPTION_BYTES, Envelope, Error, Key, KeyId, LeaseChange, LeaseId, Measure,
    Objection, Operation, Protection, Put, SpaceRequest, Stamp, codec,
};

/// Who sends a request, and its envelope.
#[derive(Clone, Copy)]
pub(super) struct Caller<'a> {
    pub(super) client: u32,
    pub(super) envelope: Option<&'a Envelope>,
}

/// What an encrypted space has in addition.
#[derive(Clone, Copy)]
pub(super) struct Protected {
    pub(super) key: KeyId,
    pub(super) stamp: Stamp,
    /// The item with the key's id and the policy.
    pub(super) item: ItemId,
}

impl Space {
    /// What each value has beyond the limit of an entry.
    pub(super) fn overhead(&self) -> usize {
        self.protected.map_or(0, |_| ENCRYPTION_BYTES)
    }

    /// Whether each key of a lease is in one of the ascending ranges.
    fn has_lease_within(
        &self,
        lease: LeaseId,
        ranges: &[(Key, Option<Key>)],
        work: &mut Budget,
    ) -> Result<bool, Error> {
        let mut from = &Key::default();
        while let Some(key) = self.entries.first_of_lease(lease, from) {
            work.spend(1)?;
            match ranges[..ranges.partition_point(|(start, _)| start <= key)].last() {
                Some((_, None)) => break,
                Some((_, Some(end))) if key < end => from = end,
                _ => return Ok(false),
            }
        }
        Ok(true)
    }
}

fn add_leases(operations: &[Operation], leases: &mut BTreeSet<LeaseId>) {
    for operation in operations {
        match operation {
            Operation::Put(Put { lease: LeaseChange::Set(lease), .. }) => _ = leases.insert(*lease),
            Operation::Batch(inner) => {
                add_leases(&inner.then, leases);
                add_leases(&inner.otherwise, leases);
            }
            _ => {}
        }
    }
}

impl Service {
    /// Gives a space its key before anything is written there.
    pub(crate) fn encrypt_new_space(&mut self, name: &str, key: KeyId) {
        self.protect(self.spaces.find(name).expect("the space was just created"), key, &[]);
    }

    /// The encrypted spaces, each with its key.
    pub fn encrypted_spaces(&self) -> Vec<(String, KeyId)> {
        let named =
            |space: &Space| Some((self.spaces.name(space.head.id).into(), space.protected?.key));
        self.spaces.all().filter(|space| !space.is_hidden()).filter_map(named).collect()
    }

    /// Sets the key and the policy of a space.
    pub(super) fn protect(&mut self, id: SpaceId, key: KeyId, policy: &[u8]) {
        let item = self.store.insert(&Item::Protection(id, key, policy));
        let new = Protected { key, stamp: Stamp::of(policy), item };
        if let Some(old) = self.spaces.get_mut(id).protected.replace(new) {
            self.store.remove(old.item);
        }
    }

    /// The stored policy of a space. It is empty if there is none.
    pub(super) fn policy(&self, id: SpaceId) -> &[u8] {
        let Some(Protected { item, .. }) = self.spaces.get(id).protected else { return &[] };
        match codec::parse(self.store.get(item)) {
            Some(Item::Protection(_, _, policy)) => policy,
            _ => unreachable!("item {item} has a policy"),
        }
    }

    pub(super) fn protection(&self, id: SpaceId, with_policy: bool) -> Option<Protection> {
        let policy = Bytes::copy_from_slice(if with_policy { self.policy(id) } else { &[] });
        Some(Protection { key: self.spaces.get(id).protected?.key, policy })
    }

    /// S3 and A2: the request must name the space's key, and any stamp must be the present one.
    pub(super) fn check_envelope(&self, id: SpaceId, caller: Caller<'_>) -> Result<(), Error> {
        let objection = match (&self.spaces.get(id).protected, caller.envelope) {
            (None, None) => return Ok(()),
            _ if broken(Canary::S3AnyKey) => return Ok(()),
            (Some(_), None) => Objection::NoKey,
            (None, Some(_)) => Objection::NotEncrypted,
            (Some(own), Some(it)) if own.key.counter > it.key.counter => Objection::NewerKey,
            (Some(own), Some(it)) if own.key != it.key => Objection::OtherKey,
            _ if broken(Canary::A2AnyStamp) => return Ok(()),
            (Some(own), Some(it)) if it.guard.stamp.is_some_and(|stamp| stamp != own.stamp) => {
                Objection::OldPolicy
            }
            _ => return Ok(()),
        };
        Err(objection.to_error(caller.client))
    }

    /// A8: whoever uses a lease decides when its keys end.
    pub(super) fn check_leases(
        &self,
        id: SpaceId,
        caller: Caller<'_>,
        request: &SpaceRequest,
    ) -> Result<(), Error> {
        let writable = caller.envelope.and_then(|it| it.guard.writable.as_ref());
        let Some(writable) = writable.filter(|_| !broken(Canary::A8AnyLease)) else {
            return Ok(());
        };
        let mut leases = BTreeSet::new();
        match request {
            SpaceRequest::Keep(lease) | SpaceRequest::End(lease) => _ = leases.insert(*lease),
            SpaceRequest::Batch(batch) => {
                add_leases(&batch.then, &mut leases);
                add_leases(&batch.otherwise, &mut leases);
            }
            SpaceRequest::Wait { then, .. } => add_leases(then, &mut leases),
            _ => {}
        }
        let mut work = Budget::of(Measure::Examined, EXAMINED_PER_REQUEST);
        leases.into_iter().try_for_each(|lease| {
            let is_within = self.spaces.get(id).has_lease_within(lease, writable, &mut work)?;
            require(caller.client, is_within, Action::Take)
        })
    }

    /// The same for one lease of a bundle.
    pub(super) fn may_use_lease(
        &self,
        id: SpaceId,
        caller: Caller<'_>,
        lease: LeaseId,
        work: &mut Budget,
    ) -> Result<bool, Error> {
        let writable = caller.envelope.and_then(|it| it.guard.writable.as_ref());
        writable
            .map_or(Ok(true), |ranges| self.spaces.get(id).has_lease_within(lease, ranges, work))
    }

    /// A1: the stamp shows that the caller knows the policy that it replaces.
    pub(super) fn replace_policy(
        &mut self,
        id: SpaceId,
        caller: Caller<'_>,
        policy: &[u8],
    ) -> Result<(), Error> {
        self.rights(id, caller.client).to_take()?;
        if caller.envelope.is_none_or(|it| it.guard.stamp.is_none()) {
            return Err(Objection::OldPolicy.to_error(caller.client));
        }
        self.store_policy(id, caller.client, policy)?;
        self.outdate_watches(id);
        Ok(())
    }

    /// A policy that does not grow is stored also by a full service.
    pub(super) fn store_policy(
        &mut self,
        id: SpaceId,
        client: u32,
        policy: &[u8],
    ) -> Result<(), Error> {
        let protected = self.spaces.get(id).protected;
        let key = protected.ok_or_else(|| Objection::NotEncrypted.to_error(client))?.key;
        let length = policy.len().saturating_sub(ENCRYPTION_BYTES);
        at_most(length as u64, MAX_POLICY_BYTES as u64, Measure::Setting)?;
        if let Some(growth @ 1..) = policy.len().checked_sub(self.policy(id).len()) {
            self.admit_bytes(growth as u64)?;
        }
        self.make_room_for(policy.len() as u64 + ITEM_BYTES);
        self.protect(id, key, policy);
        Ok(())
    }
}
