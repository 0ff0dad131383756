//! Batches that are sent together after one read (S7). The values that were read and the batches go
//! in, and the batches come out with their verdicts.
//!
//! A later batch is decided on the values that the earlier ones are expected to write. The service
//! checks each verdict, so a wrong guess only costs another attempt.

use coordination::encryption::Comparison;

use super::{KnownValues, with_verdicts};
use crate::{
    Batch, Content, Entry, Found, Key, Operation, Put, Range, SpaceKey, SpaceRequest, Subject, Test,
};

pub(super) struct Chain {
    pub(super) requests: Vec<SpaceRequest>,
    /// What reads are expected to give after these requests.
    known: KnownValues,
    /// The known keys that the last request is expected to write.
    last_written: Vec<Key>,
}

impl Chain {
    pub(super) fn new(first: &Batch, comparisons: &[Comparison], known: KnownValues) -> Chain {
        let mut chain = Chain { requests: Vec::new(), known, last_written: Vec::new() };
        chain.add(first, comparisons);
        chain
    }

    /// Adds a batch if the values for its `tests` are known. With `keeps_order`, it must also be
    /// unable to write unless all earlier ones have run.
    pub(super) fn try_add(
        &mut self,
        key: &SpaceKey,
        batch: &Batch,
        tests: &[Test],
        keeps_order: bool,
    ) -> bool {
        let compare = |test: &Test| {
            let Range::Key(tested) = &test.range else { return None };
            let mut comparison = Comparison::new(test);
            comparison.take(key, self.known.get(tested)?.clone()).ok()?;
            Some(comparison)
        };
        let Some(comparisons) = tests.iter().map(compare).collect::<Option<Vec<_>>>() else {
            return false;
        };
        if keeps_order && self.may_write_early(batch, &comparisons) {
            return false;
        }
        self.add(batch, &comparisons);
        true
    }

    /// A verdict on the last request's value holds only if that request has run, because no other
    /// value has its nonce. But the service stops at the first test that fails.
    fn may_write_early(&self, batch: &Batch, comparisons: &[Comparison]) -> bool {
        let needs_last = |test: &Test| {
            is_of_value(test)
                && matches!(&test.range, Range::Key(key) if self.last_written.contains(key))
        };
        if batch.otherwise.iter().all(|operation| matches!(operation, Operation::Get(_))) {
            values_pass(batch, comparisons) && !batch.tests.iter().any(needs_last)
        } else {
            !batch.tests.first().is_some_and(needs_last)
        }
    }

    /// Tests of anything but values are expected to pass.
    fn add(&mut self, batch: &Batch, comparisons: &[Comparison]) {
        self.requests.push(with_verdicts(batch.clone(), comparisons));
        self.last_written.clear();
        let branch = if values_pass(batch, comparisons) { &batch.then } else { &batch.otherwise };
        for operation in branch {
            match operation {
                Operation::Put(Put { key, numbered: false, content: Some(content), .. }) => {
                    if let Some(page) = self.known.get_mut(key) {
                        *page = page_after_put(key, content);
                        self.last_written.push(key.clone());
                    }
                }
                Operation::Get(_) | Operation::Put(_) => {}
                Operation::Delete(delete) => match &delete.range {
                    Range::Key(key) => drop(self.known.remove(key)),
                    _ => self.known.clear(),
                },
                Operation::Batch(_) => self.known.clear(),
            }
        }
    }
}

fn is_of_value(test: &Test) -> bool {
    matches!(test.subject, Subject::Value(_))
}

/// The comparisons of the batch's own tests come before those of nested batches.
fn values_pass(batch: &Batch, comparisons: &[Comparison]) -> bool {
    let own = batch.tests.iter().filter(|test| is_of_value(test)).count();
    comparisons.iter().take(own).all(Comparison::has_passed)
}

/// It has only what a comparison looks at.
fn page_after_put(key: &Key, content: &Content) -> Found {
    let entry = Entry {
        key: key.clone(),
        value: content.value.clone(),
        secret: content.secret,
        created: 0,
        changed: 0,
        version: 0,
        owner: 0,
        readers: None,
        lease: None,
    };
    Found { entries: vec![entry], count: 1, uncounted: None, next: None }
}
