//! Why the service refuses a request. Errors travel as data, and clients turn them into sentences.
//! So servers of different releases give equal replies.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::{MAX_FIELDS, MAX_NAME_BYTES, MIN_ENTRY_BYTES};
use crate::wire::EncodedAction;
use crate::{Key, LeaseId, Revision};

/// Why a request was refused. It has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    /// There is no space with this name.
    #[error("there is no space {0:?}; `difato space list` shows the spaces that you may use")]
    NoSpace(String),
    /// The client lacks a right.
    #[error("client {client} may not {action}")]
    Denied {
        /// The caller.
        client: u32,
        /// What it may not do.
        action: Action,
    },
    /// The name or number is taken.
    #[error("{0} exists already")]
    Exists(Taken),
    /// A put would keep the value or lease of an entry that is not there.
    #[error("there is no entry {0}, so its value or lease cannot be kept")]
    NotFound(Key),
    /// The lease has ended, or never existed.
    #[error("lease {0} has ended or never existed in this space; create a new lease")]
    Expired(LeaseId),
    /// The request or its reply exceeds a limit, which is the second field.
    #[error(fmt = too_large)]
    TooLarge(Measure, u64),
    /// There is no room left. The second field is the capacity.
    #[error(fmt = full)]
    Full(Capacity, u64),
    /// The history no longer reaches back that far.
    #[error("the history before revision {oldest} is gone; read the current entries again")]
    TooOld {
        /// The history has the changes from this revision on.
        oldest: Revision,
    },
    /// The revision does not exist yet.
    #[error("revision {asked} does not exist yet; the space is at revision {current}")]
    FutureRevision {
        /// The revision in the request.
        asked: Revision,
        /// The space's revision.
        current: Revision,
    },
    /// The request is invalid.
    #[error(transparent)]
    Malformed(#[from] Mistake),
    /// The space with this name was to be deleted only if it is empty.
    #[error("the space {0:?} is not empty")]
    NotEmpty(String),
}

/// What a client may not do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(from = "EncodedAction", into = "EncodedAction")]
pub enum Action {
    /// It has no right in the space.
    #[error("use this space; ask a client that administers it for access")]
    Use,
    /// It lacks the right `read`.
    #[error("read in this space; ask a client that administers it for the right `read`")]
    Read,
    /// It lacks the right `add`.
    #[error("add to this space; ask a client that administers it for the right `add`")]
    Add,
    /// It lacks the right `take`.
    #[error(
        "change or delete in this space; ask a client that administers it for the right `take`"
    )]
    Take,
    /// It lacks the right `administer`.
    #[error("administer this space; ask client 0 for the right `administer`")]
    Administer,
    /// It is not one of the creators of spaces.
    #[error("create or enlarge spaces; use client 0, or ask it for permission")]
    Create,
    /// It is not client 0.
    #[error("change the settings of the service; use client 0")]
    Configure,
    /// It is not among the entry's readers.
    #[error("read {0}, because its writer has named other readers")]
    ReadEntry(Key),
    /// The space is `owner_only`, and the entry or lease belongs to this other client.
    #[error("change what belongs to client {0}, because this space is `owner_only`")]
    TakeFrom(u32),
    /// The entry is secret.
    #[error("compare the value of {0}, because it is secret; test its revision instead")]
    CompareSecret(Key),
    /// The entry is secret, and the new value is not.
    #[error(
        "overwrite the secret {0} with a value that is no secret; write a secret again \
         (`--secret`), or delete the entry first"
    )]
    OverwriteSecret(Key),
    /// The entry has readers, and the new value names none.
    #[error(
        "overwrite {0} without naming readers, because only some clients may read it; name its \
         readers again (`--readers`), or delete the entry first"
    )]
    OverwriteReaders(Key),
}

/// A name or number that is in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Taken {
    /// The name of a space.
    #[error("the space {0:?}")]
    Space(String),
    /// The number of a lease.
    #[error("lease {0}")]
    Lease(LeaseId),
    /// The number of a wait or watch.
    #[error("the wait or watch {0}")]
    Ticket(u64),
}

