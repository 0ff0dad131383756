//! Imports changes into an empty space. They go in one by one, and leave as steps of the import.

use coordination::limits::MAX_STEPS;
use coordination::{ImportStep, LargeRequest};
use futures_util::stream::{FuturesOrdered, StreamExt};

use crate::large::{NO_LARGE_LIMITS, UNKNOWN};
use crate::limits::{IMPORT_BYTES_PER_CHANGE, IMPORT_STEP_BYTES, IMPORT_STEPS_IN_FLIGHT};
use crate::{BoxFuture, Error, ImportedChange, LeaseId, Refusal, Result, Revision, Space};

/// A running import. Nothing of it is visible before [`Import::finish`]. After an error, or a
/// minute without a step, it has ended without effect.
pub struct Import {
    space: Space,
    run: u64,
    next_index: u64,
    unsent: Vec<ImportedChange>,
    unsent_bytes: usize,
    sent: FuturesOrdered<BoxFuture<Result<()>>>,
}

impl Space {
    /// Begins an import, and ends any other into this space. It needs the right `administer`, and a
    /// cluster with large limits. The changes before `oldest` do not enter the history.
    ///
    /// # Errors
    ///
    /// Each step is refused with [`Refusal::Exists`] if the space has entries.
    pub async fn import(&self, oldest: Revision) -> Result<Import> {
        let mut import = Import {
            space: self.clone(),
            run: getrandom::u64().map_err(|error| Error::system("random numbers", error))?,
            next_index: 0,
            unsent: Vec::new(),
            unsent_bytes: 0,
            sent: FuturesOrdered::new(),
        };
        import.send(ImportStep::Begin { oldest }, 0).await?;
        Ok(import)
    }
}

impl Import {
    /// Adds the next change. Revisions must not fall. It waits while the cluster is behind.
    pub async fn add(&mut self, change: ImportedChange) -> Result<()> {
        let value_bytes = change.new.as_ref().map_or(0, |new| new.value.len());
        let bytes = IMPORT_BYTES_PER_CHANGE + change.key.as_bytes().len() + value_bytes;
        if self.unsent.len() == MAX_STEPS || self.unsent_bytes + bytes > IMPORT_STEP_BYTES {
            self.send_changes().await?;
        }
        self.unsent.push(change);
        self.unsent_bytes += bytes;
        Ok(())
    }

    /// Makes all changes visible at once, and starts the leases, whose times are in milliseconds.
    /// The space continues from `revision`, or from a higher one if it has been in use before.
    pub async fn finish(mut self, revision: Revision, leases: Vec<(LeaseId, u64)>) -> Result<()> {
        self.send_changes().await?;
        self.await_steps(0).await?;
        self.send(ImportStep::Finish { revision, leases }, 0).await
    }

    /// Ends it without effect, and frees what it has sent.
    pub async fn abort(mut self) {
        self.sent.clear();
        // If this fails, the pause ends it.
        let _ = self.send(ImportStep::Abort, 0).await;
    }

    async fn send_changes(&mut self) -> Result<()> {
        if self.unsent.is_empty() {
            return Ok(());
        }
        self.unsent_bytes = 0;
        let changes = std::mem::take(&mut self.unsent);
        self.send(ImportStep::Changes(changes), IMPORT_STEPS_IN_FLIGHT).await
    }

    /// Sends a step, and waits until at most `in_flight` are unanswered.
    async fn send(&mut self, step: ImportStep, in_flight: usize) -> Result<()> {
        step.validate()?;
        let (space, run, index) = (self.space.name().into(), self.run, self.next_index);
        let request = LargeRequest::Import { space, run, index, step };
        let coordination = self.space.coordination().clone();
        self.next_index += 1;
        self.sent.push_back(Box::pin(async move {
            match coordination.ask_large(request).await {
                Err(Error::Refused(UNKNOWN)) => Err(NO_LARGE_LIMITS),
                Err(Error::Refused(Refusal::Expired(_))) => Err(Error::Usage(
                    "the import has ended without effect, because it paused for a minute or \
                     another one began",
                )),
                answer => answer.map(drop),
            }
        }));
        self.await_steps(in_flight).await
    }

    async fn await_steps(&mut self, in_flight: usize) -> Result<()> {
        while self.sent.len() > in_flight {
            self.sent.next().await.transpose()?;
        }
        Ok(())
    }
}
