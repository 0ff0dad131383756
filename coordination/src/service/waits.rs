//! Waiting batches: their queues, and serving them in order of arrival.
//!
//! Batches with equal tests form one queue. A change wakes the queues whose tests it concerns, and
//! only their heads are looked at. A batch that is served becomes a grant.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Service;
use super::budget::Budget;
use super::execution::{Run, check_entry_size};
use super::items::Version;
use super::rights::Rights;
use super::space::{Space, SpaceId};
use super::store::ItemId;
use super::tickets::{Handle, Pending, State, TOO_MANY_BYTES};
use crate::limits::EXAMINED_PER_READ;
use crate::{
    Answer, BatchOutcome, Error, Grant, Key, LeaseId, Measure, Operation, Subject, Test, codec,
};

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Wait {
    pub(super) tests: Vec<Test>,
    pub(super) then: Vec<Operation>,
}

/// The encoded space and tests, and the client if their result depends on it.
pub(super) type QueueId = Arc<[u8]>;

#[derive(Default)]
pub(super) struct Queues {
    /// Each queue's members by arrival. No queue is empty.
    members: BTreeMap<QueueId, BTreeMap<ItemId, Handle>>,
    /// The heads that may be able to go on, by arrival. It is empty between requests.
    woken: BTreeMap<ItemId, Handle>,
}

fn queue_id(space: &Space, client: u32, wait: &Wait) -> QueueId {
    let personal =
        |test: &Test| matches!(test.subject, Subject::Readable(_) | Subject::Takeable(_));
    let client = wait.tests.iter().any(personal).then_some(client);
    let mut id = Vec::new();
    codec::append(&(space.head.id, client, &wait.tests), &mut id);
    id.into()
}

impl Queues {
    pub(super) fn join(&mut self, space: &mut Space, handle: Handle, arrival: ItemId, wait: &Wait) {
        let id = queue_id(space, handle.client, wait);
        let members = self.members.entry(id.clone()).or_default();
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
            self.wake([id]);
        }
    }

    pub(super) fn wake(&mut self, queues: impl IntoIterator<Item = QueueId>) {
        for id in queues {
            self.woken.extend(self.members[&id].first_key_value());
        }
    }
}

impl Service {
    pub(super) fn wait(
        &mut self,
        handle: Handle,
        space: SpaceId,
        lease: LeaseId,
        wait: Wait,
    ) -> Result<Answer, Error> {
        self.check_ticket(handle, space, lease)?;
        self.check_operations(self.rights(space, handle.client), &wait.then)?;
        if self.is_ready(space, handle.client, &wait)? {
            let outcomes = self.run_branch(self.new_run(space, handle.client), &wait.then)?;
            return Ok(Answer::Batch(BatchOutcome { passed: true, outcomes }));
        }
        self.admit(handle, Pending { space, lease, sent_at: 0, state: State::Waiting(wait) })
    }

    /// Refuses now what would certainly be refused after the wait.
    fn check_operations(&self, rights: Rights, operations: &[Operation]) -> Result<(), Error> {
        operations.iter().try_for_each(|operation| match operation {
            Operation::Get(_) => rights.to_read(),
            Operation::Delete(_) => rights.to_take(),
            Operation::Put(put) => {
                rights.to_take().or_else(|_| rights.to_add())?;
                check_entry_size(put, self.head.settings.max_entry_bytes)
            }
            Operation::Batch(_) => Ok(()),
        })
    }

    fn is_ready(&self, space: SpaceId, client: u32, wait: &Wait) -> Result<bool, Error> {
        let mut work = Budget::of(Measure::Examined, EXAMINED_PER_READ);
        let mut view = self.view(space, client, &mut work);
        view.rights.to_use()?;
        view.is_ready(&wait.tests)
    }

    pub(super) fn serve_waits(&mut self) {
        while let Some((_, handle)) = self.queues.woken.pop_first() {
            let Pending { space, state: State::Waiting(wait), .. } = self.tickets.get(handle)
            else {
                unreachable!("only waiting batches are in queues")
            };
            match self.is_ready(*space, handle.client, wait) {
                Ok(false) => {}
                ready => self.grant(handle, ready.map(|_| wait.then.clone())),
            }
        }
    }

    fn grant(&mut self, handle: Handle, then: Result<Vec<Operation>, Error>) {
        let Pending { space, lease, .. } = self.close(handle);
        let mut run = Run { grant: Some(handle), ..self.new_run(space, handle.client) };
        let room = self.tickets.room(&self.store, handle.client);
        if room < self.sizes.reply_bytes {
            run.reply = Budget::new(room, TOO_MANY_BYTES);
        }
        let outcomes = then.and_then(|then| self.run_branch(run, &then));
        let outcome = outcomes.map(|outcomes| BatchOutcome { passed: true, outcomes });
        let revision = self.spaces.get(space).head.revision;
        let grant = Grant { ticket: handle.ticket, lease, revision, outcome };
        self.open(handle, Pending { space, lease, sent_at: 0, state: State::Granted(grant) });
        self.announce(handle.client);
    }

    /// Writes the entries that are held for a grant into the next revision, as they were.
    pub(super) fn give_back(&mut self, space: SpaceId, grant: Handle) {
        let space = self.spaces.get_mut(space);
        for key in space.entries.held_for(grant) {
            let id = space.entries.held(&key).expect("the indexes of held entries agree");
            let entry = Version::load(&self.store, id).into_entry(&key);
            space.write(&mut self.store, &entry);
        }
    }

    /// Discards held entries. They have counted for tests, so waiting batches may now go on.
    pub(super) fn release_held(&mut self, space: SpaceId, sorted: &[Key]) {
        let space = self.spaces.get_mut(space);
        sorted.iter().for_each(|key| space.entries.release(&mut self.store, key));
        self.queues.wake(space.queues.concerned(sorted));
    }
}
