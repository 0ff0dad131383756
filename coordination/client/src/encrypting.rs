//! The way of each request to a space (S6, S7). In an encrypted space, a request gets encrypted
//! values, verdicts and an envelope here, and its answer is checked and decrypted.
//!
//! Grants and changes also arrive as previews, so waits and watches open them with a [`Pin`].

use std::sync::Arc;
use std::time::Instant;

use client::Freshness;
use coordination::encryption::{Comparison, Forgery, Nonces, SpaceKey, tests_of_values};
use coordination::{Envelope, Guard, QueryReply, StaleQuery, StaleRead};
use futures_util::future::try_join_all;
use zeroize::Zeroizing;

use crate::limits::COMPARISONS_IN_FLIGHT;
use crate::space_keys::Pin;
use crate::transport::{Payload, Place, Replied};
use crate::{
    Answer, Batch, Error, Get, Outcome, Refusal, Reply, Request, Result, Space, SpaceRequest,
    Subject, Test,
};

/// A request that is checked, and about to be sent.
pub(crate) enum Prepared {
    Plain(Payload),
    Encrypted(Box<(Arc<SpaceKey>, Request, Place)>),
}

pub(crate) fn nonces() -> Result<Nonces> {
    let mut seed = Zeroizing::new([0; 32]);
    getrandom::fill(&mut *seed).map_err(|error| Error::system("random numbers", error))?;
    Ok(Nonces::new(&seed))
}

fn inner(request: &mut Request) -> &mut SpaceRequest {
    let Request::Space(_, inner) = request else { unreachable!("`prepare` has made it") };
    inner
}

impl Space {
    /// Whether this client has a key for it. Its values are then encrypted.
    ///
    /// # Errors
    ///
    /// [`Error::SpaceKey`] if it needs a key that is missing or damaged.
    pub fn is_encrypted(&self) -> Result<bool> {
        Ok(self.pin()?.is_some())
    }

    pub(crate) fn pin(&self) -> Result<Pin> {
        self.given.clone().map_or_else(|| self.driver().keys.get(&self.name), Ok)
    }

    /// This space with its present key, for work of several steps that must all use one.
    pub(crate) fn pinned(&self) -> Result<Space> {
        Ok(Space { given: Some(self.pin()?), ..self.clone() })
    }

    pub(crate) fn envelope(&self, key: &SpaceKey) -> Vec<u8> {
        Envelope::encode(key.id(), self.guard.as_deref().unwrap_or(&Guard::default()))
    }

    pub(crate) fn forged(&self, why: Forgery) -> Error {
        Error::Forged { space: self.name().to_owned(), why }
    }

    pub(crate) fn prepare(&self, mut request: SpaceRequest, place: Place) -> Result<Prepared> {
        if let SpaceRequest::Lease { ttl_ms, .. } = &mut request {
            *ttl_ms = (*ttl_ms).max(self.coordination.shortest_lease().as_millis() as u64);
        }
        // A space whose key is lost can still be deleted.
        let needs_key = !matches!(request, SpaceRequest::Delete);
        let request = Request::Space(self.name().into(), request);
        if place == Place::Any { request.validate_wide() } else { request.validate() }?;
        Ok(match if needs_key { self.pin()? } else { None } {
            Some(key) => Prepared::Encrypted(Box::new((key, request, place))),
            None => Prepared::Plain(Payload::of(&request, place)?),
        })
    }

    pub(crate) async fn exchange(&self, prepared: Prepared) -> Result<Replied> {
        match prepared {
            Prepared::Plain(payload) => self.send(payload).await,
            // Boxed, so that it does not enlarge the future of every request.
            Prepared::Encrypted(all) => Box::pin(self.send_encrypted(&all.0, all.1, all.2)).await,
        }
    }

    /// Sends a payload as it is.
    pub(crate) async fn send(&self, payload: Payload) -> Result<Replied> {
        let had_envelope = payload.has_envelope();
        let replied = if payload.may_be_bundled()
            && let Some(replied) = self.coordination.try_bundled(&payload.bytes).await
        {
            replied?
        } else {
            self.coordination.exchange(payload).await?
        };
        self.driver().keys.check(&self.name, had_envelope, &replied.reply).map(|()| replied)
    }

