//! Estimates how heavy a request is (P1). A request goes in, and the bytes of the state that it may
//! copy or go through come out. No result depends on them.

use protocol::limits::WORK_PER_CLIENT_TURN;

use super::Service;
use super::canary::{ServiceCanary, is_broken};
use super::space::{Space, SpaceId};
use crate::limits::{
    BYTES_PER_EXAMINED, EXAMINED_BY_FILTERS, EXAMINED_PER_LATE_OPERATION, EXAMINED_PER_READ,
    LARGE_MESSAGE_BYTES, LEASES_PER_PAGE, LIGHT_WORK_BYTES, MAX_STEPS,
};
use crate::wire::{self, Command, Delivery};
use crate::{Batch, Key, LargeRequest, Operation, Range, Request, SpaceRequest, Subject, Test};

/// The work of one request so far.
struct Estimate<'a> {
    service: &'a Service,
    space: &'a Space,
    bytes: u64,
    operations: usize,
}

impl Service {
    /// The work of the other commands follows their length, or only administrators send them.
    pub(super) fn estimate_work(&self, client: u32, payload: &[u8]) -> u64 {
        let (_, command) = wire::decode(payload, client, Delivery::Ordered, self.rules);
        if let Command::Large(LargeRequest::Bundle(writes)) = &command {
            return self.estimate_bundle(client, writes);
        }
        // Only rebuilding the reply would tell its length.
        if let Command::Large(LargeRequest::Recall { .. }) = &command {
            return self.room(true).reply_bytes as u64;
        }
        if let Command::Basic { request, .. } = &command
            && let Request::Space(name, inner) = request
            && let Some(id) = self.spaces.find(name)
            && self.validate(request).is_ok()
        {
            return self.work_in_space(id, inner);
        }
        0
    }

    /// The writes of a bundle count as one request.
    pub(super) fn work_of_writes<'a>(&self, writes: impl Iterator<Item = &'a Request>) -> u64 {
        let mut bytes = 0;
        for write in writes {
            if let Request::Space(name, SpaceRequest::Batch(batch)) = write
                && let Some(id) = self.spaces.find(name)
            {
                let mut work =
                    Estimate { service: self, space: self.spaces.get(id), bytes, operations: 0 };
                work.add_batch(batch);
                bytes = work.bytes;
            }
        }
        if bytes < LIGHT_WORK_BYTES { 0 } else { bytes }
    }

    /// It is 0 for a light request.
    pub(super) fn work_in_space(&self, id: SpaceId, request: &SpaceRequest) -> u64 {
        let space = self.spaces.get(id);
        let mut work = Estimate { service: self, space, bytes: 0, operations: 0 };
        match request {
            SpaceRequest::Batch(batch) => work.add_batch(batch),
            SpaceRequest::Wait { tests, then, .. } => work.add_steps(tests, then),
            SpaceRequest::Changes { from, .. } => {
                work.add_page(space.history.count_from(from.revision));
            }
            SpaceRequest::End(number) | SpaceRequest::ShowLease { number, keys: true } => {
                work.add_examined(space.entries.count_of_lease(*number));
            }
            SpaceRequest::Leases { .. } => {
                work.add_examined(self.leases.len().min(LEASES_PER_PAGE))
            }
            SpaceRequest::Change(_) => work.add_examined(space.entries.len()),
            _ => {}
        }
        if work.bytes < LIGHT_WORK_BYTES { 0 } else { work.bytes }
    }
}

impl Estimate<'_> {
    fn add_batch(&mut self, batch: &Batch) {
        self.add_steps(&batch.tests, &batch.then);
        self.add_steps(&[], &batch.otherwise);
    }

    /// It stops at a whole turn, so that the estimate itself stays light.
    fn add_steps(&mut self, tests: &[Test], branch: &[Operation]) {
        for test in tests {
            if self.bytes < WORK_PER_CLIENT_TURN {
                let limit = match test.subject {
                    Subject::Count(n) | Subject::Readable(n) | Subject::Takeable(n) => Some(n),
                    _ => None,
                };
                let mut most = self.service.rules.examined_per_test();
                if is_broken(ServiceCanary::ShortEstimate) {
                    most = EXAMINED_PER_READ;
                }
                self.add_examined(self.visited(&test.range, limit).min(most));
            }
        }
        for operation in branch {
            if self.bytes < WORK_PER_CLIENT_TURN {
                self.add_operation(operation);
            }
        }
    }

    fn add_operation(&mut self, operation: &Operation) {
        self.operations += 1;
        if self.operations > MAX_STEPS {
            self.add_examined(EXAMINED_PER_LATE_OPERATION);
        }
        match operation {
            // A request that is not executed yet may give the key the longest value.
            Operation::Put(put) if put.content.is_none() => {
                self.bytes += self.service.entry_limit(self.space.head.id).most;
            }
            Operation::Put(put) if put.old => self.add_entry(&put.key),
            Operation::Put(_) => {}
            Operation::Get(get) => {
                if let Range::Key(key) = &get.range {
                    return self.add_entry(key);
                }
                self.add_page(self.visited(&get.range, get.limit));
                // A filter goes on beyond the limit.
                if get.split_filter().is_some() {
                    self.add_examined(self.visited(&get.range, None).min(EXAMINED_BY_FILTERS));
                }
                if let Some(revision) = get.revision {
                    self.add_examined(self.space.history.count_from(revision));
                }
            }
            Operation::Delete(delete) => {
                self.add_examined(self.visited(&delete.range, delete.limit))
            }
            Operation::Batch(batch) => self.add_batch(batch),
        }
    }

    /// The entries that it takes to find `limit` of a range.
    fn visited(&self, range: &Range, limit: Option<u64>) -> usize {
        if matches!(range, Range::Key(_)) {
            return 1;
        }
        let selection = range.selection();
        let count = self.space.entries.count(&selection.span);
        limit.filter(|_| !selection.searches()).map_or(count, |limit| count.min(limit as usize))
    }

    fn add_examined(&mut self, entries: usize) {
        self.bytes += (entries * BYTES_PER_EXAMINED) as u64;
    }

    fn add_entry(&mut self, key: &Key) {
        let item = self.space.entries.get(key).map(|id| self.service.store.get(id));
        self.bytes += item.map_or(0, |item| item.len() as u64);
    }

    /// One page of so many entries of the space's mean size.
    fn add_page(&mut self, count: usize) {
        let count = count.min(EXAMINED_PER_READ);
        let mean = self.space.entries.used(None) / self.space.entries.len().max(1) as u64;
        self.bytes += (count as u64 * mean).min(LARGE_MESSAGE_BYTES as u64);
        self.add_examined(count);
    }
}
