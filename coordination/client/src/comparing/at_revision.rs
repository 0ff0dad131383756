//! Answers a batch that tests encrypted values and only reads, all at one revision (S7). No writer
//! can outdate that.
//!
//! One request reads the tested values, and runs the other tests. The reads of the chosen branches
//! then come from the history. If that is too short, they join a repetition of the first request.
//! Nothing comes out if the service may refuse a test, because only it knows the exact refusal.
//! A batch that may write can be answered so too, but nothing comes out if its branch does write.

use std::time::Instant;

use crate::limits::{EXAMINED_PER_READ, EXAMINED_PER_REQUEST};
use crate::transport::{Place, Replied};
use crate::{
    Answer, Batch, BatchOutcome, Bytes, Error, Found, Get, Operation, Outcome, Refusal, Request,
    Result, Revision, Space, SpaceIdentity, SpaceKey, SpaceRequest, Subject, Test,
};

impl Space {
    pub(super) async fn read_at_one_revision(
        &self,
        key: &SpaceKey,
        batch: &Batch,
        place: Place,
    ) -> Result<Option<Replied>> {
        let began = Instant::now();
        let tests = all_tests(batch);
        let mut with_values = true;
        let mut expected_reads = Vec::new();
        while began.elapsed() < self.driver().transport.deadline {
            let probes = tests.iter().map(|test| probe(test, with_values));
            let operations = probes.chain(expected_reads.iter().cloned()).collect();
            let mut replied = self.read_all(key, operations, place).await?;
            let mut probed = match replied.reply.answer {
                Ok(answer) => expect!(answer, Answer::Batch(done) => done.outcomes)?,
                // The values may be too long for one reply.
                Err(_) if std::mem::take(&mut with_values) => continue,
                Err(_) => return Ok(None),
            };
            let expected_outcomes = probed.split_off(tests.len().min(probed.len()));
            let revision = replied.reply.revision;
            let view = View { space: self, key, revision, identity: replied.space };
            let mut results = Vec::with_capacity(tests.len());
            for (test, outcome) in tests.iter().zip(probed) {
                results.push(view.passes(test, outcome).await?);
            }
            let mut choices = Vec::new();
            let chosen = choose(batch, &results, &mut choices);
            let chosen = chosen.map(|then| Batch { then, ..Batch::default() });
            let Some(Batch { then: reads, .. }) = chosen.filter(Batch::only_reads) else {
                return Ok(None);
            };
            let outcomes = if reads == expected_reads {
                Ok(expected_outcomes)
            } else {
                view.read(reads.clone()).await?
            };
            if matches!(outcomes, Err(Refusal::TooOld { oldest }) if oldest > revision) {
                if !expected_reads.is_empty() && self.has_compared_long_enough() {
                    break;
                }
                expected_reads = reads;
                continue;
            }
            replied.reply.answer = outcomes.map(|outcomes| {
                let mut done = BatchOutcome { passed: true, outcomes };
                set_choices(&mut done, &mut choices.into_iter());
                Answer::Batch(done)
            });
            return Ok(Some(replied));
        }
        Err(Error::Contended)
    }

    async fn read_all(&self, key: &SpaceKey, then: Vec<Operation>, at: Place) -> Result<Replied> {
        let batch = SpaceRequest::Batch(Batch { then, ..Batch::default() });
        self.send_and_open(key, &mut Request::Space(self.name().into(), batch), at).await
    }
}

/// A space at one revision.
struct View<'a> {
    space: &'a Space,
    key: &'a SpaceKey,
    revision: Revision,
    identity: Option<SpaceIdentity>,
}