/// What is too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Measure {
    /// The bytes of the request.
    Request,
    /// The bytes of the reply.
    Reply,
    /// The bytes of a key.
    Key,
    /// The bytes of a value with its key.
    Entry,
    /// The tests of a batch, or the operations of a branch.
    Operations,
    /// The tests and operations of a batch and of those inside it.
    Steps,
    /// The nesting of batches.
    Depth,
    /// The entries that a test or a request would examine.
    Examined,
    /// The time of a lease, in milliseconds.
    Ttl,
    /// A list of clients.
    Clients,
    /// A size in the options or settings.
    Setting,
}

fn too_large(what: &Measure, most: &u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let (before, after) = match what {
        Measure::Request => ("the request has", "bytes; split it"),
        Measure::Reply => ("the reply would have", "bytes; ask for fewer entries at a time"),
        Measure::Key => ("the key has", "bytes; shorten it"),
        Measure::Entry => ("the value and its key have", "bytes; store less in one entry"),
        Measure::Operations => ("the batch has", "tests, or operations in a branch; split it"),
        Measure::Steps => ("the nested batches have", "tests and operations; split them"),
        Measure::Depth => ("the batches are nested", "deep; flatten them"),
        Measure::Examined => ("the request would examine", "entries; narrow its ranges"),
        Measure::Ttl => ("the lease would last", "ms; choose a shorter time"),
        Measure::Clients => ("the list names", "clients; shorten it"),
        Measure::Setting => ("the size is", "bytes; choose a smaller one"),
    };
    write!(f, "{before} more than {most} {after}")
}

/// What is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Capacity {
    /// The bytes of the space.
    Space,
    /// The client's share of those bytes.
    Share,
    /// The bytes of the whole service.
    Service,
    /// The number of spaces.
    Spaces,
    /// The client's leases.
    Leases,
    /// The client's waiting batches.
    Waits,
    /// The client's watches.
    Watches,
    /// The bytes of the client's waiting batches, grants and watches.
    WaitingBytes,
}

fn full(what: &Capacity, most: &u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let (before, after) = match what {
        Capacity::Space => (
            "the space is full at",
            "bytes; delete entries or enlarge the space with `difato space change NAME --client 0 \
             --bytes SIZE`",
        ),
        Capacity::Share => (
            "the client's share of the space is full at",
            "bytes; delete entries or raise the share with `difato space change NAME --client 0 \
             --per-client SIZE`",
        ),
        Capacity::Service => (
            "the service is full at",
            "bytes (data may take 3/4 of a capacity); delete entries or spaces, or run `difato \
             settings --client 0 --capacity SIZE`",
        ),
        Capacity::Spaces => ("the cluster already has", "spaces; delete one first"),
        Capacity::Leases => ("this client already has", "leases; end some, or share them"),
        Capacity::Waits => ("this client already has", "waiting requests; cancel one first"),
        Capacity::Watches => ("this client already has", "watches; use fewer, wider ranges"),
        Capacity::WaitingBytes => ("this client's waits would exceed", "bytes; cancel one first"),
    };
    write!(f, "{before} {most} {after}")
}

/// What makes a request invalid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Mistake {
    /// Its bytes cannot be decoded.
    #[error("this is not a message of the coordination service, or it is from a newer release")]
    Encoding,
    /// A key or pattern has this number of fields.
    #[error("a key has 1 to {MAX_FIELDS} fields, but this one has {0}")]
    Fields(u64),
    /// The two ends of a field's range have different types.
    #[error("the two ends of a range in the pattern have different types")]
    MixedTypes,
    /// The batch changes this key twice.
    #[error("the batch changes {0} twice; change each key once")]
    ChangedTwice(Key),
    /// The name of a space is invalid.
    #[error(
        "the name of a space has 1 to {MAX_NAME_BYTES} of these characters: a-z A-Z 0-9 - _ . /"
    )]
    Name,
    /// The number or the time of a lease is 0.
    #[error("neither the number nor the time of a lease can be 0")]
    ZeroLease,
    /// The limit for entries is too low.
    #[error("the limit for an entry must be at least {MIN_ENTRY_BYTES} bytes")]
    EntryLimit,
    /// A change takes single clients out of a right that all clients have.
    #[error("all clients have this right, so none can be taken out; name those that keep it")]
    RemovedFromAll,
}
