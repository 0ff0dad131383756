//! Waiting batches: their queues, and serving them in order of arrival.
//!
//! Batches with equal tests form one queue. A change wakes the queues whose tests it concerns, and
//! only their heads are looked at. A batch that is served becomes a grant.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Service;
use super::budget::Budget;
use super::execution::Run;
use super::items::Version;
use super::rights::Rights;
use super::space::{Space, SpaceId};
use super::store::ItemId;
use super::tickets::{Handle, Pending, State, TOO_MANY_BYTES};
use crate::codec::Encoded;
use crate::limits::{BYTES_PER_EXAMINED, EXAMINED_IN_VAIN, EXAMINED_PER_READ, REPORTED_WAITS};
use crate::waiters::{LockId, Waits};
use crate::{
    Answer, BatchOutcome, Error, Grant, Key, LeaseId, Measure, Operation, Subject, Test, codec,
};

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Wait {
    pub(super) tests: Vec<Test>,
    pub(super) then: Encoded<Vec<Operation>>,
}

/// A digest of the space and the tests, and of the client if their result depends on it.
pub(super) type QueueId = [u8; 32];

#[derive(Default)]
pub(super) struct Queues {
    /// Each queue's members by arrival. No queue is empty.
    members: BTreeMap<QueueId, BTreeMap<ItemId, Handle>>,
    /// The heads that may be able to go on, by arrival. It is empty between requests.
    woken: BTreeMap<ItemId, (QueueId, Handle)>,
    /// The queues whose tests have passed, and that no change has concerned since. So a barrier is
    /// counted once, not once for each waiter. It is empty between requests.
    passed: BTreeSet<QueueId>,
}

fn queue_id(space: &Space, client: u32, wait: &Wait) -> QueueId {
    let personal =
        |test: &Test| matches!(test.subject, Subject::Readable(_) | Subject::Takeable(_));
    let client = wait.tests.iter().any(personal).then_some(client);
    let mut id = Vec::new();
    codec::append(&(space.head.id, client, &wait.tests), &mut id);
    blake3::hash(&id).into()
}

impl Queues {
    /// Whether a change has concerned a wait that is not served yet.
    pub(super) fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    pub(super) fn join(&mut self, space: &mut Space, handle: Handle, arrival: ItemId, wait: &Wait) {
        let id = queue_id(space, handle.client, wait);
        let members = self.members.entry(id).or_default();
        if members.is_empty() {
            wait.tests.iter().for_each(|test| space.queues.add(&id, &test.range));
        }
        members.insert(arrival, handle);
    }

    pub(super) fn leave(
        &mut self,
        space: &mut Space,
        handle: Handle,
        arrival: ItemId,
        wait: &Wait,
    ) {
        let id = queue_id(space, handle.client, wait);
        let members = self.members.get_mut(&id).expect("a waiting batch is in its queue");
        members.remove(&arrival);
        self.woken.remove(&arrival);
        if members.is_empty() {
            self.members.remove(&id);
            wait.tests.iter().for_each(|test| space.queues.remove(&id, &test.range));
        } else {
            self.wake_head(id);
        }
    }

    pub(super) fn wake(&mut self, queues: impl IntoIterator<Item = QueueId>) {
        for id in queues {
            self.passed.remove(&id);
            self.wake_head(id);
        }
    }

    fn wake_head(&mut self, id: QueueId) {
        let head = self.members[&id].first_key_value();
        self.woken.extend(head.map(|(&arrival, &handle)| (arrival, (id, handle))));
    }
}

impl Service {
    pub(super) fn wait(
        &mut self,
        handle: Handle,
        (space, lease): (SpaceId, LeaseId),
        tests: Vec<Test>,
        then: Vec<Operation>,
    ) -> Result<Answer, Error> {
        self.check_ticket(handle, space, lease)?;
        self.check_operations(space, self.rights(space, handle.client), &then)?;
        let mut work = Budget::of(Measure::Examined, EXAMINED_PER_READ);
        if self.view(space, handle.client, &mut work).is_ready(&tests)? {
            let outcomes =
                self.run_branch(Run::new(space, handle.client, self.room(false)), &then)?;
            return Ok(Answer::Batch(BatchOutcome { passed: true, outcomes }));
        }
        let wait = Wait { tests, then: Encoded::new(&then) };
        self.admit(handle, Pending { space, lease, sent_at: 0, state: State::Waiting(wait) })
    }

    /// The waits for locks, among the first [`REPORTED_WAITS`] of all waits.
    pub(super) fn waits_for_locks(&self) -> Waits {
        let (mut waits, mut room) = (Waits::new(), REPORTED_WAITS);
        for members in self.queues.members.values() {
            let Some(head) = members.values().next().filter(|_| room > 0) else { break };
            let (space, wait) = self.waiting(*head);
            let lock = LockId::awaited_by(self.spaces.get(space).shown_id(), &wait.tests);
            for key in members.values().take(room).map_while(|one| Some((lock?, one.client))) {
                *waits.entry(key).or_default() += 1;
            }
            room = room.saturating_sub(if lock.is_some() { members.len() } else { 1 });
        }
        waits
    }

