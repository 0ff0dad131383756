//! The conversion of a cluster at level 2 (S8).
//!
//! Each round lists the keys, and copies the entries that differ from the copy. The service takes
//! the copy only if the space has not changed since that list.

use std::collections::BTreeMap;
use std::time::Instant;

use coordination::ImportStep;

use super::{Conversion, Converted};
use crate::encrypting::nonces;
use crate::limits::{CONVERSION_PATIENCE, CONVERSION_READS, IMPORT_STEP_BYTES, RETRY_PAUSE};
use crate::{
    Answer, Batch, Entry, Error, Get, Key, Measure, Outcome, Range, Refusal, Result, Revision,
    SpaceRequest,
};

/// The entries of the copy, each with the revision that last changed it.
type Copied = BTreeMap<Key, Revision>;

impl Conversion {
    pub(super) async fn copy_in_rounds(
        &mut self,
        progress: &mut impl FnMut(usize, usize),
        check: impl Fn() -> Result<()>,
    ) -> Result<Converted> {
        let mut copied = Copied::new();
        let mut refused_at = None;
        loop {
            match self.round(&mut copied, progress, &check).await {
                Ok(()) => return Ok(Converted { entries: copied.len(), unopened: Vec::new() }),
                Err(
                    Error::Contended | Error::OldPolicy | Error::Refused(Refusal::TooOld { .. }),
                ) => {}
                Err(error) => return Err(error),
            }
            if refused_at.get_or_insert_with(Instant::now).elapsed() > CONVERSION_PATIENCE {
                return Err(Error::Usage(
                    "the space keeps changing; stop the programs that use it",
                ));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn round(
        &mut self,
        copied: &mut Copied,
        progress: &mut impl FnMut(usize, usize),
        check: impl Fn() -> Result<()>,
    ) -> Result<()> {
        let (revision, current) = self.list().await?;
        let gone = copied.keys().filter(|key| !current.contains_key(*key));
        for key in Vec::from_iter(gone.cloned()) {
            copied.remove(&key);
            self.import.add_deletion(key).await?;
        }
        let differs = |(key, changed): &(Key, Revision)| copied.get(key) != Some(changed);
        let mut wanted = Vec::from_iter(current.into_iter().filter(differs));
        // A space with `drop_oldest` goes by the order in which its entries were stored.
        wanted.sort_by_key(|(_, changed)| *changed);
        self.copy(copied, &wanted, progress).await?;
        let guard = self.copy_policy().await?;
        check()?;
        self.import.guarded_step(ImportStep::FinishConversion(revision), guard).await.map(drop)
    }

    async fn list(&mut self) -> Result<(Revision, BTreeMap<Key, Revision>)> {
        let (mut pages, mut all, mut revision) =
            (self.space.list(Range::ALL).keys_only(), BTreeMap::new(), 0);
        while let Some(page) = pages.next_page().await? {
            revision = page.revision;
            all.extend(page.entries.into_iter().map(|entry| (entry.key, entry.changed)));
            self.import.keep_alive().await?;
        }
        match self
            .space
            .list(Range::ALL)
            .at(revision)
            .count()
            .await?
            .saturating_sub(all.len() as u64)
        {
            0 => Ok((revision, all)),
            entries => Err(Error::Unreadable { space: self.space.name().to_owned(), entries }),
        }
    }

    async fn copy(
        &mut self,
        copied: &mut Copied,
        wanted: &[(Key, Revision)],
        progress: &mut impl FnMut(usize, usize),
    ) -> Result<()> {
        let (mut done, mut width, mut nonces) = (0, CONVERSION_READS, nonces()?);
        while done < wanted.len() {
            let some = &wanted[done..wanted.len().min(done + width)];
            let entries = match self.read(some).await {
                Err(Error::Refused(Refusal::TooLarge(Measure::Reply | Measure::Request, _)))
                    if some.len() > 1 =>
                {
                    width = some.len().div_ceil(4);
                    continue;
                }
                entries => entries?,
            };
            let sizes = entries.iter().map(|it| 2 * it.key.as_bytes().len() + it.value.len());
            width = (IMPORT_STEP_BYTES * some.len() / sizes.sum::<usize>().max(1))
                .clamp(1, CONVERSION_READS);
            for mut entry in entries {
                entry.value =
                    self.key.seal_value(&entry.key, entry.secret, &entry.value, &mut nonces);
                copied.insert(entry.key.clone(), entry.changed);
                self.import.add_entry(entry).await?;
            }
            self.import.keep_alive().await?;
            done += some.len();
            progress(done, wanted.len());
        }
        Ok(())
    }

    /// Reads these entries as they are now. If one has changed, another round follows anyway.
    async fn read(&self, keys: &[(Key, Revision)]) -> Result<Vec<Entry>> {
        let then = keys.iter().map(|(key, _)| Get::new(key).into()).collect();
        let request = SpaceRequest::Batch(Batch { then, ..Batch::default() });
        let reply = match self.space.query(&request).await {
            Some(result) => result.reply,
            None => self.space.request(request).await?,
        };
        let done = expect!(reply.answer?, Answer::Batch(done) => done)?;
        let found = |outcome| if let Outcome::Get(it) = outcome { it.entries } else { Vec::new() };
        Ok(done.outcomes.into_iter().flat_map(found).collect())
    }
}
