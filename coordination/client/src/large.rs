//! The limits of a space, the keys of a lease, and the way of each [`LargeRequest`] to a space.

use coordination::LargeRequest;

use crate::space_keys::Pin;
use crate::switching::Kind;
use crate::transport::{Payload, Place, Replied};
use crate::{Answer, Coordination, Key, LeaseId, LimitsInfo, Result, Space};

impl Coordination {
    /// Whether this connection takes large replies. Its `cluster.toml` must allow them.
    pub fn has_large_replies(&self) -> bool {
        self.0.driver.transport.takes_large_replies
    }
}

impl Space {
    pub(crate) async fn ask_large(
        &self,
        request: LargeRequest,
    ) -> Result<(Answer, Option<LimitsInfo>)> {
        let Replied { reply, limits, .. } = self.send_large(request).await?;
        Ok((reply.answer?, limits))
    }

    /// With a given key, it is sent once, and outside the line: a conversion must pass the writes
    /// that it holds.
    pub(crate) async fn send_large(&self, request: LargeRequest) -> Result<Replied> {
        let space = self.clone();
        let call = move || async move {
            let attempt = |key| space.send_large_with(key, &request);
            space.with_present_key(space.given.is_none().then_some(Kind::Single), attempt).await
        };
        self.driver().in_order(call).await
    }

    pub(crate) async fn send_large_with(
        &self,
        key: Pin,
        request: &LargeRequest,
    ) -> Result<Replied> {
        let payload = Payload::large(request, Place::InTurn);
        self.send(key.iter().map(|key| self.envelope(key)).fold(payload, Payload::within)).await
    }

    /// Its limits. [`Self::change`] sets them.
    pub async fn limits(&self) -> Result<LimitsInfo> {
        let request = LargeRequest::Limits(self.name().into(), None);
        expect!(self.ask_large(request).await?, (_, Some(limits)) => limits)
    }

    /// The keys that are bound to a lease, as far as this client may read them. A long list comes
    /// in pages, so it has those keys that were bound all the time, and may have others.
    pub async fn lease_keys(&self, number: LeaseId) -> Result<Vec<Key>> {
        let mut all: Vec<Key> = Vec::new();
        loop {
            let (space, after) = (self.name().into(), all.last().cloned());
            let request = LargeRequest::LeaseKeys { space, number, after };
            let page =
                expect!(self.ask_large(request).await?, (Answer::Lease(lease), _) => lease.keys)?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }
}
