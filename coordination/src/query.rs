//! The reads that servers answer without ordering them.
//!
//! Each request that [only reads](Request::only_reads) is a query as it is. A [`StaleQuery`] needs
//! only `f + 1` equal answers. The result of both is a [`QueryReply`].

use serde::{Deserialize, Serialize};

use crate::{
    Batch, Get, Key, LeaseId, LimitsInfo, Operation, Reply, Request, SpaceInfo, SpaceRequest,
};

/// Tells a space from earlier and later ones with its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceIdentity(pub(crate) u64);

impl SpaceInfo {
    /// What the further pages of a read name this space by.
    pub fn identity(&self) -> SpaceIdentity {
        SpaceIdentity(self.id)
    }
}

impl Request {
    /// Whether it changes nothing, and its answer does not depend on the lease clock.
    pub fn only_reads(&self) -> bool {
        match self {
            Request::Space(_, request) => request.only_reads(),
            Request::Spaces { .. } | Request::Settings(None) => true,
            _ => false,
        }
    }
}

impl SpaceRequest {
    /// See [`Request::only_reads`].
    pub fn only_reads(&self) -> bool {
        match self {
            SpaceRequest::Batch(batch) => batch.only_reads(),
            SpaceRequest::Changes { .. } | SpaceRequest::Show => true,
            _ => false,
        }
    }

    /// The read, if this is a batch of one read without tests.
    pub(crate) fn lone_get(&self) -> Option<&Get> {
        let SpaceRequest::Batch(batch) = self else { return None };
        let [Operation::Get(get)] = &batch.then[..] else { return None };
        batch.tests.is_empty().then_some(get)
    }
}

impl Batch {
    /// Whether all operations of both branches are reads.
    pub fn only_reads(&self) -> bool {
        self.then.iter().chain(&self.otherwise).all(|operation| match operation {
            Operation::Get(_) => true,
            Operation::Batch(inner) => inner.only_reads(),
            Operation::Put(_) | Operation::Delete(_) => false,
        })
    }
}

/// A query that a server may answer however far it is behind. It declines instead of refusing,
/// because the reason may no longer hold. It is never ordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleQuery {
    /// The space's name.
    pub space: String,
    /// Whether the client takes large replies, as with [`Request::mark`].
    pub is_marked: bool,
    /// What is read.
    pub read: StaleRead,
}

/// What a [`StaleQuery`] reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StaleRead {
    /// A batch that only reads, at whichever revision the server has.
    Batch(Batch),
    /// A further page, at the revision that `get` names. The reply's own revision is 0.
    Page {
        /// The space of the earlier pages.
        of: SpaceIdentity,
        /// The read.
        get: Get,
        /// It ends before this key.
        until: Option<Key>,
    },
    /// Keys that divide the rest of a read into parts. They come as the entries of a page. They
    /// are current keys, so a part has only about `every` entries at the revision of the read.
    Boundaries {
        /// The read.
        get: Get,
        /// The number of entries in a part.
        every: u32,
    },
    /// Whether a lease exists, and the caller may renew it. Answer: `Leases`, with that lease or
    /// with none. Its `left_ms` is 0, because a query does not read the clock.
    Lease(LeaseId),
    /// Whether the service has reached this [level](crate::level), which never falls. It concerns
    /// no space. Answer: `Done`. A server below that level declines.
    Level(u32),
}

/// The result of a query. It holds no clock and no news, so servers with one state agree on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryReply {
    /// The reply. Its `news` are 0, and it has no `next_expiry_us`.
    pub reply: Reply,
    /// As from [`Reply::decode_with_limits`].
    pub limits: Option<LimitsInfo>,
    /// The space that was read, if the caller has a right in it.
    pub space: Option<SpaceIdentity>,
}
