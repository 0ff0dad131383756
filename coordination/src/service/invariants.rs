//! The entry to the service's invariants, for tests, the simulator and the fuzzers. The lists are
//! in `leases/invariants.rs`, `history/invariants.rs` and `floors/invariants.rs`.

use super::Service;

/// Panics if an invariant is broken. No request may be under way.
pub(super) fn check(service: &Service) {
    service.leases.check_invariants(service);
    service.floors.check_invariants();
    for space in service.spaces.all() {
        space.history.check_invariants(space, &service.store);
    }

    // The footprint counts what the store holds for the histories alone, because a compaction can
    // free it. A restored server adds it up anew, and must refuse the same requests (U12).
    let stored: u64 = service.spaces.all().map(|space| space.history.recount_stored_bytes()).sum();
    assert_eq!(service.store.history, stored, "the store's sum of history bytes has drifted");
}

#[cfg(test)]
pub(super) mod tests {
    use protocol::application::{Application, Delivered, Micros, OrderId, OrderNumber};

    use super::*;
    use crate::corruption::assert_caught;
    use crate::service::space::SpaceId;
    use crate::{
        Batch, DEFAULT_SPACE, LeaseChange, LeaseId, Put, Reply, Request, SpaceRequest, key,
    };

    pub(in crate::service) const LEASE: LeaseId = 7;

    /// Has one lease, and one key that was written twice with that lease.
    fn service() -> Service {
        let put = || {
            let put = Put { lease: LeaseChange::Set(LEASE), ..Put::new(key!["key"], "value") };
            SpaceRequest::Batch(Batch::default().then(put))
        };
        let requests = [SpaceRequest::Lease { number: Some(LEASE), ttl_ms: 1000 }, put(), put()];
        let mut service = Service::default();
        for (order, request) in (1..).map(OrderNumber).zip(requests) {
            let payload = &Request::Space(DEFAULT_SPACE.into(), request).encode();
            let message = Delivered { order, id: OrderId::default(), time: Micros(0), payload };
            Reply::decode(&service.execute(&message)).unwrap().answer.unwrap();
        }
        service
    }

    /// Requires that the check passes, and fails with `message` after `corrupt`.
    #[track_caller]
    pub(in crate::service) fn caught(message: &str, corrupt: fn(&mut Service, SpaceId)) {
        let service = service();
        let space = service.spaces.find(DEFAULT_SPACE).unwrap();
        assert_caught(service, check, |service| corrupt(service, space), message);
    }

    #[test]
    fn a_corrupt_field_is_caught() {
        caught("sum of history bytes", |service, _| service.store.history += 1);
    }
}
