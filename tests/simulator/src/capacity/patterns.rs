//! The ways in which clients fill a service. A seed goes in, and requests come out.

use coordination::{
    Answer, Batch, DEFAULT_SPACE, Delete, ETCD_SPACE, Get, Key, LeaseId, Operation, Put, Range,
    Reply, Revision, SpaceOptions, SpaceRequest, Test, Ticket, Who, key,
};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// It outlasts the run.
pub(super) const LEASE: LeaseId = -1;
/// More than any entry, lease, wait or watch adds, besides its key and its value.
const OVERHEAD: u64 = 2500;
const KEPT_BYTES: usize = 3000;

#[derive(Clone, Copy)]
enum Pattern {
    Tiny,
    LongKeys,
    Overwrites,
    KeptValues,
    Leases,
    Watches,
    Queue,
}

pub(super) struct Step {
    pub(super) space: &'static str,
    pub(super) request: SpaceRequest,
    /// An upper bound of what it adds. With 0, it must never be refused.
    pub(super) adds: u64,
    /// The bytes of stored values that it copies.
    pub(super) copies: u64,
}

pub(super) struct Clients {
    rng: ChaCha8Rng,
    pattern: Pattern,
    space: &'static str,
    count: u64,
    revision: Revision,
    lease: LeaseId,
}

fn batch<T: Into<Operation>>(operations: impl IntoIterator<Item = T>) -> SpaceRequest {
    SpaceRequest::Batch(operations.into_iter().fold(Batch::default(), Batch::then))
}

impl Clients {
    pub(super) fn new(seed: u64) -> Clients {
        let rng = ChaCha8Rng::seed_from_u64(seed);
        Clients {
            rng,
            pattern: Pattern::Tiny,
            space: ETCD_SPACE,
            count: 0,
            revision: 1,
            lease: LEASE,
        }
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.rng.random_range(0..from.len())]
    }

    pub(super) fn change_pattern(&mut self) {
        use Pattern::*;
        self.pattern = self.pick(&[Tiny, LongKeys, Overwrites, KeptValues, Leases, Watches, Queue]);
        (self.space, self.lease) = (self.pick(&[DEFAULT_SPACE, ETCD_SPACE]), LEASE);
    }

    pub(super) fn on_reply(&mut self, reply: &Reply) {
        self.revision = reply.revision;
        if let Ok(Answer::Lease(lease)) = &reply.answer {
            self.lease = lease.number;
        }
    }

    fn step(&self, request: SpaceRequest, adds: u64) -> Step {
        Step { space: self.space, request, adds, copies: 0 }
    }

    /// Puts of neighbouring keys, of which the first is below `keys`.
    fn puts(&mut self, prefix: &str, (count, keys): (i64, i64), value_bytes: usize) -> Step {
        let (first, is_leased) = (self.rng.random_range(0..keys), self.rng.random_ratio(1, 4));
        let puts = (first..first + count).map(|number| {
            let put = Put::new(key![prefix, number], vec![7; value_bytes]);
            if is_leased { put.leased(self.lease) } else { put }
        });
        self.step(
            batch(puts),
            count as u64 * (OVERHEAD / 3 + (3 * prefix.len() + value_bytes) as u64),
        )
    }

    pub(super) fn next_step(&mut self) -> Step {
        self.count += 1;
        if self.rng.random_ratio(1, 8) {
            return self.other_step();
        }
        let (ticket, lease) = (Ticket { run: 1, number: self.count }, self.lease);
        let (size, is_even) = (self.rng.random_range(0..4000), self.count.is_multiple_of(2));
        let ttl_ms = 1 + size as u64 / 8;
        let kept = self.count % super::PHASE as u64 / 2;
        match self.pattern {
            Pattern::Tiny => self.puts("tiny", (1 + size as i64 % 20, 5000), 1),
            Pattern::LongKeys => self.puts(&"k".repeat(size / 1000 * 500), (1, 100), 0),
            Pattern::Overwrites => self.puts("over", (1, 60), size),
            // Each key is written three times, so that hardly any is missing.
            Pattern::KeptValues if is_even => {
                let put = |back| Put::new(key!["kept", kept as i64 - back], vec![7; KEPT_BYTES]);
                self.step(batch((0..3).map(put)), 3 * (KEPT_BYTES as u64 + OVERHEAD))
            }
            Pattern::KeptValues => {
                let count = 1 + size as u64 % (1 + kept);
                let put = |number| Put { content: None, ..Put::new(key!["kept", number], "") };
                let (request, copies) =
                    (batch((0..count as i64).map(put)), count * KEPT_BYTES as u64);
                Step { copies, ..self.step(request, copies + count * OVERHEAD) }
            }
            Pattern::Leases if is_even => self.puts("leased", (30, 500), 20),
            Pattern::Leases => self.step(SpaceRequest::Lease { number: None, ttl_ms }, OVERHEAD),
            _ if lease == LEASE => {
                self.step(SpaceRequest::Lease { number: None, ttl_ms }, OVERHEAD)
            }
            Pattern::Watches => {
                let (range, after) = (Range::Under(key!["over"]), None);
                self.step(SpaceRequest::Watch { ticket, lease, range, after, old: true }, OVERHEAD)
            }
            Pattern::Queue if is_even => self.puts("job", (3, 1000), size),
            Pattern::Queue => {
                let jobs = Range::Under(key!["job"]);
                let range = if size % 16 == 0 { Range::ALL } else { jobs.clone() };
                let take = Delete { old: size % 2 == 1, ..Delete::new(range) };
                let (tests, then) = (vec![Test::exists(jobs)], vec![take.into()]);
                self.step(SpaceRequest::Wait { ticket, lease, tests, then }, OVERHEAD)
            }
        }
    }

    fn other_step(&mut self) -> Step {
        let prefix: Key = key![self.pick(&["tiny", "over", "kept", "leased", "job"])];
        let limit = self.pick(&[Some(1), Some(1), Some(10), None]);
        let request = match self.rng.random_range(0..24) {
            0 => batch([Delete::new(Range::ALL)]),
            1 => SpaceRequest::Forget(self.revision.saturating_sub(self.pick(&[0, 5]))),
            2 => {
                let drop_oldest = self.rng.random_bool(0.5);
                let options = SpaceOptions { drop_oldest, ..SpaceOptions::open_to(Who::All) };
                return self.step(SpaceRequest::Change(options), u64::from(drop_oldest) << 32);
            }
            3 if self.lease != LEASE => {
                SpaceRequest::End(std::mem::replace(&mut self.lease, LEASE))
            }
            3..10 => SpaceRequest::Keep(self.lease),
            10..16 => batch([Get { limit, ..Get::new(Range::Under(prefix)) }]),
            _ => batch([Delete { limit, ..Delete::new(Range::Under(prefix)) }]),
        };
        self.step(request, 0)
    }
}
