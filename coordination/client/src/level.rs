//! The requests about the level of the service and its capacity.

use coordination::{Action, LargeRequest, LevelInfo, Mistake};

use crate::transport::{Payload, Place};
use crate::{Coordination, Error, Refusal, Result};

impl Coordination {
    /// Fails with [`Error::UnfinishedUpgrade`] if the cluster's level is too low for this library.
    /// Other calls check that themselves. Call this before work that a refusal would leave half
    /// done. Once it has succeeded, it needs no request.
    pub async fn check_level(&self) -> Result<()> {
        self.0.driver.transport.check_level().await
    }

    /// Whether the cluster has this level, or a higher one.
    pub async fn has_level(&self, level: u32) -> Result<bool> {
        self.0.driver.transport.has_reached(level).await
    }

    /// The level and the use of the capacity, or `None` at level 0. The request is ordered. It
    /// also works before an upgrade is finished.
    pub async fn level(&self) -> Result<Option<LevelInfo>> {
        match self.ask_level(at_any_level(&LargeRequest::Capacity(None))).await {
            // Level 0 does not know the request.
            Err(Error::Refused(Refusal::Malformed(Mistake::Encoding))) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Raises the level for good, from any earlier one. Only client 0 may. All servers must know
    /// that level, which only the command `difato cluster finish-upgrade` checks. `capacity` counts
    /// if there is none yet, and is raised if the data needs that.
    pub async fn raise_level(&self, level: u32, capacity: u64) -> Result<LevelInfo> {
        if self.client_id() != 0 {
            Err(Refusal::Denied { client: self.client_id(), action: Action::Configure })?;
        }
        self.ask_level(at_any_level(&LargeRequest::Level { level, capacity })).await
    }

    /// The capacity, and how much of it is in use. The request is ordered.
    pub async fn capacity(&self) -> Result<LevelInfo> {
        self.ask_level(Payload::large(&LargeRequest::Capacity(None), Place::InTurn)).await
    }

    /// Sets the capacity. Only client 0 may. This does not check that the servers can hold it.
    pub async fn set_capacity(&self, bytes: u64) -> Result<LevelInfo> {
        self.ask_level(Payload::large(&LargeRequest::Capacity(Some(bytes)), Place::InTurn)).await
    }

    async fn ask_level(&self, payload: Payload) -> Result<LevelInfo> {
        let replied = self.call(payload).await?;
        replied.reply.answer?;
        replied.level.ok_or(Error::WrongApplication)
    }
}

fn at_any_level(request: &LargeRequest) -> Payload {
    let mut payload = Payload::large(request, Place::InTurn);
    payload.at_any_level = true;
    payload
}
