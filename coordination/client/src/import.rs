//! Imports changes into an empty space. They go in one by one, and leave as steps of the import.

use coordination::encryption::Nonces;
use coordination::limits::{LEASES_PER_CLIENT, MAX_STEPS};
use coordination::{CopyPage, Guard, ImportStep, LargeRequest, MoveStep};
use futures_util::stream::{FuturesOrdered, StreamExt};

use crate::encrypting::nonces;
use crate::limits::{IMPORT_BYTES_PER_CHANGE, IMPORT_STEP_BYTES, IMPORT_STEPS_IN_FLIGHT};
use crate::policy::NOT_ENCRYPTED;
use crate::{BoxFuture, Error, ImportedChange, Key, LeaseId, Refusal, Result, Revision, Space};

/// A running import. Nothing of it is visible before [`Import::finish`]. After an error, or a
/// minute without a step, it has ended without effect.
pub struct Import {
    /// With the key that all steps use.
    space: Space,
    nonces: Nonces,
    run: u64,
    next_index: u64,
    unsent: Vec<ImportedChange>,
    unsent_bytes: usize,
    sent: FuturesOrdered<BoxFuture<Result<Option<CopyPage>>>>,
}

impl Space {
    /// Begins an import, and ends any other into this space. It needs the right `administer`.
    /// The changes before `oldest` do not enter the history.
    ///
    /// # Errors
    ///
    /// Each step is refused with [`Refusal::Exists`] if the space has entries.
    pub async fn import(&self, oldest: Revision) -> Result<Import> {
        Import::begin(self, ImportStep::Begin { oldest }).await
    }

    /// The same within the move `id` (O8). If that is over, all steps of the import fail.
    pub async fn import_in_move(&self, id: u64, oldest: Revision) -> Result<Import> {
        let import = Import { next_index: 1, ..Import::new(self)? };
        let step = MoveStep::Import { run: import.run, oldest };
        let request = LargeRequest::Move { space: self.name().into(), id, step };
        ask(import.space.clone(), request).await.map(|_| import)
    }
}

impl Import {
    fn new(space: &Space) -> Result<Import> {
        Ok(Import {
            space: space.pinned()?,
            nonces: nonces()?,
            run: getrandom::u64().map_err(|error| Error::system("random numbers", error))?,
            next_index: 0,
            unsent: Vec::new(),
            unsent_bytes: 0,
            sent: FuturesOrdered::new(),
        })
    }

    pub(crate) async fn begin(space: &Space, first: ImportStep) -> Result<Import> {
        let mut import = Import::new(space)?;
        import.send(first, 0).await?;
        Ok(import)
    }

    /// Adds the next change. Revisions must not fall. It waits while the cluster is behind.
    pub async fn add(&mut self, mut change: ImportedChange) -> Result<()> {
        if let Some((key, new)) = self.space.pin()?.zip(change.new.as_mut()) {
            new.value = key.seal_value(&change.key, false, &new.value, &mut self.nonces);
        }
        self.make_room(&change.key, change.new.as_ref().map_or(0, |new| new.value.len())).await?;
        self.unsent.push(change);
        Ok(())
    }

    /// Gives an encrypted space this [policy](Space::policy) together with the changes.
    pub async fn set_policy(&mut self, policy: &[u8]) -> Result<()> {
        let stored = self.space.pin()?.ok_or(NOT_ENCRYPTED)?.seal_policy(policy, &mut self.nonces);
        self.step(ImportStep::Policy(stored)).await
    }

    /// Makes all changes visible at once, and starts the leases, whose times are in milliseconds.
    /// The space continues from `revision`, or from a higher one if it has been in use before.
    pub async fn finish(
        mut self,
        revision: Revision,
        mut leases: Vec<(LeaseId, u64)>,
    ) -> Result<()> {
        if leases.len() > LEASES_PER_CLIENT {
            for some in std::mem::take(&mut leases).chunks(LEASES_PER_CLIENT) {
                self.step(ImportStep::Leases(some.to_vec())).await?;
            }
        }
        self.step(ImportStep::Finish { revision, leases }).await
    }

    /// Ends it without effect, and frees what it has sent.
    pub async fn abort(mut self) {
        self.sent.clear();
        self.space.guard = None;
        // If this fails, the pause ends it.
        let _ = self.send(ImportStep::Abort, 0).await;
    }

    /// After [`Error::OldPolicy`], the conversion is still open.
    pub(crate) async fn guarded_step(
        &mut self,
        step: ImportStep,
        guard: Option<Guard>,
    ) -> Result<Option<CopyPage>> {
        self.flush().await?;
        let space = Space { guard: guard.map(Into::into), ..self.space.clone() };
        let result = ask(space, self.next_request(step)?).await;
        // The service refuses an envelope before it counts the step.
        self.next_index -= u64::from(matches!(result, Err(Error::OldPolicy)));
        result
    }

    /// Waits until the cluster has all that was added, and starts the minute anew.
    pub async fn sync(&mut self) -> Result<()> {
        self.step(ImportStep::Changes(Vec::new())).await
    }

    /// Sends a step after all that was added, and waits for its answer.
    pub(crate) async fn step(&mut self, step: ImportStep) -> Result<()> {
        self.flush().await?;
        self.send(step, 0).await
    }

    async fn flush(&mut self) -> Result<()> {
        self.send_unsent().await?;
        self.await_steps(0).await
    }

    async fn make_room(&mut self, key: &Key, content_bytes: usize) -> Result<()> {
        let bytes = IMPORT_BYTES_PER_CHANGE + key.as_bytes().len() + content_bytes;
        if self.unsent.len() == MAX_STEPS || self.unsent_bytes + bytes > IMPORT_STEP_BYTES {
            self.send_unsent().await?;
        }
        self.unsent_bytes += bytes;
        Ok(())
    }

    async fn send_unsent(&mut self) -> Result<()> {
        if self.unsent.is_empty() {
            return Ok(());
        }
        self.unsent_bytes = 0;
        let step = ImportStep::Changes(std::mem::take(&mut self.unsent));
        self.send(step, IMPORT_STEPS_IN_FLIGHT).await
    }

    /// Sends a step, and waits until at most `in_flight` are unanswered.
    async fn send(&mut self, step: ImportStep, in_flight: usize) -> Result<()> {
        let request = self.next_request(step)?;
        self.sent.push_back(Box::pin(ask(self.space.clone(), request)));
        self.await_steps(in_flight).await
    }

    fn next_request(&mut self, step: ImportStep) -> Result<LargeRequest> {
        step.validate()?;
        let index = self.next_index;
        self.next_index += 1;
        Ok(LargeRequest::Import { space: self.space.name().into(), run: self.run, index, step })
    }

    async fn await_steps(&mut self, in_flight: usize) -> Result<()> {
        while self.sent.len() > in_flight {
            self.sent.next().await.transpose()?;
        }
        Ok(())
    }
}

async fn ask(space: Space, request: LargeRequest) -> Result<Option<CopyPage>> {
    let replied = space.send_large(request).await?;
    match replied.reply.answer {
        Ok(_) => Ok(replied.copy.map(|page| *page)),
        Err(Refusal::Expired(_)) => Err(Error::Usage(
            "the import has ended without effect, because it paused for a minute or another one \
             began",
        )),
        Err(refusal) => Err(refusal.into()),
    }
}
