//! The options of a space: who may do what, and how much it holds.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::limits::DEFAULT_SPACE_BYTES;

/// The clients that have a right.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Who {
    /// Every client.
    All,
    /// These clients.
    Only(BTreeSet<u32>),
}

impl Who {
    /// No client.
    pub const NOBODY: Who = Who::Only(BTreeSet::new());

    /// These clients.
    pub fn only(clients: impl IntoIterator<Item = u32>) -> Who {
        Who::Only(clients.into_iter().collect())
    }

    /// Whether the client has the right.
    pub fn includes(&self, client: u32) -> bool {
        match self {
            Who::All => true,
            Who::Only(clients) => clients.contains(&client),
        }
    }
}

/// The options of a space. No right implies another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceOptions {
    /// Who may read and watch entries.
    pub read: Who,
    /// Who may create entries, and renew other clients' leases.
    pub add: Who,
    /// Who may change and delete entries, end other clients' leases, and forget history.
    pub take: Who,
    /// Who may change these options and delete the space. Client 0 always may.
    pub administer: Who,
    /// Limits `take` to a client's own entries and leases, except for administrators.
    pub owner_only: bool,
    /// What the space holds. Only a client that may create spaces can raise it.
    pub bytes: u64,
    /// What one client's entries may take. `None` is an eighth of `bytes`.
    pub per_client: Option<u64>,
    /// Makes room by deleting the entries that were written longest ago, except leased ones.
    pub drop_oldest: bool,
}

impl SpaceOptions {
    /// A space of the default size in which these clients may read, add and take.
    pub fn open_to(users: Who) -> SpaceOptions {
        SpaceOptions {
            read: users.clone(),
            add: users.clone(),
            take: users,
            administer: Who::NOBODY,
            owner_only: false,
            bytes: DEFAULT_SPACE_BYTES,
            per_client: None,
            drop_oldest: false,
        }
    }

    /// What one client's entries may take, in bytes.
    pub fn share(&self) -> u64 {
        self.per_client.unwrap_or(self.bytes / 8)
    }
}
