//! What the service makes of envelopes, against a model: the key (S3), the policy and its stamp (A1,
//! A2, A4), writable ranges (A8), and what imports and conversions do with the policy (A10, S8).

use std::rc::Rc;

use coordination::encryption::SpaceKey;
use coordination::{
    Action, Answer, Batch, Bytes, Delete, Error, Get, Guard, ImportStep, ImportedChange,
    ImportedVersion, Key, LargeRequest, Objection, Put, Range, Request, SpaceRequest, Stamp, key,
};

use super::client::{Client, objection, only};
use super::conversion::Conversion;
use super::dice::{Dice, RUN};
use super::servers::Servers;
use super::{Checked, MARKER, SPACE, same};

const STEPS: usize = 24;

struct World<'a> {
    dice: &'a mut Dice,
    servers: Servers,
    key: Rc<SpaceKey>,
    policy: Bytes,
    stamp: Stamp,
    earlier_stamps: Vec<Stamp>,
}

pub(super) fn run(dice: &mut Dice) -> Checked {
    let key = dice.space_key(1);
    let servers = Client::new(0, Some(key.clone())).create(dice)?;
    let (policy, stamp, earlier_stamps) = (Bytes::new(), Stamp::of(&[]), vec![Stamp::of(b"?")]);
    let mut world = World { dice, servers, key, policy, stamp, earlier_stamps };
    for _ in 0..STEPS {
        match world.dice.below(8) {
            0 => world.use_another_key(),
            1 => world.use_a_stamp(),
            2 => world.watch_across_a_change(),
            3 => world.import(),
            4 => world.convert(),
            _ => world.use_a_lease(),
        }?;
        let stored = world.client().policy(&mut world.servers)?;
        same("the policy", stored, (world.policy.clone(), world.stamp))?;
    }
    world.servers.restore().map(drop)
}

