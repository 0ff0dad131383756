//! Writing and deleting entries.

use crate::{
    Bytes, Content, Delete, Entry, Error, Key, LeaseChange, LeaseId, Outcome, Put, Range, Result,
    Revision, SecretValue, Space,
};

impl Space {
    /// Creates or replaces an entry. The value is text, bytes or a [`secret`](crate::secret).
    ///
    /// Only a secret replaces a secret, and only a put with [readers](PutBuilder::readers) replaces
    /// an entry that has some. To lift either, delete the entry first.
    pub fn put(&self, key: Key, value: impl Into<Value>) -> PutBuilder {
        let put = Put::new(key, Bytes::new());
        PutBuilder { space: self.clone(), put, value: value.into(), readers: None }
    }

    /// Deletes a key or a range.
    pub fn delete(&self, range: impl Into<Range>) -> DeleteBuilder {
        DeleteBuilder { space: self.clone(), delete: Delete::new(range) }
    }
}

/// What [`Space::put`] stores.
pub enum Value {
    /// Bytes that the servers see.
    Plain(Bytes),
    /// Bytes that only the writer and the readers see.
    Secret(SecretValue),
}

impl From<SecretValue> for Value {
    fn from(value: SecretValue) -> Value {
        Value::Secret(value)
    }
}

impl<T: AsRef<[u8]>> From<T> for Value {
    fn from(value: T) -> Value {
        Value::Plain(Bytes::copy_from_slice(value.as_ref()))
    }
}

/// The result of a put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The revision of the change.
    pub revision: Revision,
    /// The entry's key, with the field that the service has filled in, if any.
    pub key: Key,
    /// The previous entry, if there was one and the put asked for it.
    pub old: Option<Entry>,
}

impl Written {
    pub(crate) fn new(key: Key, revision: Revision, outcome: Option<Outcome>) -> Result<Written> {
        let (number, old) = expect!(outcome, Some(Outcome::Put { number, old }) => (number, old))?;
        Ok(Written { revision, key: number.map(|number| key.with(number)).unwrap_or(key), old })
    }
}

/// A put.
#[must_use = "nothing is written unless you await it"]
pub struct PutBuilder {
    space: Space,
    put: Put,
    value: Value,
    readers: Option<Vec<u32>>,
}

impl PutBuilder {
    /// Lets only these clients and the writer read it. By default, a secret is the writer's alone.
    pub fn readers(mut self, readers: &[u32]) -> Self {
        self.readers = Some(readers.to_vec());
        self
    }

    /// Removes the entry when this lease ends. Pass a number or a [`&Lease`](crate::Lease).
    pub fn lease(mut self, lease: impl Into<LeaseId>) -> Self {
        self.put.lease = LeaseChange::Set(lease.into());
        self
    }

    /// Leaves the lease of the entry, which must exist, as it is.
    pub fn keep_lease(mut self) -> Self {
        self.put.lease = LeaseChange::Keep;
        self
    }

    /// Appends a growing number to the key. A secret cannot be numbered.
    pub fn numbered(mut self) -> Self {
        self.put.numbered = true;
        self
    }

    /// Returns the previous entry.
    pub fn old(mut self) -> Self {
        self.put.old = true;
        self
    }

    /// The operation, for a batch in the same space. A secret is encrypted now.
    pub fn operation(self) -> Result<Put> {
        let PutBuilder { space, put, value, readers } = self;
        let content = match value {
            Value::Plain(value) => Content { value, readers, secret: false },
            Value::Secret(_) if put.numbered => Err(Error::Usage(
                "a secret is bound to its key, so the service cannot number it; give the whole key",
            ))?,
            Value::Secret(value) => {
                let readers = match readers {
                    // The service takes an empty list for a put that has named no readers.
                    Some(none) if none.is_empty() => vec![space.coordination.client_id()],
                    readers => readers.unwrap_or_default(),
                };
                let keyring = &space.coordination.0.keyring;
                let value = keyring.seal(space.name(), &put.key, &value, &readers)?.into();
                Content { value, readers: Some(readers), secret: true }
            }
        };
        Ok(Put { content: Some(content), ..put })
    }

    async fn run(self) -> Result<Written> {
        let (space, key) = (self.space.clone(), self.put.key.clone());
        let (revision, outcome) = space.run(self.operation()?.into()).await?;
        Written::new(key, revision, Some(outcome))
    }
}

awaitable!(PutBuilder => Written);

/// The result of a delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// The space's revision afterwards.
    pub revision: Revision,
    /// How many entries it deleted.
    pub count: u64,
    /// Those entries, if the delete asked for them.
    pub old: Vec<Entry>,
}

/// A delete.
#[must_use = "nothing is deleted unless you await it"]
pub struct DeleteBuilder {
    space: Space,
    delete: Delete,
}

impl DeleteBuilder {
    /// Deletes at most this many entries, from the first key on.
    pub fn limit(mut self, limit: u64) -> Self {
        self.delete.limit = Some(limit);
        self
    }

    /// Returns the entries. Only those that this client may read are deleted then.
    pub fn old(mut self) -> Self {
        self.delete.old = true;
        self
    }

    async fn run(self) -> Result<Deleted> {
        let (revision, done) = self.space.run(self.delete.into()).await?;
        expect!(done, Outcome::Delete { deleted, old } => Deleted { revision, count: deleted, old })
    }
}

awaitable!(DeleteBuilder => Deleted);
