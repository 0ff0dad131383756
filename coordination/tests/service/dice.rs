//! Seeded random requests. They use few keys, leases and tickets, so that they often meet.

use std::mem::discriminant;

use crate::support::*;

pub(crate) const CLIENTS: u32 = 4;

pub(crate) struct Dice {
    pub(crate) random: ChaCha8Rng,
    pub(crate) fields: Vec<Field>,
    /// Revisions are drawn near this one.
    pub(crate) revision: Revision,
}

impl Dice {
    pub(crate) fn new(seed: u64) -> Dice {
        let fields = vec!["a".into(), "ab".into(), 2.into()];
        Dice { random: ChaCha8Rng::seed_from_u64(seed), fields, revision: 1 }
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.random.random_range(0..end)
    }

    pub(crate) fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    pub(crate) fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize].clone()
    }

    pub(crate) fn list<T>(&mut self, most: u64, draw: impl Fn(&mut Dice) -> T) -> Vec<T> {
        (0..self.below(most + 1)).map(|_| draw(self)).collect()
    }

    fn maybe<T>(&mut self, one_in: u64, draw: impl Fn(&mut Dice) -> T) -> Option<T> {
        self.one_in(one_in).then(|| draw(self))
    }

    pub(crate) fn client(&mut self) -> u32 {
        self.below(CLIENTS.into()) as u32
    }

    fn lease(&mut self) -> LeaseId {
        self.pick(&[-1, 1, 2])
    }

    fn revision(&mut self) -> Revision {
        (self.revision + 1).saturating_sub(self.below(12))
    }

    pub(crate) fn field(&mut self) -> Field {
        let index = self.below(self.fields.len() as u64);
        self.fields[index as usize].clone()
    }

    pub(crate) fn key(&mut self) -> Key {
        Key::new(self.list(1, Dice::field)).with(self.field())
    }

    fn pattern(&mut self) -> FieldPattern {
        match (self.maybe(2, Dice::field), self.maybe(2, Dice::field)) {
            (None, None) => FieldPattern::Any,
            (Some(a), Some(b)) if discriminant(&a) != discriminant(&b) => FieldPattern::Is(a),
            (start, end) => FieldPattern::Between(start, end),
        }
    }

    pub(crate) fn range(&mut self) -> Range {
        match self.below(7) {
            0 => Range::Between(self.maybe(2, Dice::key), self.maybe(2, Dice::key)),
            1 => Range::Under(Key::new(self.list(2, Dice::field))),
            2 => Range::Prefix(Key::new(self.list(2, Dice::field))),
            3 | 4 => Range::Pattern((0..=self.below(2)).map(|_| self.pattern()).collect()),
            _ => Range::Key(self.key()),
        }
    }

    fn value(&mut self) -> Bytes {
        self.pick(&["", "x", "a longer value than the others"]).into()
    }

    fn test(&mut self) -> Test {
        use Compare::{Equal, Greater, Less, NotEqual};
        use Subject::{Changed, Count, Created, Lease, Readable, Takeable, Value, Version};
        let subject = match self.below(8) {
            0 => Value(self.value()),
            1 => Lease(self.lease()),
            2 | 3 => self.pick::<fn(u64) -> _>(&[Created, Changed])(self.revision()),
            _ => self.pick::<fn(u64) -> _>(&[Version, Count, Readable, Takeable])(self.below(3)),
        };
        Test::new(self.range(), self.pick(&[Equal, NotEqual, Less, Greater]), subject)
    }

    fn put(&mut self) -> Put {
        let readers = self.maybe(6, |dice| dice.list(2, Dice::client));
        let content = Content { value: self.value(), readers, secret: self.one_in(12) };
        let lease = match self.below(16) {
            0 => LeaseChange::Keep,
            1..5 => LeaseChange::Set(self.lease()),
            _ => LeaseChange::Clear,
        };
        let content = (!self.one_in(16)).then_some(content);
        Put { key: self.key(), numbered: self.one_in(10), content, lease, old: self.one_in(4) }
    }

    fn operation(&mut self) -> Operation {
        let (range, limit) = (self.range(), self.maybe(2, |dice| dice.below(3)));
        match self.below(10) {
            0 => self.batch().into(),
            1 | 2 => Delete { range, limit, old: self.one_in(2) }.into(),
            3 | 4 => {
                let (revision, resume) = (self.maybe(2, Dice::revision), self.maybe(4, Dice::key));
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

    fn options(&mut self) -> SpaceOptions {
        let [read, add, take] = [(); 3]
            .map(|()| self.maybe(5, |d| Who::only(d.list(5, Dice::client))).unwrap_or(Who::All));
        SpaceOptions {
            read,
            add,
            take,
            administer: Who::only(self.list(1, Dice::client)),
            owner_only: self.one_in(4),
            bytes: self.pick(&[400, 1500, 9000]),
            per_client: self.pick(&[None, Some(300), Some(9000), Some(9000)]),
            drop_oldest: self.one_in(2),
        }
    }

    /// `covered` is the order number of the client's last collect.
    pub(crate) fn request(&mut self, covered: u64) -> Request {
        let (number, lease, old) = (self.below(8), self.lease(), self.one_in(2));
        let (key, range, after) = (key![self.field()], self.range(), self.maybe(2, Dice::revision));
        let request = match self.below(40) {
            0..5 => return Request::Collect { run: RUN, after: self.pick(&[0, covered, covered]) },
            5..7 => return cancel(number, old),
            7..11 => SpaceRequest::Lease { number: Some(lease), ttl_ms: 1 + self.below(200) },
            11 => SpaceRequest::Keep(lease),
            12 if old => SpaceRequest::End(lease),
            12 => SpaceRequest::Forget(self.revision()),
            13 => SpaceRequest::Change(self.options()),
            14 => SpaceRequest::Changes { range, from: Position::after(self.revision()), old },
            15 => SpaceRequest::Watch { ticket: ticket(number), lease, range, after, old },
            16..19 => wait(number, lease, self.batch()),
            19..21 => {
                wait(number, lease, when(Test::absent(&key)).then(Put::new(key, "").leased(lease)))
            }
            21..25 => {
                let take = Delete { range: range.clone(), limit: Some(1), old };
                wait(number, lease, when(Test::exists(range)).then(take))
            }
            25..30 => SpaceRequest::Batch(then(self.put())),
            _ => SpaceRequest::Batch(self.batch()),
        };
        request.into_request()
    }
}
