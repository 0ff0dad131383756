//! The requests that come with the large limits.

use coordination::LargeRequest;

use crate::space_keys::Pin;
use crate::switching::Kind;
use crate::transport::{Payload, Place, Replied};
use crate::{
    Answer, Coordination, Error, Key, LeaseId, LimitsInfo, Mistake, Refusal, Result, Space,
    SpaceLimits, SpaceRequest,
};

/// How a cluster without large limits answers these requests.
pub(crate) const UNKNOWN: Refusal = Refusal::Malformed(Mistake::Encoding);

pub(crate) const NO_LARGE_LIMITS: Error =
    Error::Usage("this cluster does not have the large limits; see `difato settings --help`");

impl Coordination {
    /// Switches the cluster to the large limits, for good. Only client 0 may. All servers must be
    /// ready for it, which only the command `difato settings` checks.
    pub async fn raise_limits(&self) -> Result<()> {
        match self.call(Payload::large(&LargeRequest::Raise, Place::InTurn)).await?.reply.answer {
            Err(UNKNOWN) if self.client_id() != 0 => {
                Err(Refusal::Denied { client: self.client_id(), action: crate::Action::Configure })?
            }
            answer => Ok(answer.map(drop)?),
        }
    }

    /// Whether this connection takes large replies. It begins to once it has learnt that the
    /// cluster has large limits, if its `cluster.toml` allows such replies.
    pub fn has_large_replies(&self) -> bool {
        self.0.driver.transport.marks()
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

    /// Its limits, or `None` in a cluster without large limits.
    pub async fn limits(&self) -> Result<Option<LimitsInfo>> {
        match self.ask_large(LargeRequest::Limits(self.name().into(), None)).await {
            Err(Error::Refused(UNKNOWN)) => Ok(None),
            answer => expect!(answer?, (_, Some(limits)) => Some(limits)),
        }
    }

    /// Replaces its limits. The cluster must have large limits.
    pub async fn set_limits(&self, limits: SpaceLimits) -> Result<LimitsInfo> {
        limits.validate()?;
        let request = LargeRequest::Limits(self.name().into(), Some(limits));
        match self.ask_large(request).await {
            Err(Error::Refused(UNKNOWN)) => Err(NO_LARGE_LIMITS),
            answer => expect!(answer?, (_, Some(limits)) => limits),
        }
    }

    /// The keys that are bound to a lease, as far as this client may read them. A long list comes
    /// in pages, so it has those keys that were bound all the time, and may have others.
    pub async fn lease_keys(&self, number: LeaseId) -> Result<Vec<Key>> {
        let mut all: Vec<Key> = Vec::new();
        loop {
            let (space, after) = (self.name().into(), all.last().cloned());
            let request = LargeRequest::LeaseKeys { space, number, after };
            let page = match self.ask_large(request).await {
                Err(Error::Refused(UNKNOWN)) => {
                    let whole = self.ask(SpaceRequest::ShowLease { number, keys: true }).await?;
                    return expect!(whole, (_, Answer::Lease(lease)) => lease.keys);
                }
                answer => expect!(answer?, (Answer::Lease(lease), _) => lease.keys)?,
            };
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }
}
