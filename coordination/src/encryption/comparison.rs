//! Decides a test of values, which servers cannot (S7). The pages of its range go in, and the
//! operand that the service takes comes out.
//!
//! The pages need not be of one revision, because the service checks all that was read.

use bytes::Bytes;

use super::{Forgery, SpaceKey};
use crate::envelope::{Verdict, header};
use crate::limits::EXAMINED_PER_REQUEST;
use crate::{Compare, Found, Get, Operation, SpaceRequest, Subject, Test, codec};

/// The tests of values in a request, at any depth.
pub fn tests_of_values(request: &mut SpaceRequest) -> Vec<&mut Test> {
    fn add<'a>(tests: &'a mut [Test], of: [&'a mut [Operation]; 2], all: &mut Vec<&'a mut Test>) {
        all.extend(tests.iter_mut().filter(|test| matches!(test.subject, Subject::Value(_))));
        for operation in of.into_iter().flatten() {
            if let Operation::Batch(inner) = operation {
                add(&mut inner.tests, [&mut inner.then, &mut inner.otherwise], all);
            }
        }
    }
    let mut all = Vec::new();
    match request {
        SpaceRequest::Batch(it) => add(&mut it.tests, [&mut it.then, &mut it.otherwise], &mut all),
        SpaceRequest::Wait { tests, then, .. } => add(tests, [then, &mut []], &mut all),
        _ => {}
    }
    all
}

/// One test of values that is being decided.
pub struct Comparison {
    compare: Compare,
    operand: Bytes,
    /// The read of the next page. `None` once the test is decided.
    next: Option<Get>,
    has_failed: bool,
    entries: u64,
    headers: blake3::Hasher,
}

impl Comparison {
    /// Begins one of the [`tests_of_values`].
    pub fn new(test: &Test) -> Comparison {
        let operand =
            if let Subject::Value(it) = &test.subject { it.clone() } else { Bytes::new() };
        // At every level, the service refuses a test that examines more.
        let limit = Some(EXAMINED_PER_REQUEST as u64 + 1);
        Comparison {
            compare: test.compare,
            operand,
            next: Some(Get { limit, ..Get::new(test.range.clone()) }),
            has_failed: false,
            entries: 0,
            headers: blake3::Hasher::new(),
        }
    }

    /// The read whose page it needs next, if any.
    pub fn next_read(&self) -> Option<&Get> {
        self.next.as_ref()
    }

    /// Takes that page, as the servers have sent it.
    ///
    /// # Errors
    ///
    /// See [`Forgery`].
    pub fn take(&mut self, key: &SpaceKey, page: Found) -> Result<(), Forgery> {
        let Some(get) = self.next.take() else { return Ok(()) };
        for entry in page.entries {
            self.entries += 1;
            self.headers.update(header(&entry.value));
            let mut entry = [entry];
            key.open_page(&get, &mut entry)?;
            // At a secret, the service refuses the test.
            self.has_failed =
                entry[0].secret || !self.compare.holds(entry[0].value.cmp(&self.operand));
            if self.has_failed {
                return Ok(());
            }
        }
        let left = (EXAMINED_PER_REQUEST as u64 + 1).checked_sub(self.entries).filter(|it| *it > 0);
        let is_further = |next: &_| get.resume.as_ref().is_none_or(|last| last < next);
        let resume = page.next.filter(is_further);
        self.next =
            (left.is_some() && resume.is_some()).then_some(Get { limit: left, resume, ..get });
        Ok(())
    }

    /// Whether the test passes, once it needs no further page.
    pub fn has_passed(&self) -> bool {
        self.entries > 0 && !self.has_failed
    }

    /// What takes the place of the test's subject. If a read was denied, call this anyway: the
    /// service then refuses the test as it does in a plain space, if it gets that far.
    pub fn verdict(&self) -> Subject {
        let (entries, digest) = (self.entries, self.headers.finalize().into());
        let mut bytes = Vec::new();
        codec::append(&Verdict { passed: self.has_passed(), entries, digest }, &mut bytes);
        Subject::Value(bytes.into())
    }
}
