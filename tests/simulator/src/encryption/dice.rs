//! Seeded keys and requests. They use few keys, values and leases, so that they often meet.

use std::rc::Rc;

use coordination::encryption::{Nonces, SpaceKey};
use coordination::{
    Batch, Bytes, Compare, Content, Delete, Field, Get, Key, LeaseChange, LeaseId, Operation,
    Position, Put, Range, Revision, SpaceOptions, SpaceRequest, Subject, Test, Ticket, Who, key,
    pattern,
};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::Secret;

use super::{MARKER, SPACE};

pub(super) const CLIENTS: u32 = 4;
pub(super) const RUN: u64 = 7;
/// The limit of an entry.
pub(super) const ENTRY_BYTES: usize = 1024;

pub(super) struct Dice {
    rng: ChaCha8Rng,
    /// Revisions are drawn near the second, and not below the first.
    pub(super) revisions: (Revision, Revision),
    tickets: u64,
}

impl Dice {
    pub(super) fn new(seed: u64) -> Dice {
        Dice { rng: ChaCha8Rng::seed_from_u64(seed), revisions: (0, 1), tickets: 0 }
    }

    pub(super) fn fork(&mut self) -> Dice {
        Dice::new(self.rng.random())
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.rng.random_range(0..end as u64) as usize
    }

