//! Reading entries: one key, or a range in pages of one revision.

use crate::{
    Entry, Error, Found, Get, Key, KeyId, Outcome, Pages, Range, Refusal, Result, Revision,
    SecretValue, Space,
};

impl Space {
    /// Reads one entry.
    pub async fn get(&self, key: Key) -> Result<Option<Entry>> {
        expect!(self.run(Get::new(key).into()).await?, (_, Outcome::Get(mut it)) => it.entries.pop())
    }

    /// Reads and [opens](Self::open) a secret.
    pub async fn get_secret(&self, key: Key) -> Result<Option<SecretValue>> {
        self.get(key).await?.map(|entry| self.open(&entry)).transpose()
    }

    /// Decrypts an entry of this space, or gives [`Error::BadSecret`](crate::Error::BadSecret).
    pub fn open(&self, entry: &Entry) -> Result<SecretValue> {
        self.coordination.0.keyring.open(self.name(), entry)
    }

    /// Reads a range as it was at one revision. Await it for all entries, or take it page by page.
    pub fn list(&self, range: impl Into<Range>) -> ListBuilder {
        ListBuilder::new(self, Get::new(range))
    }

    /// Counts the entries of a range, also those that this client may not read.
    pub async fn count(&self, range: impl Into<Range>) -> Result<u64> {
        self.list(range).count().await
    }
}

/// Entries, and the revision at which they were read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The revision.
    pub revision: Revision,
    /// The entries.
    pub entries: Vec<Entry>,
}

/// A read of a range. It fails with `TooOld` if the history drops its revision between two pages.
/// If a new key of the space does that, a read that is awaited as a whole begins again.
#[must_use = "nothing is read unless you await it"]
pub struct ListBuilder {
    space: Space,
    /// The read of the next page.
    get: Get,
    /// Present after the first page, if more follow.
    pages: Option<Pages>,
    /// The space's key when `pages` began.
    key: Option<KeyId>,
    finished: bool,
}

impl ListBuilder {
    fn new(space: &Space, get: Get) -> ListBuilder {
        ListBuilder { space: space.clone(), get, pages: None, key: None, finished: false }
    }

    /// Goes back to the `first` read if a new key has caused the error, and otherwise returns it.
    fn begin_again(&mut self, first: &Get, error: Error) -> Result<()> {
        if first.revision.is_some() || !self.space.has_overtaken(self.key, &error) {
            return Err(error);
        }
        *self = ListBuilder::new(&self.space, first.clone());
        Ok(())
    }

    /// Reads at most this many entries in all.
    pub fn limit(mut self, limit: u64) -> Self {
        self.get.limit = Some(limit);
        self
    }

    /// Reads the space as it was at this revision.
    pub fn at(mut self, revision: Revision) -> Self {
        self.get.revision = Some(revision);
        self
    }

    /// Starts at the last key.
    pub fn backwards(mut self) -> Self {
        self.get.backwards = true;
        self
    }

    /// Leaves the values empty.
    pub fn keys_only(mut self) -> Self {
        self.get.keys_only = true;
        self
    }

    /// Reads the next page, which may be empty. Returns `None` after the last one.
    pub async fn next_page(&mut self) -> Result<Option<Listing>> {
        if self.finished {
            return Ok(None);
        }
        let (revision, Found { entries, next, .. }) = self.read().await?;
        self.get.limit = self.get.limit.map(|left| left.saturating_sub(entries.len() as u64));
        self.finished = next.is_none() || self.get.limit == Some(0);
        self.get.resume = next;
        Ok(Some(Listing { revision, entries }))
    }

    /// Counts the entries instead, whatever the limit.
    pub async fn count(mut self) -> Result<u64> {
        self.get.limit = Some(0);
        let first = self.get.clone();
        loop {
            match self.count_pages().await {
                Err(error) => self.begin_again(&first, error)?,
                count => return count,
            }
        }
    }

    async fn count_pages(&mut self) -> Result<u64> {
        let mut count = 0;
        loop {
            let (_, found) = self.read().await?;
            count += found.count;
            if found.uncounted.is_none() {
                return Ok(count);
            }
            self.get.resume = found.uncounted;
        }
    }

    /// Reads the page of `self.get`, and fixes the revision for all later ones.
    async fn read(&mut self) -> Result<(Revision, Found)> {
        if let (Some(pages), Some(revision)) = (&mut self.pages, self.get.revision)
            && let Some(page) = pages.query(&self.get).await
        {
            return Ok((revision, page));
        }
        if self.pages.is_none() {
            self.key = self.space.own_key_id();
        }
        let done = self.space.run_identified(self.get.clone().into()).await;
        let is_too_old = matches!(done, Err(Error::Refused(Refusal::TooOld { .. })));
        if is_too_old && self.is_space_replaced().await {
            return Err(Error::SpaceReplaced(self.space.name().into()));
        }
        let done = done?;
        let (now, page, space) = expect!(done, (now, Outcome::Get(page), it) => (now, page, it))?;
        if self.pages.as_ref().is_some_and(|pages| pages.are_of_another(space)) {
            let key = self.space.own_key_id();
            if std::mem::replace(&mut self.key, key) == key {
                return Err(Error::SpaceReplaced(self.space.name().into()));
            }
            // The copy with the new key has this revision too.
            self.pages = None;
        }
        if self.pages.is_none() && (page.next.is_some() || page.uncounted.is_some()) {
            self.pages = Some(Pages::new(self.space.clone(), space, &page.entries));
        }
        Ok((*self.get.revision.get_or_insert(now), page))
    }

    /// A space that is created again begins above its old revisions, so it refuses the next page as
    /// too old. Only a read of its present state shows that it is another space.
    async fn is_space_replaced(&mut self) -> bool {
        // A conversion also replaces the space, but by a copy under a new key.
        if self.pages.is_none() || self.space.own_key_id() != self.key {
            return false;
        }
        let probe = Get { limit: Some(1), keys_only: true, ..Get::new(Range::ALL) };
        // Boxed, so that it does not enlarge the future of every read.
        let Ok((_, _, space)) = Box::pin(self.space.run_identified(probe.into())).await else {
            return false;
        };
        self.pages.as_ref().is_some_and(|pages| pages.are_of_another(space))
    }

    async fn run(mut self) -> Result<Listing> {
        let first = self.get.clone();
        loop {
            match self.read_pages().await {
                Err(error) => self.begin_again(&first, error)?,
                all => return all,
            }
        }
    }

    async fn read_pages(&mut self) -> Result<Listing> {
        let mut all = Listing::default();
        while let Some(page) = self.next_page().await? {
            all.revision = page.revision;
            all.entries.extend(page.entries);
        }
        Ok(all)
    }
}

awaitable!(ListBuilder => Listing);
