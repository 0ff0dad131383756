//! Batches: tests, and the operations that follow from their result.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Key, LeaseId, Range, Revision};

/// Tests and operations that happen together or not at all.
///
/// All tests, also those of nested batches, see the space as it was before the batch. Each
/// operation sees what earlier ones did. A batch that fails, or changes a key twice, changes
/// nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The conditions.
    #[serde(deserialize_with = "crate::codec::counted")]
    pub tests: Vec<Test>,
    /// What happens if all tests pass.
    #[serde(deserialize_with = "crate::codec::counted")]
    pub then: Vec<Operation>,
    /// What happens if a test fails.
    #[serde(deserialize_with = "crate::codec::counted")]
    pub otherwise: Vec<Operation>,
}

impl Batch {
    /// Adds a test.
    #[must_use]
    pub fn when(mut self, test: Test) -> Batch {
        self.tests.push(test);
        self
    }

    /// Adds an operation for the case that all tests pass.
    #[must_use]
    pub fn then(mut self, operation: impl Into<Operation>) -> Batch {
        self.then.push(operation.into());
        self
    }

    /// Adds an operation for the case that a test fails.
    #[must_use]
    pub fn otherwise(mut self, operation: impl Into<Operation>) -> Batch {
        self.otherwise.push(operation.into());
        self
    }
}

/// A condition on all entries of a range, or on their number.
///
/// An empty range counts as one missing key: its numbers are 0, and a test of its value fails.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Test {
    /// The entries.
    pub range: Range,
    /// How what the space has (left) must relate to the operand in `subject` (right).
    pub compare: Compare,
    /// What is compared, and with what.
    pub subject: Subject,
}

impl Test {
    /// A test from its parts.
    pub fn new(range: impl Into<Range>, compare: Compare, subject: Subject) -> Test {
        Test { range: range.into(), compare, subject }
    }

    /// Passes if the range has an entry.
    pub fn exists(range: impl Into<Range>) -> Test {
        Test::new(range, Compare::Greater, Subject::Count(0))
    }

    /// Passes if the range has no entry.
    pub fn absent(range: impl Into<Range>) -> Test {
        Test::new(range, Compare::Equal, Subject::Count(0))
    }
}

/// A comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compare {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `<`
    Less,
    /// `>`
    Greater,
}

impl Compare {
    /// Whether it is true if the left side relates to the right one in this way.
    pub fn holds(self, ordering: Ordering) -> bool {
        match self {
            Compare::Equal => ordering.is_eq(),
            Compare::NotEqual => ordering.is_ne(),
            Compare::Less => ordering.is_lt(),
            Compare::Greater => ordering.is_gt(),
        }
    }
}

/// What a test compares, with its operand.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// The value. The caller must be allowed to read it, and it must not be secret.
    Value(Bytes),
    /// The revision that created the entry.
    Created(Revision),
    /// The revision that last changed the entry.
    Changed(Revision),
    /// How many times the entry was written.
    Version(u64),
    /// The entry's lease, or 0.
    Lease(LeaseId),
    /// The number of entries. It includes those that the caller may not read, and those that a
    /// waiting batch has deleted and its client has not yet collected.
    Count(u64),
    /// The number of entries that a [`Get`] of the caller would return.
    Readable(u64),
    /// The number of entries that a [`Delete`] of the caller would return with `old`.
    Takeable(u64),
}

/// One step of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Reads entries.
    Get(Get),
    /// Writes an entry.
    Put(Put),
    /// Deletes entries.
    Delete(Delete),
    /// Runs a nested batch.
    Batch(#[serde(deserialize_with = "crate::codec::nested")] Batch),
}

macro_rules! operation_from {
    ($($name:ident),+) => {$(
        impl From<$name> for Operation {
            fn from(operation: $name) -> Operation {
                Operation::$name(operation)
            }
        }
    )+};
}

operation_from!(Get, Put, Delete, Batch);

/// Reads a range. It leaves out entries that the caller may not read; for a [`Range::Key`], such
/// an entry is an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Get {
    /// The entries.
    pub range: Range,
    /// The most entries to return. With 0, the read only counts.
    pub limit: Option<u64>,
    /// Reads the space as it was at this revision.
    pub revision: Option<Revision>,
    /// Starts at the last key.
    pub backwards: bool,
    /// Continues an earlier read at its [`Found::next`](crate::Found::next), inclusive.
    pub resume: Option<Key>,
    /// Leaves the values empty.
    pub keys_only: bool,
}

impl Get {
    /// Reads the current entries of a range from its first key on.
    pub fn new(range: impl Into<Range>) -> Get {
        let range = range.into();
        Get { range, limit: None, revision: None, backwards: false, resume: None, keys_only: false }
    }
}

/// Creates or changes an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The key.
    pub key: Key,
    /// Appends a field to the key: an integer that grows with each such put in the space.
    pub numbered: bool,
    /// The new content. `None` keeps value, readers and owner; the entry must exist then. Only a
    /// secret can replace a secret, and only content with readers an entry with readers.
    pub content: Option<Content>,
    /// The entry's lease.
    pub lease: LeaseChange,
    /// Returns the previous entry. The caller must be allowed to read it.
    pub old: bool,
}

impl Put {
    /// Writes a plain value without a lease.
    pub fn new(key: Key, value: impl Into<Bytes>) -> Put {
        let content = Some(Content { value: value.into(), readers: None, secret: false });
        Put { key, numbered: false, content, lease: LeaseChange::Clear, old: false }
    }

    /// Binds the entry to a lease.
    #[must_use]
    pub fn leased(self, lease: LeaseId) -> Put {
        Put { lease: LeaseChange::Set(lease), ..self }
    }
}

/// A value, and who may read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// The value.
    pub value: Bytes,
    /// Narrows the space's readers to these clients and the writer.
    pub readers: Option<Vec<u32>>,
    /// Marks a value that the writer has encrypted. No test can compare it.
    pub secret: bool,
}

/// What a put does with the entry's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseChange {
    /// The entry has no lease afterwards.
    Clear,
    /// The entry keeps its lease. It must exist.
    Keep,
    /// The entry is removed when this lease ends.
    Set(LeaseId),
}

/// Deletes a range, from its first key on. It passes over entries that the caller may not delete;
/// for a [`Range::Key`], such an entry is an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delete {
    /// The entries.
    pub range: Range,
    /// The most entries to delete.
    pub limit: Option<u64>,
    /// Returns the entries. Only those that the caller may read are deleted then.
    pub old: bool,
}

impl Delete {
    /// Deletes all entries of a range.
    pub fn new(range: impl Into<Range>) -> Delete {
        Delete { range: range.into(), limit: None, old: false }
    }
}