impl View<'_> {
    async fn read(&self, mut reads: Vec<Operation>) -> Result<Result<Vec<Outcome>, Refusal>> {
        if let Err(refusal) = set_revision(&mut reads, self.revision) {
            return Ok(Err(refusal));
        }
        let replied = self.space.read_all(self.key, reads, Place::InOwnTurn).await?;
        // A space that was replaced has lost its history.
        if replied.space.zip(self.identity).is_some_and(|(now, then)| now != then) {
            return Ok(Err(Refusal::TooOld { oldest: Revision::MAX }));
        }
        match replied.reply.answer {
            Ok(answer) => expect!(answer, Answer::Batch(done) => Ok(done.outcomes)),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// `None` if it is refused.
    async fn page(&self, get: Get) -> Result<Option<Found>> {
        let Ok(mut outcomes) = self.read(vec![get.into()]).await? else { return Ok(None) };
        expect!(outcomes.pop(), Some(Outcome::Get(page)) => Some(page))
    }

    /// The result of a test, from that of its [`probe`]. `None` if the service must decide.
    async fn passes(&self, test: &Test, probed: Outcome) -> Result<Option<bool>> {
        let Subject::Value(operand) = &test.subject else {
            return expect!(probed, Outcome::Batch(done) => Some(done.passed));
        };
        let first = match probed {
            Outcome::Get(page) => Some(page),
            _ => self.page(Get::new(test.range.clone())).await?,
        };
        let Some(first) = first else { return Ok(None) };
        self.compare(test, operand, first).await
    }

    /// The entries of a test's range, from the beginning of this page on. One read may count only
    /// some of them. `None` if a read is refused, or if the service would refuse so long a test.
    async fn count_from(&self, test: &Test, page: &Found) -> Result<Option<u64>> {
        let (mut count, mut resume) = (page.count, page.uncounted.clone());
        for _ in 0..=EXAMINED_PER_REQUEST / EXAMINED_PER_READ {
            if resume.is_none() {
                return Ok(Some(count));
            }
            let rest = Get { resume, limit: Some(0), ..Get::new(test.range.clone()) };
            let Some(rest) = self.page(rest).await? else { break };
            (count, resume) = (count.saturating_add(rest.count), rest.uncounted);
        }
        Ok(None)
    }

    async fn compare(&self, test: &Test, operand: &Bytes, mut page: Found) -> Result<Option<bool>> {
        let Some(total) = self.count_from(test, &page).await? else { return Ok(None) };
        let mut seen = 0;
        let mut passed = total > 0;
        loop {
            if page.entries.iter().any(|entry| entry.secret) {
                return Ok(None);
            }
            seen += page.entries.len() as u64;
            passed &= page.entries.iter().all(|entry| test.compare.holds(entry.value.cmp(operand)));
            if seen > EXAMINED_PER_REQUEST as u64 {
                return Ok(None);
            }
            // A count includes the entries that this client may not read.
            if page.next.is_none() {
                return Ok((seen == total).then_some(passed));
            }
            if page.entries.is_empty() {
                let rest = self.count_from(test, &page).await?;
                let has_seen_all = rest.is_some_and(|rest| seen.checked_add(rest) == Some(total));
                return Ok((!passed && has_seen_all).then_some(false));
            }
            let limit = (!passed).then_some(0);
            let rest = Get { resume: page.next, limit, ..Get::new(test.range.clone()) };
            let Some(next) = self.page(rest).await? else { return Ok(None) };
            page = next;
        }
    }
}

/// The operation that gives a test's result or values. An empty batch stands for values that are
/// read later.
fn probe(test: &Test, with_values: bool) -> Operation {
    match test.subject {
        Subject::Value(_) if with_values => Get::new(test.range.clone()).into(),
        Subject::Value(_) => Batch::default().into(),
        _ => Batch::default().when(test.clone()).into(),
    }
}

/// The batch's own tests, then those within `then`, and then those within `otherwise`.
fn all_tests(batch: &Batch) -> Vec<&Test> {
    batch.tests.iter().chain(tests_in(&batch.then)).chain(tests_in(&batch.otherwise)).collect()
}

fn tests_in(branch: &[Operation]) -> Vec<&Test> {
    let mut tests = Vec::new();
    for operation in branch {
        if let Operation::Batch(inner) = operation {
            tests.extend(all_tests(inner));
        }
    }
    tests
}

/// The branch that follows from the results of [`all_tests`], with no test left in it. `choices`
/// gets for each batch that runs whether it has passed. `None` if a needed result is missing.
fn choose(
    batch: &Batch,
    results: &[Option<bool>],
    choices: &mut Vec<bool>,
) -> Option<Vec<Operation>> {
    let (own, mut rest) = results.split_at_checked(batch.tests.len())?;
    let passed = own.iter().copied().find(|result| *result != Some(true)).unwrap_or(Some(true))?;
    choices.push(passed);
    if !passed {
        rest = rest.get(tests_in(&batch.then).len()..)?;
    }
    let mut branch = if passed { batch.then.clone() } else { batch.otherwise.clone() };
    for operation in &mut branch {
        if let Operation::Batch(inner) = operation {
            let then = choose(inner, rest, choices)?;
            rest = rest.get(all_tests(inner).len()..)?;
            *inner = Batch { then, ..Batch::default() };
        }
    }
    Some(branch)
}

fn set_revision(reads: &mut [Operation], current: Revision) -> Result<(), Refusal> {
    reads.iter_mut().try_for_each(|operation| match operation {
        Operation::Get(get) => match *get.revision.get_or_insert(current) {
            asked if asked > current => Err(Refusal::FutureRevision { asked, current }),
            _ => Ok(()),
        },
        Operation::Batch(inner) => set_revision(&mut inner.then, current),
        Operation::Put(_) | Operation::Delete(_) => Ok(()),
    })
}

fn set_choices(done: &mut BatchOutcome, choices: &mut impl Iterator<Item = bool>) {
    done.passed = choices.next().unwrap_or_default();
    for outcome in &mut done.outcomes {
        if let Outcome::Batch(inner) = outcome {
            set_choices(inner, choices);
        }
    }
}