impl World<'_> {
    fn client(&self) -> Client {
        Client::new(0, Some(self.key.clone()))
    }

    fn stamped(&self, stamp: Stamp) -> Client {
        self.client().guarded(Guard::new(stamp, None))
    }

    fn ok(&mut self, request: SpaceRequest) -> Checked<Answer> {
        self.client().ok(&mut self.servers, self.dice, request)
    }

    /// Encrypts the policy that the model has from now on.
    fn store(&mut self, policy: Bytes) -> Bytes {
        let stored = self.key.seal_policy(&policy, &mut self.dice.nonces());
        self.earlier_stamps.push(self.stamp);
        (self.policy, self.stamp) = (policy, Stamp::of(&stored));
        stored
    }

    /// Requests of each kind get this objection, and change nothing.
    fn is_refused(&mut self, client: &Client, expected: Objection) -> Checked {
        let before = self.client().list(&mut self.servers, self.dice)?;
        let in_space = |request| Request::Space(SPACE.into(), request).encode();
        let step = ImportStep::BeginConversion(self.dice.space_key(9).id());
        for payload in [
            in_space(only(Put::new(key!["refused"], ""))),
            in_space(only(Get::new(Range::ALL))),
            in_space(SpaceRequest::Lease { number: None, ttl_ms: 1 }),
            LargeRequest::Limits(SPACE.into(), None).encode(),
            LargeRequest::Policy(SPACE.into(), Bytes::new()).encode(),
            LargeRequest::Import { space: SPACE.into(), run: RUN, index: 0, step }.encode(),
        ] {
            let answer = client.send_bytes(&mut self.servers, &payload)?.answer;
            same("the objection", objection(&answer), Some(expected))?;
        }
        same("the space", self.client().list(&mut self.servers, self.dice)?, before)
    }

    fn use_another_key(&mut self) -> Checked {
        let counter = self.key.id().counter;
        let (key, expected) = match self.dice.below(4) as u32 {
            0 => (None, Objection::NoKey),
            1 => (Some(self.dice.space_key(counter - 1)), Objection::NewerKey),
            higher => (Some(self.dice.space_key(counter + higher - 2)), Objection::OtherKey),
        };
        self.is_refused(&Client::new(0, key), expected)
    }

    fn use_a_stamp(&mut self) -> Checked {
        self.stamped(self.stamp).list(&mut self.servers, self.dice)?;
        let earlier = self.dice.pick(&self.earlier_stamps);
        self.is_refused(&self.stamped(earlier), Objection::OldPolicy)?;
        let unstamped = LargeRequest::Policy(SPACE.into(), Bytes::new()).encode();
        let answer = self.client().send_bytes(&mut self.servers, &unstamped)?.answer;
        same("a policy without a stamp", objection(&answer), Some(Objection::OldPolicy))
    }

    /// Only the watch without a stamp gets a change that follows a new policy.
    fn watch_across_a_change(&mut self) -> Checked {
        let (lease, stamped) = (9, self.stamped(self.stamp));
        self.ok(SpaceRequest::Lease { number: Some(lease), ttl_ms: 1000 })?;
        let tickets = [self.dice.ticket(), self.dice.ticket()];
        for (client, ticket) in [stamped.clone(), self.client()].iter().zip(tickets) {
            let (range, old) = (Range::ALL, self.dice.one_in(2));
            let watch = SpaceRequest::Watch { ticket, lease, range, after: None, old };
            client.ok(&mut self.servers, self.dice, watch)?;
        }
        let policy = self.dice.value();
        let request = LargeRequest::Policy(SPACE.into(), self.store(policy)).encode();
        let answer = stamped.send_bytes(&mut self.servers, &request)?.answer;
        same("a new policy", answer, Ok(Answer::Done))?;
        let events = self.dice.below(2);
        (0..events).try_for_each(|_| self.ok(only(Put::new(key!["a"], MARKER))).map(drop))?;
        let collect = Request::Collect { run: RUN, after: 0 }.encode();
        let Ok(Answer::Collected(all)) = self.servers.ask(0, &collect)?.answer else {
            return Err("a collect fails".into());
        };
        let found = tickets.map(|ticket| {
            let update = all.updates.iter().find(|update| update.ticket == ticket);
            update.map_or(Ok(0), |it| it.changes.clone().map(|page| page.events.len()))
        });
        same("the watches", found, [Err(Objection::OldPolicy.to_error(0)), Ok(events)])?;
        self.ok(SpaceRequest::End(lease)).map(drop)
    }

    /// Ranges that ascend and do not overlap.
    fn ranges(&mut self) -> Vec<(Key, Option<Key>)> {
        let mut ends = self.dice.list(7, Dice::key);
        ends.sort();
        ends.dedup();
        ends.chunks(2).map(|ends| (ends[0].clone(), ends.get(1).cloned())).collect()
    }

    fn use_a_lease(&mut self) -> Checked {
        let (lease, keys, ranges) = (1, self.dice.list(3, Dice::key), self.ranges());
        self.ok(SpaceRequest::Lease { number: Some(lease), ttl_ms: 1000 })?;
        for key in &keys {
            self.ok(only(Put::new(key.clone(), MARKER).leased(lease)))?;
        }
        let is_writable = |key: &Key| {
            let mut all = ranges.iter().cloned();
            all.any(|(start, end)| Range::Between(Some(start), end).contains(key))
        };
        let denied = Error::Denied { client: 0, action: Action::Take };
        let expected = (!keys.iter().all(is_writable)).then_some(denied);
        let (put, ticket) = (Put::new(key!["own"], MARKER).leased(lease), self.dice.ticket());
        let request = self.dice.pick(&[
            SpaceRequest::Keep(lease),
            SpaceRequest::End(lease),
            only(put.clone()),
            only(Batch::default().otherwise(put.clone())),
            SpaceRequest::Wait { ticket, lease, tests: Vec::new(), then: vec![put.into()] },
        ]);
        let user = self.client().guarded(Guard::new(self.stamp, Some(ranges)));
        let answer = user.ask(&mut self.servers, self.dice, request)?.answer;
        same("the use of a lease", answer.err(), expected)?;
        self.client().send(&mut self.servers, SpaceRequest::End(lease)).map(drop)
    }

    /// It keeps the key. It keeps the policy too, unless it brings one, which counts from its end.
    fn import(&mut self) -> Checked {
        self.ok(only(Delete::new(Range::ALL)))?;
        let value = self.key.seal_value(&key!["k"], false, MARKER, &mut self.dice.nonces());
        let new = Some(ImportedVersion { value, created: 2, version: 1, lease: None });
        let change = ImportedChange { key: key!["k"], revision: 2, new };
        let (client, policy) = (self.stamped(self.stamp), self.dice.maybe(2, Dice::value));
        let mut steps = vec![ImportStep::Begin { oldest: 0 }, ImportStep::Changes(vec![change])];
        steps.extend(policy.map(|policy| ImportStep::Policy(self.store(policy))));
        steps.push(ImportStep::Finish { revision: 2, leases: Vec::new() });
        for (index, step) in (0..).zip(steps) {
            same("an import", client.import(&mut self.servers, index, step)?, Ok(Answer::Done))?;
        }
        let entries = self.client().list(&mut self.servers, self.dice)?.1;
        same("imported", Vec::from_iter(entries.iter().map(|it| &it.value[..])), vec![MARKER])
    }

    /// It takes the policy along, and ends only under the present stamp.
    fn convert(&mut self) -> Checked {
        let (old, new) = (self.stamped(self.stamp), self.dice.space_key(self.key.id().counter + 1));
        let mut conversion = Conversion::begin(&mut self.servers, old.clone(), new.clone())?;
        let (revision, _) = conversion.copy(&mut self.servers, self.dice)?;
        let (late, step) =
            (self.stamped(self.earlier_stamps[0]), ImportStep::FinishConversion(revision));
        let answer = late.import(&mut self.servers, conversion.next_index, step)?;
        same("an end under another stamp", objection(&answer), Some(Objection::OldPolicy))?;
        self.key = new;
        if self.stamp != Stamp::of(&[]) {
            let stored = self.store(self.policy.clone());
            conversion.step(&mut self.servers, ImportStep::Policy(stored))?;
        }
        same("the end of a conversion", conversion.finish(&mut self.servers, revision)?, true)?;
        self.is_refused(&old, Objection::NewerKey)
    }
}