    async fn send_encrypted(
        &self,
        key: &SpaceKey,
        mut request: Request,
        place: Place,
    ) -> Result<Replied> {
        match inner(&mut request) {
            SpaceRequest::Wait { .. } | SpaceRequest::Watch { .. } => Err(Error::Usage(
                "the library cannot decrypt what a raw request collects; use `wait` or `watch`",
            ))?,
            inner if inner.only_reads() => {}
            inner => key.seal_request(inner, &mut nonces()?),
        }
        let tests =
            Vec::from_iter(tests_of_values(inner(&mut request)).into_iter().map(|it| it.clone()));
        if tests.is_empty() {
            return self.send_and_open(key, &mut request, place).await;
        }
        let transport = &self.driver().transport;
        // The service checks each verdict, so an old page only costs a second attempt.
        let mut freshness = if place == Place::Any { Freshness::Any } else { Freshness::InOrder };
        let (_turn, place) = match place.is_in_turn() {
            true => (Some(transport.turns.take(transport.deadline).await?), place.within_turn()),
            false => (None, place),
        };
        let began = Instant::now();
        loop {
            self.decide(key, &tests, inner(&mut request), freshness).await?;
            freshness = Freshness::InOrder;
            match self.send_and_open(key, &mut request, place).await {
                Err(Error::Contended) if began.elapsed() < transport.deadline => {}
                result => return result,
            }
        }
    }

    async fn send_and_open(
        &self,
        key: &SpaceKey,
        request: &mut Request,
        place: Place,
    ) -> Result<Replied> {
        let mut replied =
            self.send(Payload::of(request, place)?.within(self.envelope(key))).await?;
        if let Ok(answer) = &mut replied.reply.answer {
            key.open_answer(inner(request), answer).map_err(|why| self.forged(why))?;
        }
        Ok(replied)
    }

    /// The batch of a wait, with verdicts in place of the values that it tests.
    pub(crate) async fn decided(&self, batch: Batch) -> Result<Batch> {
        let Some(key) = self.pin()? else { return Ok(batch) };
        let mut request = SpaceRequest::Batch(batch);
        let tests = Vec::from_iter(tests_of_values(&mut request).into_iter().map(|it| it.clone()));
        self.decide(&key, &tests, &mut request, Freshness::InOrder).await?;
        expect!(request, SpaceRequest::Batch(batch) => batch)
    }

    /// Gives each test of values in the request the verdict on its original in `tests`.
    async fn decide(
        &self,
        key: &SpaceKey,
        tests: &[Test],
        request: &mut SpaceRequest,
        freshness: Freshness,
    ) -> Result<()> {
        let mut verdicts = Vec::with_capacity(tests.len());
        for some in tests.chunks(COMPARISONS_IN_FLIGHT) {
            let comparisons = some.iter().map(|test| self.compare(key, test, freshness));
            verdicts.extend(try_join_all(comparisons).await?);
        }
        for (test, verdict) in tests_of_values(request).into_iter().zip(verdicts) {
            test.subject = verdict;
        }
        Ok(())
    }

    async fn compare(&self, key: &SpaceKey, test: &Test, freshness: Freshness) -> Result<Subject> {
        let (mut comparison, began) = (Comparison::new(test), Instant::now());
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
            comparison.take(key, page).map_err(|why| self.forged(why))?;
        }
        Ok(comparison.verdict())
    }

    /// Reads a page, and leaves its values encrypted.
    async fn read_sealed(&self, key: &SpaceKey, get: &Get, freshness: Freshness) -> Result<Reply> {
        let batch = || Batch::default().then(get.clone());
        if freshness == Freshness::Any {
            let transport = &self.driver().transport;
            let read = StaleRead::Batch(batch());
            let query =
                StaleQuery { space: self.name().into(), is_marked: transport.marks(), read };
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
