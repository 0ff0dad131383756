//! Tests of encrypted values, which the client decides (S7). A batch with such tests goes in, and
//! the reply of a plain space comes out.
//!
//! This module reads the values and makes verdicts. `at_revision` answers a batch that only reads.
//! Any other waits in one of the `queues`, and is sent as part of a `chain`.

mod at_revision;
mod chain;
pub(crate) mod queues;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use client::Freshness;
use coordination::encryption::{Comparison, SpaceKey, tests_of_values};
use coordination::{QueryReply, StaleQuery, StaleRead};
use futures_util::future::try_join_all;

use crate::limits::COMPARISONS_IN_FLIGHT;
use crate::transport::{Payload, Place, Replied};
use crate::{
    Answer, Batch, Error, Found, Get, Key, Outcome, Range, Refusal, Reply, Request, Result, Space,
    SpaceRequest, Test,
};

/// For each tested key, what a read of it gives. The values are encrypted.
type KnownValues = BTreeMap<Key, Found>;

fn value_tests(batch: &Batch) -> Vec<Test> {
    let mut request = SpaceRequest::Batch(batch.clone());
    tests_of_values(&mut request).into_iter().map(|test| test.clone()).collect()
}

/// Replaces the operand of each test of values by the verdict of its comparison.
fn with_verdicts(batch: Batch, comparisons: &[Comparison]) -> SpaceRequest {
    let mut request = SpaceRequest::Batch(batch);
    for (test, comparison) in tests_of_values(&mut request).into_iter().zip(comparisons) {
        test.subject = comparison.verdict();
    }
    request
}

impl Space {
    /// This space, for a caller that waits less long than the connection's deadline. After `end`,
    /// a batch whose compared values keep changing fails with [`Error::Contended`]. An attempt that
    /// is in flight then is still awaited, because it may write.
    pub fn comparing_until(&self, end: Instant) -> Space {
        Space { compares_until: Some(end), ..self.clone() }
    }

    fn has_compared_long_enough(&self) -> bool {
        self.compares_until.is_some_and(|end| end <= Instant::now())
    }

    /// Runs a batch that tests values. The values that it writes are encrypted already.
    pub(crate) async fn send_comparing(
        &self,
        key: &Arc<SpaceKey>,
        request: Request,
        mut place: Place,
    ) -> Result<Replied> {
        let only_reads = request.only_reads();
        let batch = expect!(request, Request::Space(_, SpaceRequest::Batch(batch)) => batch)?;
        if !only_reads {
            return self.queue_comparison(key, batch, place).await;
        }
        let transport = &self.driver().transport;
        let _turn;
        if place.is_in_turn() {
            _turn = transport.turns.take(transport.deadline).await?;
            place = place.within_turn();
        }
        match self.read_at_one_revision(key, &batch, place).await? {
            Some(replied) => Ok(replied),
            None => self.queue_comparison(key, batch, place).await,
        }
    }

    /// The batch of a wait, once it may leave. In an encrypted space, it has verdicts in place of
    /// the values that it tests.
    pub(crate) async fn decided(&self, batch: Batch) -> Result<Batch> {
        let Some(key) = self.pin()? else {
            self.check_plain_wait(&batch).await?;
            return Ok(batch);
        };
        let (comparisons, _) = self.decide(&key, &value_tests(&batch), Freshness::InOrder).await?;
        expect!(with_verdicts(batch, &comparisons), SpaceRequest::Batch(batch) => batch)
    }

    /// Reads the values for each test.
    async fn decide(
        &self,
        key: &SpaceKey,
        tests: &[Test],
        freshness: Freshness,
    ) -> Result<(Vec<Comparison>, KnownValues)> {
        let mut comparisons = Vec::with_capacity(tests.len());
        let mut known = KnownValues::new();
        for some in tests.chunks(COMPARISONS_IN_FLIGHT) {
            let reads = some.iter().map(|test| self.compare(key, test, freshness));
            for (comparison, read) in try_join_all(reads).await? {
                comparisons.push(comparison);
                known.extend(read.filter(|_| known.len() < COMPARISONS_IN_FLIGHT));
            }
        }
        Ok((comparisons, known))
    }

    /// For a test of one key, this also returns what it has read.
    async fn compare(
        &self,
        key: &SpaceKey,
        test: &Test,
        freshness: Freshness,
    ) -> Result<(Comparison, Option<(Key, Found)>)> {
        let began = Instant::now();
        let mut comparison = Comparison::new(test);
        let mut read = None;
        while let Some(get) = comparison.next_read() {
            if began.elapsed() > self.driver().transport.deadline {
                return Err(Error::Contended);
            }
            let mut done = match self.read_sealed(key, get, freshness).await?.answer {
                // The batch then gets the refusal that it would get in a plain space.
                Err(Refusal::Denied { .. } | Refusal::NoSpace(_)) => break,
                answer => expect!(answer?, Answer::Batch(done) => done)?,
            };
            let page = expect!(done.outcomes.pop(), Some(Outcome::Get(page)) => page)?;
            if let Range::Key(tested) = &test.range {
                read = Some((tested.clone(), page.clone()));
            }
            comparison.take(key, page).map_err(|why| self.forged(why))?;
        }
        Ok((comparison, read))
    }

    /// Reads a page, and leaves its values encrypted.
    async fn read_sealed(&self, key: &SpaceKey, get: &Get, freshness: Freshness) -> Result<Reply> {
        let batch = || Batch::default().then(get.clone());
        if freshness == Freshness::Any {
            let transport = &self.driver().transport;
            let read = StaleRead::Batch(batch());
            let query = StaleQuery {
                space: self.name().into(),
                is_marked: transport.takes_large_replies,
                read,
            };
            let payload = [self.envelope(key), query.encode()].concat();
            let bytes = transport.query(payload, freshness).await;
            if let Some(result) = bytes.and_then(|bytes| QueryReply::decode(&bytes)) {
                return Ok(result.reply);
            }
        }
        let read = Request::Space(self.name().into(), SpaceRequest::Batch(batch()));
        let read = Payload::of(&read, Place::InOwnTurn)?;
        Ok(self.send(read.within(self.envelope(key))).await?.reply)
    }
}
