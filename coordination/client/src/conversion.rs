//! Gives a space a new key, and keeps its entries (S8). Its values go in under the old key or under
//! none, and come out under the new one.
//!
//! Each round lists the keys, and copies the entries that differ from the copy. The service takes
//! the copy only if the space has not changed since that list.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use coordination::encryption::SpaceKey;
use coordination::{Guard, ImportStep, Stamp};

use crate::encrypting::nonces;
use crate::limits::{CONVERSION_PATIENCE, CONVERSION_READS, IMPORT_STEP_BYTES, RETRY_PAUSE};
use crate::{
    Answer, Batch, Entry, Error, Get, Import, Key, Measure, Outcome, Range, Refusal, Result,
    Revision, Space, SpaceRequest,
};

/// A conversion that has begun. Until it has finished, the space is as it was.
pub struct Conversion {
    /// With the old key.
    space: Space,
    import: Import,
    key: Arc<SpaceKey>,
    /// The entries of the copy, each with the revision that last changed it.
    copied: BTreeMap<Key, Revision>,
}

impl Space {
    /// Begins a conversion to the key `to`, and ends any other import into this space. It needs
    /// the rights `administer` and `read`. Only client 0 can convert other clients' entries.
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
        Ok(Conversion { space, import, key: to, copied: BTreeMap::new() })
    }
}

impl Conversion {
    /// Copies the space, and puts the copy in its place. Returns the number of entries. `progress`
    /// gets the entries that the present round has copied, and their number.
    ///
    /// # Errors
    ///
    /// Unless the error [may have happened](Error::may_have_happened), the space is as it was.
    pub async fn finish(mut self, mut progress: impl FnMut(usize, usize)) -> Result<usize> {
        let mut refused_at = None;
        let error = loop {
            match self.round(&mut progress).await {
                Ok(()) => return Ok(self.copied.len()),
                Err(
                    Error::Contended | Error::OldPolicy | Error::Refused(Refusal::TooOld { .. }),
                ) => {}
                Err(error) => break error,
            }
            if refused_at.get_or_insert_with(Instant::now).elapsed() > CONVERSION_PATIENCE {
                break Error::Usage("the space keeps changing; stop the programs that use it");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        if !error.is_transient() {
            self.import.abort().await;
        }
        Err(error)
    }

    async fn round(&mut self, progress: &mut impl FnMut(usize, usize)) -> Result<()> {
        let (revision, current) = self.list().await?;
        let gone = self.copied.keys().filter(|key| !current.contains_key(*key));
        for key in Vec::from_iter(gone.cloned()) {
            self.copied.remove(&key);
            self.import.add_deletion(key).await?;
        }
        let differs = |(key, changed): &(Key, Revision)| self.copied.get(key) != Some(changed);
        let mut wanted = Vec::from_iter(current.into_iter().filter(differs));
        // A space with `drop_oldest` goes by the order in which its entries were stored.
        wanted.sort_by_key(|(_, changed)| *changed);
        self.copy(&wanted, progress).await?;
        let (policy, stamp) = self.space.policy().await?.unzip();
        // An empty one is copied too, if it is stored. It replaces that of an earlier round.
        if let Some(policy) = policy.filter(|_| stamp != Some(Stamp::of(&[]))) {
            let stored = self.key.seal_policy(&policy, &mut nonces()?);
            self.import.step(ImportStep::Policy(stored)).await?;
        }
        self.import.finish_conversion(revision, stamp.map(|it| Guard::new(it, None))).await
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
                self.copied.insert(entry.key.clone(), entry.changed);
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
