//! The way of each request to a space (S6, S7). In an encrypted space, a request gets encrypted
//! values and an envelope here, and its answer is checked and decrypted.
//!
//! Grants and changes also arrive as previews, so waits and watches open them with a [`Pin`].

use std::sync::Arc;

use coordination::encryption::{Forgery, Nonces, SpaceKey, tests_of_values};
use coordination::{Envelope, Guard};
use zeroize::Zeroizing;

use crate::space_keys::Pin;
use crate::switching::Kind;
use crate::transport::{Payload, Place, Replied};
use crate::{Error, Request, Result, Space, SpaceRequest};

/// A request that is checked, and about to be sent.
pub(crate) struct Prepared {
    request: Box<Request>,
    place: Place,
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
        Ok(self.with_key(self.pin()?))
    }

    pub(crate) fn with_key(&self, key: Pin) -> Space {
        Space { given: Some(key), ..self.clone() }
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
        let request = Request::Space(self.name().into(), request);
        if place == Place::Any { request.validate_long() } else { request.validate() }?;
        Ok(Prepared { request: Box::new(request), place })
    }

    pub(crate) async fn exchange(&self, prepared: Prepared) -> Result<Replied> {
        if !prepared.place.is_in_turn() {
            return self.make_attempts(prepared).await;
        }
        let space = self.clone();
        self.driver().in_order(move || async move { space.make_attempts(prepared).await }).await
    }

    async fn make_attempts(&self, Prepared { mut request, place }: Prepared) -> Result<Replied> {
        // A space whose key is lost can still be deleted.
        let keyless =
            matches!(inner(&mut request), SpaceRequest::Delete).then(|| self.with_key(None));
        let space = keyless.as_ref().unwrap_or(self);
        let kind = self.kind_in_line(inner(&mut request), place);
        space.with_present_key(kind, |key| self.send_with(key, &request, place)).await
    }

    fn kind_in_line(&self, request: &mut SpaceRequest, place: Place) -> Option<Kind> {
        if !place.is_in_turn() || matches!(request, SpaceRequest::Keep(_)) {
            None
        } else if tests_of_values(request).is_empty() {
            Some(Kind::Single)
        } else {
            Some(Kind::Comparing { space: self.name.clone(), only_reads: request.only_reads() })
        }
    }

    async fn send_with(&self, key: Pin, request: &Request, place: Place) -> Result<Replied> {
        match key {
            None => self.send(Payload::of(request, place)?).await,
            // Boxed, so that it does not enlarge the future of every request.
            Some(key) => Box::pin(self.send_encrypted(&key, request.clone(), place)).await,
        }
    }

    /// Sends a payload as it is. Only [`Self::send`] knows whether a plain value may leave.
    pub(crate) async fn send_unchecked(&self, payload: Payload) -> Result<Replied> {
        let replied = if payload.may_be_bundled()
            && let Some(replied) = self.coordination.try_bundled(&payload.bytes).await
        {
            replied?
        } else {
            self.coordination.exchange(payload).await?
        };
        self.driver().keys.check(&self.name, &replied.reply).map(|()| replied)
    }

    async fn send_encrypted(
        &self,
        key: &Arc<SpaceKey>,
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
        if tests_of_values(inner(&mut request)).is_empty() {
            return self.send_and_open(key, &mut request, place).await;
        }
        Box::pin(self.send_comparing(key, request, place)).await
    }

    pub(crate) async fn send_and_open(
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
}
