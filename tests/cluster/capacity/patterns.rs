//! Seeded writes of a client that goes on when the service is full.

use coordination_client::failure::Capacity;
use coordination_client::{Batch, Bytes, Error, Key, Put, Range, Refusal, key};
use futures_util::future::join_all;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::service::Service;

/// The keys are spread over so many prefixes.
const GROUPS: i64 = 16;
const IN_FLIGHT: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Pattern {
    TinyValues,
    LongKeys,
    /// Random ones, which leave every segment partly dead.
    Overwrites,
    KeptValues,
    LargeValues,
}

impl Pattern {
    pub(super) const ALL: [Pattern; 5] = {
        use Pattern::*;
        [TinyValues, LongKeys, Overwrites, KeptValues, LargeValues]
    };

    /// The puts of a batch, and the bytes of a key and of a value.
    fn shape(self) -> (usize, usize, usize) {
        match self {
            Pattern::TinyValues => (128, 0, 1),
            Pattern::LongKeys => (64, 4000, 1),
            Pattern::Overwrites => (64, 0, 4000),
            Pattern::KeptValues => (8, 0, 250_000),
            Pattern::LargeValues => (1, 0, 1_400_000),
        }
    }
}

pub(super) fn keeping(key: Key) -> Put {
    Put { content: None, ..Put::new(key, Bytes::new()) }
}

pub(super) struct Writer<'a> {
    service: &'a Service,
    pub(super) rng: ChaCha8Rng,
    capacity: u64,
    /// The bytes of the keys and values that were accepted.
    pub(super) written: u64,
    pub(super) refusals: u64,
}

impl Writer<'_> {
    pub(super) fn new(service: &Service, seed: u64) -> Writer<'_> {
        let (rng, capacity) = (ChaCha8Rng::seed_from_u64(seed), service.level().capacity);
        Writer { service, rng, capacity, written: 0, refusals: 0 }
    }

    fn batch(&mut self, pattern: Pattern) -> (Batch, u64) {
        let (puts, key_bytes, value_bytes) = pattern.shape();
        let (padding, value) = (vec![b'k'; key_bytes], Bytes::from(vec![7; value_bytes]));
        let (mut batch, mut bytes) = (Batch::default(), 0);
        let keys = match pattern {
            Pattern::Overwrites => self.capacity as i64 / value_bytes as i64,
            _ => i64::MAX,
        };
        let first = self.rng.random_range(0..keys);
        for index in 0..puts as i64 {
            let number = (first + index * 61) % keys;
            let key = key![number % GROUPS, number, &padding[..]];
            bytes += (key.as_bytes().len() + value_bytes) as u64;
            batch = batch.then(Put::new(key, value.clone()));
        }
        (batch, bytes)
    }

    /// Returns whether all were accepted.
    fn send(&mut self, batches: &[(Batch, u64)]) -> bool {
        let calls = batches.iter().map(|(batch, _)| self.service.space.batch(batch.clone()));
        let before = self.refusals;
        for (result, (_, bytes)) in self.service.run(join_all(calls)).into_iter().zip(batches) {
            match result {
                Ok(_) => self.written += bytes,
                Err(Error::Refused(Refusal::Full(Capacity::Service, _))) => self.refusals += 1,
                Err(error) => panic!("{error}: {}", self.service.servers[0].stderr()),
            }
        }
        self.refusals == before
    }

    /// Sends a few batches. After a refusal it deletes one prefix, and returns false.
    pub(super) fn write(&mut self, pattern: Pattern) -> bool {
        let has_fitted = if pattern == Pattern::KeptValues {
            let (first, bytes) = self.batch(pattern);
            let keep = |batch: Batch, put: &_| match put {
                coordination_client::batch::Operation::Put(put) => {
                    batch.then(keeping(put.key.clone()))
                }
                _ => batch,
            };
            let kept = (first.then.iter().fold(Batch::default(), keep), bytes);
            self.send(&[(first, bytes)]) && self.send(&vec![kept; IN_FLIGHT / 2])
        } else {
            let batches = Vec::from_iter((0..IN_FLIGHT).map(|_| self.batch(pattern)));
            self.send(&batches)
        };
        if !has_fitted {
            let (service, group) = (self.service, self.rng.random_range(0..GROUPS));
            let deleted = service.run(service.space.delete(Range::Under(key![group]))).unwrap();
            if deleted.count > 0 && self.rng.random_bool(0.3) {
                let forget = coordination_client::raw::SpaceRequest::Forget(deleted.revision);
                service.run(service.space.request(forget)).unwrap().answer.unwrap();
            }
        }
        has_fitted
    }
}
