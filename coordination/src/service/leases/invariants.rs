//! What holds for the leases between two requests, whatever clients send.
//!
//! Only tests, the simulator and the fuzzers check this list.

use std::collections::BTreeMap;

use super::{Lease, Leases};
use crate::service::Service;
use crate::service::items::Item;
use crate::service::space::Space;
use crate::{LeaseId, Range, codec};

impl Leases {
    pub(in crate::service) fn check_invariants(&self, service: &Service) {
        self.check_table(service);
        service.spaces.all().for_each(|space| self.check_space(service, space));
    }

    fn check_table(&self, service: &Service) {
        let fields = |lease: Lease| (lease.created, lease.owner, lease.ttl_ms, lease.ends_us);
        let mut per_owner = BTreeMap::new();
        for (&(space, number), &(item, lease)) in &self.all {
            // A snapshot holds only the store, so a restored server must find each lease there.
            let stored = match service.store.try_get(item).and_then(codec::parse) {
                Some(Item::Lease(space, number, lease)) => Some((space, number, fields(lease))),
                _ => None,
            };
            assert_eq!(stored, Some((space, number, fields(lease))), "the store has another lease");

            // Expiry looks only at the queue of ends. A lease that it lacks would never end.
            let is_queued = self.by_end.contains(&(lease.ends_us, space, number));
            assert!(is_queued, "lease {number} would never end");

            *per_owner.entry(lease.owner).or_default() += 1;
        }

        // A renewal removes the earlier end, which would otherwise end the lease too soon.
        assert_eq!(self.by_end.len(), self.all.len(), "an end belongs to no lease");

        // The limit for each client relies on these counts, so one client cannot use up the leases.
        let mut counted = self.per_owner.clone();
        counted.retain(|_, count| *count > 0);
        assert_eq!(counted, per_owner, "the counts of leases have drifted");

        // The leases of a space end with it, so expiry always finds the space of a lease.
        let living = service.spaces.all().filter(|space| !space.is_deleted());
        let housed: usize = living.map(|space| self.of_space(space.head.id, None).count()).sum();
        assert_eq!(housed, self.all.len(), "a lease has outlived its space");
    }

    fn check_space(&self, service: &Service, space: &Space) {
        let id = space.head.id;

        // A wait or a watch ends with its lease, so a client that has died is granted no lock.
        for handle in service.tickets.of_leases(id, LeaseId::MIN..=LeaseId::MAX) {
            let lease = service.tickets.get(handle).lease;
            assert!(self.get(id, lease).is_ok(), "a ticket has outlived lease {lease}");
        }

        // A hidden space is filled or freed in steps, and its leases do not run meanwhile.
        if space.is_hidden() {
            return;
        }

        // A lease and its keys end in one revision. A key that stayed would be a lock for ever.
        // Only an import can bring in a key whose lease does not exist, because it is not checked.
        let is_imported = space.shown_id() != id;
        let mut keys_of: BTreeMap<LeaseId, usize> = BTreeMap::new();
        for (_, entry) in space.entries.within(&Range::ALL.selection().span) {
            let Some(lease) = entry.lease else { continue };
            assert!(is_imported || self.get(id, lease).is_ok(), "a key has outlived lease {lease}");
            *keys_of.entry(lease).or_default() += 1;
        }

        for (number, lease) in self.of_space(id, None) {
            // The end of a lease finds its keys by an index, which must have those and no others.
            let keys = keys_of.get(&number).copied().unwrap_or(0);
            assert_eq!(space.entries.count_of_lease(number), keys, "a lease's index has drifted");

            // Renewals do not add up. So once a holder has died, others wait for at most one TTL.
            let left_us = lease.ends_us.saturating_sub(service.head.clock_us);
            assert!(left_us <= lease.ttl_ms.saturating_mul(1000), "a lease outlasts its TTL");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::invariants::tests::{LEASE, caught};

    #[test]
    fn a_corrupt_field_is_caught() {
        caught("another lease", |service, space| {
            service.leases.all.get_mut(&(space, LEASE)).unwrap().1.ttl_ms += 1;
        });
        caught("would never end", |service, _| service.leases.by_end.clear());
        caught("to no lease", |service, space| _ = service.leases.by_end.insert((0, space, LEASE)));
        caught("counts of leases", |service, _| service.leases.per_owner.clear());
        caught("outlived its space", |service, _| service.hold_lease(99, 0, LEASE, 1));
        caught("a key has outlived", |service, space| {
            service.leases.remove(&mut service.store, space, LEASE);
        });
        caught("outlasts its TTL", |service, space| {
            let lease = Lease { created: 1, owner: 0, ttl_ms: 1, ends_us: 0 };
            service.store_lease(space, LEASE + 1, lease, 2);
        });
    }
}