    pub(super) fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    pub(super) fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())].clone()
    }

    pub(super) fn list<T>(&mut self, most: usize, draw: impl Fn(&mut Dice) -> T) -> Vec<T> {
        (0..self.below(most + 1)).map(|_| draw(self)).collect()
    }

    pub(super) fn maybe<T>(&mut self, one_in: usize, draw: impl Fn(&mut Dice) -> T) -> Option<T> {
        self.one_in(one_in).then(|| draw(self))
    }

    pub(super) fn space_key(&mut self, counter: u32) -> Rc<SpaceKey> {
        Rc::new(SpaceKey::new(SPACE, counter, Secret::new(self.rng.random())))
    }

    pub(super) fn nonces(&mut self) -> Nonces {
        Nonces::new(&self.rng.random())
    }

    pub(super) fn client(&mut self) -> u32 {
        self.rng.random_range(0..CLIENTS)
    }

    /// One that no request has used.
    pub(super) fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket { run: RUN, number: self.tickets }
    }

    fn lease(&mut self) -> LeaseId {
        self.pick(&[-1, 1, 2])
    }

    fn revision(&mut self) -> Revision {
        (self.revisions.1 + 1).saturating_sub(self.below(12) as u64).max(self.revisions.0)
    }

    fn field(&mut self) -> Field {
        self.pick(&["a".into(), "ab".into(), 2.into()])
    }

    pub(super) fn key(&mut self) -> Key {
        Key::new(self.list(1, Dice::field)).with(self.field())
    }

    fn range(&mut self) -> Range {
        match self.below(8) {
            0 => Range::Between(self.maybe(2, Dice::key), self.maybe(2, Dice::key)),
            1 => Range::Under(Key::new(self.list(1, Dice::field))),
            2 => Range::Prefix(key![self.field()]),
            3 => pattern![any, self.field()],
            4 => pattern!["a".."b", any],
            _ => Range::Key(self.key()),
        }
    }

    pub(super) fn value(&mut self) -> Bytes {
        match self.below(20) {
            0 | 1 => Bytes::new(),
            // With its key, this is just within the limit or just beyond it.
            2 => MARKER.iter().copied().cycle().take(ENTRY_BYTES - self.below(20)).collect(),
            _ => [MARKER, self.pick(&[b"1", b"1", b"1", b"2"])].concat().into(),
        }
    }

    /// Client 0 is among them, so that it can convert the space.
    fn readers(&mut self) -> Vec<u32> {
        [vec![0], self.list(3, Dice::client)].concat()
    }

    fn test(&mut self) -> Test {
        use Compare::{Equal, Greater, Less, NotEqual};
        use Subject::{Changed, Count, Lease, Readable, Takeable, Value, Version};
        let subject = match self.below(8) {
            0 => Lease(self.lease()),
            1 => Changed(self.revision()),
            2 => self.pick::<fn(u64) -> _>(&[Version, Count, Readable, Takeable])(
                self.below(3) as u64
            ),
            _ => Value(self.value()),
        };
        Test::new(self.range(), self.pick(&[Equal, Equal, NotEqual, Less, Greater]), subject)
    }

    fn put(&mut self) -> Put {
        let readers = self.maybe(8, Dice::readers);
        let content = Content { value: self.value(), readers, secret: self.one_in(10) };
        let lease = match self.below(16) {
            0 => LeaseChange::Keep,
            1..4 => LeaseChange::Set(self.lease()),
            _ => LeaseChange::Clear,
        };
        let content = (!self.one_in(10)).then_some(content);
        Put { key: self.key(), numbered: self.one_in(10), content, lease, old: self.one_in(3) }
    }

    fn operation(&mut self) -> Operation {
        let (range, limit) = (self.range(), self.maybe(2, |dice| dice.below(3) as u64));
        match self.below(10) {
            0 => self.batch().into(),
            1 => Delete { range, limit, old: self.one_in(2) }.into(),
            2..5 => {
                let (revision, resume) = (self.maybe(3, Dice::revision), self.maybe(6, Dice::key));
                let (backwards, keys_only) = (self.one_in(2), self.one_in(5));
                Get { range, limit, revision, backwards, resume, keys_only }.into()
            }
            _ => self.put().into(),
        }
    }

    fn batch(&mut self) -> Batch {
        let [then, otherwise] = [3, 2].map(|most| self.list(most, Dice::operation));
        Batch { tests: self.list(2, Dice::test), then, otherwise }
    }

    /// A batch without tests that changes a few entries at once.
    pub(super) fn write(&mut self) -> SpaceRequest {
        let mut batch = Batch::default().then(self.put());
        batch.then.extend(self.list(2, |dice| Operation::from(dice.put())));
        batch.then.extend(self.maybe(6, |dice| Operation::from(Delete::new(dice.key()))));
        SpaceRequest::Batch(batch)
    }

    fn options(&mut self) -> SpaceOptions {
        let [read, add, take] =
            [(); 3].map(|()| self.maybe(5, Dice::readers).map_or(Who::All, Who::only));
        let (owner_only, drop_oldest) = (self.one_in(5), self.one_in(2));
        SpaceOptions { read, add, take, owner_only, drop_oldest, ..SpaceOptions::open_to(Who::All) }
    }

    pub(super) fn request(&mut self) -> SpaceRequest {
        let (ticket, lease, range, old) =
            (self.ticket(), self.lease(), self.range(), self.one_in(2));
        let wait = |Batch { tests, then, .. }| SpaceRequest::Wait { ticket, lease, tests, then };
        match self.below(40) {
            0..4 => SpaceRequest::Lease { number: Some(lease), ttl_ms: 1 + self.below(900) as u64 },
            4 => self.pick(&[SpaceRequest::Keep(lease), SpaceRequest::End(lease)]),
            5 if old => SpaceRequest::Forget(self.revision()),
            5 => SpaceRequest::ShowLease { number: lease, keys: true },
            6 => SpaceRequest::Change(self.options()),
            7 | 8 => SpaceRequest::Changes { range, from: Position::after(self.revision()), old },
            9 => {
                let after = self.maybe(2, Dice::revision);
                SpaceRequest::Watch { ticket, lease, range, after, old }
            }
            10..13 => wait(self.batch()),
            13..17 => {
                let take = Delete { range: range.clone(), limit: Some(1), old };
                wait(Batch::default().when(Test::exists(range)).then(take))
            }
            17..23 => self.write(),
            _ => SpaceRequest::Batch(self.batch()),
        }
    }
}
