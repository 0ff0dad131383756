//! Clients that write ten times the capacity (U11 to U13). A seed goes in, and a [`Report`] comes
//! out.
//!
//! This world is only the service, and a twin that is often restored from its snapshot. After each
//! request, the footprint must be within the capacity, cover the snapshot, and be the twin's.

mod patterns;

use coordination::level::{LEVEL, capacity_for_data, data_limit};
use coordination::{
    Batch, Capacity, DEFAULT_SPACE, Delete, ETCD_SPACE, Error, LargeRequest, Put, Range, Reply,
    Request, Service, Sizes, SpaceRequest, key,
};
use protocol::application::{Application, ClientId, Delivered, Micros, OrderId, OrderNumber};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use testing::invariants::CheckSchedule;

use crate::{Options, Report};
use patterns::{Clients, LEASE, Step};

const SIZES: Sizes =
    Sizes { segment_bytes: 1024, history_changes: 200, page_bytes: 4096, reply_bytes: 16 << 10 };
/// The least capacity with these sizes.
const LEAST: u64 = 128 << 10;
/// The requests of one pattern in a row.
const PHASE: usize = 120;

struct World {
    steady: Service,
    twin: Service,
    order: u64,
    rng: ChaCha8Rng,
    refusals: u64,
    checks: CheckSchedule,
}

fn require(holds: bool, why: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(why()) }
}

impl World {
    fn execute(&mut self, payload: &[u8]) -> Result<Reply, String> {
        self.order += 1;
        if self.rng.random_ratio(1, 40) {
            let chunks = self.twin.snapshot();
            require(chunks == self.steady.snapshot(), || "the twin's snapshot differs".into())?;
            self.twin.restore(&chunks).map_err(|_| "a snapshot does not open")?;
        }
        let (before, micros) = (self.steady.level_info(), self.rng.random_range(0..2000));
        let (order, id) =
            (OrderNumber(self.order), OrderId { client: ClientId(0), ..OrderId::default() });
        // Most requests share their batch with the one before.
        let begins_batch = self.rng.random_ratio(1, 4);
        let [(reply, now), twins] = [&mut self.steady, &mut self.twin].map(|service| {
            if begins_batch {
                service.advance(micros);
            }
            (
                service.execute(&Delivered { order, id, time: Micros(0), payload }),
                service.level_info(),
            )
        });
        if self.checks.is_due() {
            self.steady.check_invariants();
        }
        require(now == twins.1, || format!("{now:?} is {:?} after a restore", twins.1))?;
        require(reply == twins.0, || "the twin's reply differs".into())?;
        // After a change of the capacity, the footprint falls in steps.
        let most = now.capacity.max(before.footprint);
        require(before.level == 0 || now.footprint <= most, || format!("{now:?} is too large"))?;
        let stored: u64 = self.steady.snapshot().iter().map(|chunk| chunk.len() as u64).sum();
        require(stored <= now.footprint, || format!("{now:?} has a snapshot of {stored} bytes"))?;
        let with_level = |_| Reply::decode_with_level(&reply).map(|(reply, _)| reply);
        Reply::decode(&reply).or_else(with_level).map_err(|error| error.to_string())
    }

    fn ask(&mut self, space: &str, request: SpaceRequest) -> Result<Reply, String> {
        self.execute(&Request::Space(space.into(), request).encode())
    }

    fn take(&mut self, Step { space, request, adds, copies }: Step) -> Result<Reply, String> {
        let (before, reply) = (self.steady.level_info(), self.ask(space, request)?);
        if matches!(reply.answer, Err(Error::Full(Capacity::Service, _))) {
            self.refusals += 1;
            let is_full = adds > 0 && before.data_bytes + adds > data_limit(before.capacity);
            require(is_full, || format!("{before:?} refuses a request that adds at most {adds}"))?;
        } else if reply.answer.is_ok() && before.level > 0 {
            // A footprint that was too large during the request shows in no later figure.
            let fits = 2 * copies <= before.capacity.max(before.footprint);
            require(fits, || format!("{before:?} lets one batch copy {copies} bytes"))?;
        }
        Ok(reply)
    }

    fn write_ten_times(&mut self, capacity: u64) -> Result<(), String> {
        let (mut clients, mut sent) = (Clients::new(self.rng.random()), 0);
        let raised_at = if self.rng.random_bool(0.3) { capacity } else { 0 };
        for space in [DEFAULT_SPACE, ETCD_SPACE] {
            self.ask(space, SpaceRequest::Lease { number: Some(LEASE), ttl_ms: 1 << 40 })?;
        }
        while sent < 10 * capacity {
            if sent >= raised_at {
                self.execute(&LargeRequest::Level { level: LEVEL, capacity }.encode())?;
            }
            if self.rng.random_ratio(1, 6) {
                let tight = capacity_for_data(self.steady.level_info().data_bytes);
                let new = [tight, capacity][self.rng.random_range(0..2)];
                self.execute(&LargeRequest::Capacity(Some(new)).encode())?;
            }
            clients.change_pattern();
            for _ in 0..PHASE {
                let step = clients.next_step();
                sent += Request::Space(String::new(), step.request.clone()).encode().len() as u64;
                clients.on_reply(&self.take(step)?);
            }
        }
        Ok(())
    }

    /// After a delete and a compaction, ticks alone bring the room back.
    fn empty(&mut self) -> Result<(), String> {
        for service in [&mut self.steady, &mut self.twin] {
            service.advance(1 << 32);
        }
        for space in [DEFAULT_SPACE, ETCD_SPACE] {
            let lease = self.ask(space, SpaceRequest::End(LEASE))?.answer;
            require(lease.is_ok(), || format!("the long lease is gone: {lease:?}"))?;
            let all = SpaceRequest::Batch(Batch::default().then(Delete::new(Range::ALL)));
            let revision = self.ask(space, all)?.revision;
            self.ask(space, SpaceRequest::Forget(revision))?;
        }
        for _ in 0..1000 {
            if self.steady.has_upkeep() {
                self.execute(&Request::Tick.encode())?;
            }
        }
        let now = self.steady.level_info();
        require(now.footprint < LEAST / 2, || format!("{now:?} has no entries"))?;
        let put = SpaceRequest::Batch(Batch::default().then(Put::new(key!["again"], "")));
        self.ask(DEFAULT_SPACE, put)?.answer.map(drop).map_err(|error| error.to_string())
    }
}

/// Runs one seed.
pub fn run(seed: u64, _: &Options) -> Report {
    crate::guarded(seed, || {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (capacity, is_large) = (rng.random_range(LEAST..3 * LEAST), rng.random_bool(0.7));
        let mut both = [SIZES; 2].map(Service::with_sizes);
        both.iter_mut().filter(|_| is_large).for_each(Service::raise_limits);
        let [steady, twin] = both;
        let checks = CheckSchedule::default();
        let mut world = World { steady, twin, order: 0, rng, refusals: 0, checks };
        let result = world.write_ten_times(capacity).and_then(|()| world.empty());
        let World { order, steady, refusals, .. } = world;
        let failure = result.err().map(|why| format!("capacity: {why} (at request {order})"));
        Report {
            seed,
            hash: steady.level_info().footprint,
            steps: order,
            delivered: order,
            faults: [("the service is full".into(), refusals)].into(),
            failures: Vec::from_iter(failure),
            ..Report::default()
        }
    })
}
