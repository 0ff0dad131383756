//! The requests about the level of the service and its capacity.

use coordination::LargeRequest;

use crate::large::UNKNOWN;
use crate::limits::MANY_LEASES_LEVEL;
use crate::transport::{Payload, Place};
use crate::{Action, Coordination, Error, LevelInfo, Refusal, Result};

const NO_LEVEL: Error =
    Error::Usage("this cluster has no capacity yet; run `difato cluster finish-upgrade`");

impl Coordination {
    /// The level and the use of the capacity, or `None` at level 0. The request is ordered.
    pub async fn level(&self) -> Result<Option<LevelInfo>> {
        self.ask_level(LargeRequest::Capacity(None)).await
    }

    /// Whether the cluster has reached [`MANY_LEASES_LEVEL`]. The request is ordered.
    pub async fn has_many_leases(&self) -> Result<bool> {
        Ok(self.level().await?.is_some_and(|now| now.level >= MANY_LEASES_LEVEL))
    }

    /// Raises the level for good. Only client 0 may. All servers must know that level, which only
    /// the command `difato cluster finish-upgrade` checks. `capacity` counts if there is none yet,
    /// and is raised if the data needs that.
    pub async fn raise_level(&self, level: u32, capacity: u64) -> Result<LevelInfo> {
        if self.client_id() != 0 {
            Err(Refusal::Denied { client: self.client_id(), action: Action::Configure })?;
        }
        let info = self.ask_level(LargeRequest::Level { level, capacity }).await?;
        info.ok_or(Error::Usage("the servers know no levels; upgrade them first"))
    }

    /// Sets the capacity. Only client 0 may. This does not check that the servers can hold it.
    pub async fn set_capacity(&self, bytes: u64) -> Result<LevelInfo> {
        self.ask_level(LargeRequest::Capacity(Some(bytes))).await?.ok_or(NO_LEVEL)
    }

    async fn ask_level(&self, request: LargeRequest) -> Result<Option<LevelInfo>> {
        let replied = self.call(Payload::large(&request, Place::InTurn)).await?;
        match replied.reply.answer {
            Ok(_) | Err(UNKNOWN) => Ok(replied.level),
            Err(refusal) => Err(refusal.into()),
        }
    }
}