    fn waiting(&self, handle: Handle) -> (SpaceId, &Wait) {
        let Pending { space, state: State::Waiting(wait), .. } = self.tickets.get(handle) else {
            unreachable!("only waiting batches are in queues")
        };
        (*space, wait)
    }

    /// Refuses now what would certainly be refused after the wait.
    fn check_operations(
        &self,
        space: SpaceId,
        rights: Rights,
        operations: &[Operation],
    ) -> Result<(), Error> {
        operations.iter().try_for_each(|operation| match operation {
            Operation::Get(_) => rights.to_read(),
            Operation::Delete(_) => rights.to_take(),
            Operation::Put(put) => {
                rights.to_take().or_else(|_| rights.to_add())?;
                self.entry_limit(space).check_put(put)
            }
            Operation::Batch(_) => Ok(()),
        })
    }

    /// Whether the head of a queue can go on. If not, its client pays for the work from `in_vain`.
    fn can_go_on(
        &self,
        (space, queue): (SpaceId, QueueId),
        client: u32,
        tests: &[Test],
        in_vain: &mut Budget,
    ) -> Result<bool, Error> {
        let mut work = Budget::of(Measure::Examined, EXAMINED_PER_READ);
        let mut view = self.view(space, client, &mut work);
        view.rights.to_use()?;
        // Each client needs its own right to compare a value.
        let shared = !tests.iter().any(|test| matches!(test.subject, Subject::Value(_)));
        if (shared && self.queues.passed.contains(&queue)) || view.is_ready(tests)? {
            return Ok(true);
        }
        let look_ups = tests.len() + codec::size(&tests) / BYTES_PER_EXAMINED;
        in_vain.spend(look_ups + EXAMINED_PER_READ - work.left()).map(|()| false)
    }

    pub(super) fn serve_waits(&mut self) {
        if self.queues.woken.is_empty() && self.queues.passed.is_empty() {
            return;
        }
        let mut budgets = BTreeMap::new();
        while let Some((_, (queue, handle))) = self.queues.woken.pop_first() {
            let (space, wait) = self.waiting(handle);
            let fresh = Budget::of(Measure::Examined, EXAMINED_IN_VAIN);
            let in_vain = budgets.entry(handle.client).or_insert(fresh);
            match self.can_go_on((space, queue), handle.client, &wait.tests, in_vain) {
                Ok(false) => {}
                Ok(true) => {
                    let then = wait.then.decode();
                    self.queues.passed.insert(queue);
                    self.grant(handle, Ok(then));
                }
                Err(error) => self.grant(handle, Err(error)),
            }
        }
        self.queues.passed.clear();
    }

    fn grant(&mut self, handle: Handle, then: Result<Vec<Operation>, Error>) {
        let wait @ Pending { space, lease, .. } = self.close(handle);
        let mut run = Run::new(space, handle.client, self.room(false));
        run.grant = Some(handle);
        run.credit = wait.charge();
        let room = self.tickets.room(&self.store, handle.client);
        if room < run.reply.left() {
            run.reply = Budget::new(room, TOO_MANY_BYTES);
        }
        if let Some(budget) = self.budget_for_grant().filter(|it| it.left() < run.reply.left()) {
            run.reply = budget;
        }
        let outcomes = then.and_then(|then| self.run_branch(run, &then));
        let outcome = outcomes.map(|outcomes| BatchOutcome { passed: true, outcomes });
        let revision = self.spaces.get(space).head.revision;
        let grant = Encoded::new(&Grant { ticket: handle.ticket, lease, revision, outcome });
        self.open(handle, Pending { space, lease, sent_at: 0, state: State::Granted(grant) });
        self.announce(handle);
    }

    /// Writes the entries that are held for a grant into the next revision, as they were.
    pub(super) fn give_back(&mut self, space: SpaceId, grant: Handle) {
        let space = self.spaces.get_mut(space);
        for key in space.entries.held_for(grant) {
            let id = space.entries.held(&key).expect("the indexes of held entries agree");
            let entry = Version::load(&self.store, id).into_entry(&key);
            space.write(&mut self.store, &entry.key, Version::of(&entry));
            // The commit would do that, after all of them were held twice.
            if self.rules.releases_held_at_once {
                space.entries.release(&mut self.store, &key);
            }
        }
    }

    /// Discards held entries. They have counted for tests, so waiting batches may now go on.
    pub(super) fn release_held(&mut self, space: SpaceId, sorted: &[Key]) {
        let space = self.spaces.get_mut(space);
        sorted.iter().for_each(|key| space.entries.release(&mut self.store, key));
        self.queues.wake(space.queues.concerned(sorted));
    }
}
