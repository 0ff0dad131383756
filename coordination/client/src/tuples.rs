//! The functions of a tuple space. Each is one batch.

use crate::wait::taken;
use crate::{
    Batch, Bytes, Compare, Delete, Entry, Executed, FieldPattern, Get, Key, LeaseId, Outcome, Put,
    Range, Result, Space, Subject, Test, WaitBuilder, Written,
};

impl Space {
    /// This space as a tuple space.
    pub fn tuples(&self) -> Tuples {
        Tuples { space: self.clone(), lease: None, readers: None }
    }
}

/// A space whose tuples may repeat.
///
/// A tuple is the name of an entry, so servers and backups show it, also in an encrypted space.
///
/// A tuple has up to 15 fields. It is stored as a key with one more field, a number that the
/// service fills in. The patterns and results of these functions leave that field out. Of several
/// matches, the smallest comes first, and of equal ones the oldest.
#[derive(Clone)]
pub struct Tuples {
    space: Space,
    lease: Option<LeaseId>,
    readers: Option<Vec<u32>>,
}

impl Tuples {
    /// Writes timed tuples: they vanish with this lease, and renewing it renews them.
    #[must_use]
    pub fn lease(self, lease: impl Into<LeaseId>) -> Tuples {
        Tuples { lease: Some(lease.into()), ..self }
    }

    /// Writes tuples that only these clients and the writer may read or take.
    #[must_use]
    pub fn readers(self, readers: &[u32]) -> Tuples {
        Tuples { readers: Some(readers.to_vec()), ..self }
    }

    /// Adds a tuple.
    pub async fn out(&self, tuple: Key) -> Result<Written> {
        let (revision, outcome) = self.space.run(self.put(tuple.clone()).into()).await?;
        Written::new(tuple, revision, Some(outcome))
    }

    /// Reads a matching tuple, if there is one.
    pub async fn rdp(&self, pattern: impl Into<Range>) -> Result<Option<Key>> {
        Ok(self.space.list(stored(pattern)).limit(1).await?.entries.first().map(tuple))
    }

    /// Takes a matching tuple, if there is one.
    pub async fn inp(&self, pattern: impl Into<Range>) -> Result<Option<Key>> {
        Ok(self.space.delete(stored(pattern)).limit(1).old().await?.old.first().map(tuple))
    }

    /// Reads all matching tuples.
    pub async fn rd_all(&self, pattern: impl Into<Range>) -> Result<Vec<Key>> {
        Ok(self.space.list(stored(pattern)).await?.entries.iter().map(tuple).collect())
    }

    /// Takes all matching tuples. If they do not fit into one reply, it fails and takes none.
    pub async fn in_all(&self, pattern: impl Into<Range>) -> Result<Vec<Key>> {
        Ok(self.space.delete(stored(pattern)).old().await?.old.iter().map(tuple).collect())
    }

    /// Waits for a matching tuple, and reads it.
    pub fn rd(&self, pattern: impl Into<Range>) -> WaitBuilder<Key> {
        let range = stored(pattern);
        let test = Test::new(range.clone(), Compare::Greater, Subject::Readable(0));
        let batch = Batch::default().when(test).then(Get { limit: Some(1), ..Get::new(range) });
        WaitBuilder::new(&self.space, batch, |mut done| {
            let found = expect!(done.outcome.outcomes.pop(), Some(Outcome::Get(found)) => found)?;
            expect!(found.entries.first(), Some(entry) => tuple(entry))
        })
    }

    /// Waits for a matching tuple, and takes it. This is `in`, which is a keyword in Rust.
    pub fn in_(&self, pattern: impl Into<Range>) -> WaitBuilder<Key> {
        let convert = |done| expect!(taken_tuple(done), Some(tuple) => tuple);
        WaitBuilder::new(&self.space, take_one(stored(pattern)), convert)
    }

    /// Adds the tuple if none matches, readable or not. Returns whether it did.
    pub async fn cas(&self, pattern: impl Into<Range>, tuple: Key) -> Result<bool> {
        Ok(self.space.batch(self.put_if_none(stored(pattern), tuple)).await?.outcome.passed)
    }

    /// Waits until no tuple matches, and adds this one.
    pub fn cas_wait(&self, pattern: impl Into<Range>, tuple: Key) -> WaitBuilder<()> {
        WaitBuilder::new(&self.space, self.put_if_none(stored(pattern), tuple), |_| Ok(()))
    }

    /// Replaces a matching tuple, and returns it. Without a match, nothing changes.
    pub async fn replace(&self, pattern: impl Into<Range>, tuple: Key) -> Result<Option<Key>> {
        self.space.batch(take_one(stored(pattern)).then(self.put(tuple))).await.map(taken_tuple)
    }

    fn put(&self, tuple: Key) -> Put {
        let mut put = Put { numbered: true, ..Put::new(tuple, Bytes::new()) };
        put.content.iter_mut().for_each(|content| content.readers.clone_from(&self.readers));
        if let Some(lease) = self.lease { put.leased(lease) } else { put }
    }

    fn put_if_none(&self, range: Range, tuple: Key) -> Batch {
        Batch::default().when(Test::absent(range)).then(self.put(tuple))
    }
}

fn take_one(range: Range) -> Batch {
    let test = Test::new(range.clone(), Compare::Greater, Subject::Takeable(0));
    Batch::default().when(test).then(Delete { range, limit: Some(1), old: true })
}

/// The keys under which the matching tuples are stored.
fn stored(pattern: impl Into<Range>) -> Range {
    let mut fields = match pattern.into() {
        Range::Key(key) => key.fields().map(FieldPattern::Is).collect(),
        Range::Pattern(fields) => fields,
        any_length => return any_length,
    };
    fields.push(FieldPattern::from(i64::MIN..));
    Range::Pattern(fields)
}

fn tuple(entry: &Entry) -> Key {
    Key::new(entry.key.fields().take(entry.key.field_count().saturating_sub(1)))
}

fn taken_tuple(done: Executed) -> Option<Key> {
    taken(done.outcome).first().map(tuple)
}
