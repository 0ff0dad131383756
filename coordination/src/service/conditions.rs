//! Evaluates the tests of a batch against a space.

use std::cmp::Ordering;

use protocol::canary::{Canary, broken};

use super::budget::Budget;
use super::items::Version;
use super::reading::View;
use super::rights::require;
use crate::envelope::{Verdict, header};
use crate::{
    Action, Error, Key, Measure, Mistake, Objection, Operation, Range, Subject, Test, codec,
};

/// Whether tests see the entries that are held for uncollected grants.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HeldEntries {
    Count,
    Ignore,
}

/// Whether a test is about entries that the caller can get. Held ones are not among them.
fn needs_entry(subject: &Subject) -> bool {
    matches!(subject, Subject::Value(_) | Subject::Readable(_) | Subject::Takeable(_))
}

impl View<'_> {
    pub(super) fn passes(&mut self, tests: &[Test]) -> Result<bool, Error> {
        self.all(tests, HeldEntries::Count)
    }

    /// Whether a waiting batch can go on. A held entry keeps a lock closed. But it must not wake
    /// the next client that waits to take an entry, because that client would get nothing.
    pub(super) fn is_ready(&mut self, tests: &[Test]) -> Result<bool, Error> {
        let entries = &self.space.entries;
        let sees_held = |test: &&Test| {
            entries.holds_any()
                && !needs_entry(&test.subject)
                && entries.held_within(&test.range.selection().span).next().is_some()
        };
        Ok(self.passes(tests)? && self.all(tests.iter().filter(sees_held), HeldEntries::Ignore)?)
    }

    /// Appends the verdicts of the nested batches that will run, in the order in which they run.
    pub(super) fn decide(
        &mut self,
        branch: &[Operation],
        out: &mut Vec<bool>,
    ) -> Result<(), Error> {
        for operation in branch {
            if let Operation::Batch(batch) = operation {
                let passed = self.passes(&batch.tests)?;
                out.push(passed);
                self.decide(if passed { &batch.then } else { &batch.otherwise }, out)?;
            }
        }
        Ok(())
    }

    fn all<'t>(
        &mut self,
        tests: impl IntoIterator<Item = &'t Test>,
        held: HeldEntries,
    ) -> Result<bool, Error> {
        for test in tests {
            if !self.test(test, held)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn test(&mut self, test: &Test, held: HeldEntries) -> Result<bool, Error> {
        use Subject::{Count, Readable, Takeable, Value};
        let Test { range, compare, subject } = test;
        let needs_entry = needs_entry(subject);
        if needs_entry {
            self.rights.to_read()?;
        }
        if let (Value(verdict), Some(_)) = (subject, self.space.protected) {
            return self.check_verdict(range, codec::parse(verdict).ok_or(Mistake::Encoding)?);
        }
        let (selection, entries) = (range.selection(), &self.space.entries);
        let (mut current, mut count) = (Some(entries.within(&selection.span)), 0);
        if matches!(subject, Count(_)) && !selection.filters() {
            (current, count) = (None, entries.count(&selection.span) as u64);
        }
        let with_held = held == HeldEntries::Count && !needs_entry;
        let held = entries.held_within(&selection.span).take_while(|_| with_held);
        let mut examined = Budget::of(Measure::Examined, self.examined_per_test);
        for (key, id) in current.into_iter().flatten().map(|(key, it)| (key, it.id)).chain(held) {
            if matches!(subject, Count(n) | Readable(n) | Takeable(n) if count > *n) {
                break;
            }
            examined.spend(1)?;
            self.examine(key)?;
            if !selection.admits(key) {
                continue;
            }
            let entry = self.load(id)?;
            if self.compare(subject, key, &entry)?.is_some_and(|order| !compare.holds(order)) {
                return Ok(false);
            }
            let takes = || self.rights.to_take_from(entry.owner).is_ok();
            count += u64::from(match subject {
                Readable(_) => self.rights.reads(&entry),
                Takeable(_) => self.rights.reads(&entry) && takes(),
                _ => true,
            });
        }
        Ok(match subject {
            Count(n) | Readable(n) | Takeable(n) => compare.holds(count.cmp(n)),
            _ if count > 0 => true,
            Value(_) => false,
            Subject::Lease(n) => compare.holds(0.cmp(n)),
            Subject::Created(n) | Subject::Changed(n) | Subject::Version(n) => {
                compare.holds(0.cmp(n))
            }
        })
    }

    /// S7: takes the client's verdict on encrypted values, if they are still those that it read.
    ///
    /// A refusal needs that too, because a changed value before it might fail the test first.
    fn check_verdict(&mut self, range: &Range, verdict: Verdict) -> Result<bool, Error> {
        let (selection, mut headers, mut count) = (range.selection(), blake3::Hasher::new(), 0);
        let (mut examined, mut allowed) =
            (Budget::of(Measure::Examined, self.examined_per_test), Ok(()));
        for (key, entry) in self.space.entries.within(&selection.span) {
            if let Err(too_many) = examined.spend(1).and_then(|()| self.examine(key)) {
                return allowed.and(Err(too_many));
            }
            if !selection.admits(key) {
                continue;
            }
            let entry = self.load(entry.id)?;
            allowed = allowed.and_then(|()| self.check_comparable(key, &entry));
            if !self.rights.reads(&entry) {
                continue;
            }
            headers.update(header(entry.value));
            count += 1;
            if !verdict.passed && count == verdict.entries {
                break;
            }
        }
        match headers.finalize() == verdict.digest || broken(Canary::S7AnyVerdict) {
            true => allowed.map(|()| verdict.passed),
            false => Err(Objection::Stale.to_error(self.rights.client)),
        }
    }

    fn check_comparable(&self, key: &Key, entry: &Version<'_>) -> Result<(), Error> {
        self.rights.to_read_entry(key, entry)?;
        require(self.rights.client, !entry.secret, Action::CompareSecret(key.clone()))
    }

    /// How one entry compares with the operand. `None` if the test only counts.
    fn compare(
        &mut self,
        subject: &Subject,
        key: &Key,
        entry: &Version<'_>,
    ) -> Result<Option<Ordering>, Error> {
        Ok(Some(match subject {
            Subject::Value(value) => {
                self.check_comparable(key, entry)?;
                self.work.scan(value.len().min(entry.value.len()))?;
                entry.value.cmp(value)
            }
            Subject::Created(revision) => entry.created.cmp(revision),
            Subject::Changed(revision) => entry.changed.cmp(revision),
            Subject::Version(version) => entry.version.cmp(version),
            Subject::Lease(lease) => entry.lease.unwrap_or(0).cmp(lease),
            Subject::Count(_) | Subject::Readable(_) | Subject::Takeable(_) => return Ok(None),
        }))
    }
}
