//! Gives a space a new key, and keeps its entries (S8, S11, S12). Its values go in under the old
//! key or under none, and come out under the new one.
//!
//! The service hands out what the copy lacks, and holds writes for the last round trip.

use std::sync::Arc;
use std::time::Instant;

use coordination::encryption::SpaceKey;
use coordination::{CopyStage, CopyStep, Guard, ImportStep, LargeRequest, Stamp};

use crate::encrypting::nonces;
use crate::limits::{CONVERSION_PASSES, CONVERSION_PATIENCE, PAUSE_AFTER_HOLD, REPORTED_UNOPENED};
use crate::{Error, Import, Key, LevelInfo, Result, Space};

const TOO_BUSY: Error = Error::Usage(
    "the space keeps its key, because the copy did not catch up with its writers or with the \
     changes of its users; try again nearer to the servers, or under less load",
);

/// A conversion that has begun. Until it has finished, the space is as it was.
pub struct Conversion {
    /// With the old key.
    space: Space,
    import: Import,
    key: Arc<SpaceKey>,
}

/// The result of a conversion.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Converted {
    /// The number of entries.
    pub entries: usize,
    /// The first few entries that did not open with the old key. They keep their bytes.
    pub unopened: Vec<Key>,
}

impl Space {
    /// Begins a conversion to the key `to`, and ends any other import into this space. Client 0
    /// needs no right. Another client needs `administer` and `read`, and must own
    /// all entries.
    ///
    /// `from` says how to read the values, whatever this client's files say. **Never take it from
    /// the servers:** they could have their forgeries encrypted.
    pub async fn begin_conversion(
        &self,
        from: Option<Arc<SpaceKey>>,
        to: Arc<SpaceKey>,
    ) -> Result<Conversion> {
        let space = Space { given: Some(from), guard: None, ..self.clone() };
        let import = Import::begin(&space, ImportStep::BeginConversion(to.id())).await?;
        Ok(Conversion { space, import, key: to })
    }

    /// Checks that the space has the key `from`. It also checks the right `administer`, and
    /// estimates the cluster's data at the end of a conversion.
    pub async fn check_conversion(&self, from: Option<Arc<SpaceKey>>) -> Result<LevelInfo> {
        let space = Space { given: Some(from), guard: None, ..self.clone() };
        let replied = space.send_large(LargeRequest::LevelWithCopy(self.name().into())).await?;
        replied.reply.answer?;
        replied.level.ok_or(Error::WrongApplication)
    }
}

impl Conversion {
    /// Copies the space, and puts the copy in its place. `progress` gets the entries that are
    /// copied, and the number of those to copy. `check` is called just before the switch, and its
    /// error ends the conversion.
    ///
    /// Call this only once. [Abort](Self::abort) after an error, or after dropping the future.
    ///
    /// # Errors
    ///
    /// Unless the error [may have happened](Error::may_have_happened), the space is as it was.
    pub async fn run(
        &mut self,
        mut progress: impl FnMut(usize, usize),
        check: impl Fn() -> Result<()>,
    ) -> Result<Converted> {
        let old = self.space.pin()?;
        let mut nonces = nonces()?;
        let mut guard = self.copy_policy().await?;
        let mut step = CopyStep::default();
        let mut unopened = Vec::new();
        let mut handled = 0;
        let mut overdue_since: Option<Instant> = None;
        let mut freezes = Vec::new();
        while overdue_since.is_none_or(|since| since.elapsed() < CONVERSION_PATIENCE) {
            // Only the switch depends on the policy, so changes of users do not hinder the pages.
            let is_final = step.goal != CopyStage::Open;
            if is_final {
                overdue_since.get_or_insert_with(Instant::now);
                check()?;
            }
            let began = Instant::now();
            let condition = guard.clone().filter(|_| is_final);
            let sent = self.import.guarded_step(ImportStep::Copy(step.clone()), condition);
            let page = match sent.await {
                Err(Error::OldPolicy) => {
                    freezes.push(self.space.freeze_policy(began.elapsed()).await?);
                    guard = self.copy_policy().await?;
                    continue;
                }
                page => page?.ok_or(Error::WrongApplication)?,
            };
            if page.stage == CopyStage::Switched {
                for freeze in freezes {
                    freeze.end_under(self.key.clone());
                }
                return Ok(Converted { entries: page.total as usize, unopened });
            }
            if page.stage == CopyStage::Open {
                progress(page.copied.min(page.total) as usize, page.total as usize);
            }
            handled += page.entries.len() as u64;
            if handled / CONVERSION_PASSES > page.total {
                overdue_since.get_or_insert_with(Instant::now);
            }
            let has_expired = step.goal == CopyStage::Switched && page.stage == CopyStage::Open;
            step = self.key.next_step(old.as_deref(), page, &mut nonces, |key| {
                unopened.extend((unopened.len() < REPORTED_UNOPENED).then_some(key));
            });
            if has_expired {
                // The writers get their turn, and the copy catches up before the next hold.
                freezes.clear();
                tokio::time::sleep(PAUSE_AFTER_HOLD).await;
                step.goal = CopyStage::Open;
            }
        }
        Err(TOO_BUSY)
    }

    /// Frees the copy, unless the space has switched to it. Otherwise that takes a minute.
    pub async fn abort(self) {
        self.import.abort().await;
    }

    /// Returns the guard that refuses a step once the space has another policy.
    async fn copy_policy(&mut self) -> Result<Option<Guard>> {
        let Some((policy, stamp)) = self.space.policy().await? else { return Ok(None) };
        // An empty one is copied too, if it is stored. It replaces an earlier copy.
        if stamp != Stamp::of(&[]) {
            let stored = self.key.seal_policy(&policy, &mut nonces()?);
            self.import.step(ImportStep::Policy(stored)).await?;
        }
        Ok(Some(Guard::new(stamp, None)))
    }
}
