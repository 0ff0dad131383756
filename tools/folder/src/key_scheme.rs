//! Says which key files a cluster has, and what they hold (E6). Its `cluster.toml` goes in.

use anyhow::Result;
use shared_registers::cluster::Cluster;

use crate::LockedFolder;
use crate::legacy::fixed_keys;

/// The key files of a cluster. Those of hosts and clients are the same in all cases.
///
/// | | `guest-I.key` | `operator.key` | `admin.key` |
/// |---|---|---|---|
/// | `Fixed` | secrets and public keys | shared with the guests | none |
/// | `Prepared` | secrets and public keys | derived from client 0's key | with the operator |
/// | `Expiring` | only public keys | derived from client 0's key | with the operator |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyScheme {
    /// The folder's programs connect with fixed keys.
    Fixed,
    /// They connect with tickets, but guests still accept fixed keys.
    Prepared,
    /// Guests accept only tickets.
    Expiring,
}

impl KeyScheme {
    pub fn of(cluster: &Cluster) -> KeyScheme {
        if cluster.keys_expire() {
            KeyScheme::Expiring
        } else if cluster.dials_with_tickets() {
            KeyScheme::Prepared
        } else {
            KeyScheme::Fixed
        }
    }

    /// Whether a guest's key file and its copy of the client list have fixed keys.
    pub fn guests_have_secrets(self) -> bool {
        self != KeyScheme::Expiring
    }

    /// Whether the operator's key derives from client 0's, and so changes with it.
    pub fn operator_key_is_derived(self) -> bool {
        self != KeyScheme::Fixed
    }

    /// Whether the operator has got an admin key. It may have been put away since.
    pub fn has_admin_key(self) -> bool {
        self != KeyScheme::Fixed
    }
}

impl LockedFolder {
    /// If the folder's keys expire, removes all fixed keys that its guests could read.
    pub(crate) fn remove_fixed_keys(&self) -> Result<()> {
        if !KeyScheme::of(&self.cluster).guests_have_secrets() {
            fixed_keys::remove_guests_secrets(self)?;
            self.finish_list()?;
        }
        Ok(())
    }
}
