//! The catalog (F2): what all operators must agree on. Client 0 signs it, and the hosts keep it.
//!
//! It has the client list, the client machines and the settings of the backups. Each catalog names
//! its ancestors, so that a folder can tell a later one from a rival.
//!
//! | module | job |
//! |---|---|
//! | [`acceptor`] | a host's copy, and the ballots that order writers |
//! | [`inventory`] | the machines and the settings, and how a folder's edits join them |
//! | [`seen`] | what a folder has last seen of the cluster |
//! | [`vetting`] | keeps bad entries of `machines.toml` out of the catalog |

pub mod acceptor;
pub mod inventory;
pub mod seen;
#[cfg(test)]
mod tests;
pub(crate) mod vetting;

use anyhow::Result;
use protocol::generation::fingerprint;
use protocol::signing::SigningKey;
use serde::{Deserialize, Serialize};
use shared_registers::crypto::{Digest, PublicKey, SIGNATURE_BYTES};

use self::inventory::Inventory;
use crate::clients::list::ClientList;

/// A new layout or meaning gets a new number.
const FORMAT: u32 = 1;
const TAG: &[u8] = b"difato catalog\0";
/// A folder that has missed more changes takes the catalog without its own edits.
const MAX_ANCESTORS: usize = 1000;

/// Where a catalog stands among the others. The default stands for none.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lineage {
    pub version: u32,
    /// Its own id, and then those of its ancestors.
    ids: Vec<u64>,
}

impl Lineage {
    /// The catalog's id, or 0.
    pub fn id(&self) -> u64 {
        self.ids.first().copied().unwrap_or(0)
    }

    /// Whether the catalog with this id is this one, or an ancestor.
    pub fn includes(&self, id: u64) -> bool {
        id == 0 || self.ids.contains(&id)
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Catalog {
    parent: Lineage,
    /// The text of `keys/clients.key`. It is empty if no client was ever changed.
    clients: String,
    /// `None` until an operator has confirmed the first one (F5).
    pub inventory: Option<Inventory>,
}

impl Catalog {
    /// The successor of the catalog `parent`.
    pub fn new(
        parent: &Lineage,
        list: &ClientList,
        inventory: Option<Inventory>,
    ) -> Result<Catalog> {
        let clients = match list.roster.version {
            0 => String::new(),
            _ => list.text()?.to_string(),
        };
        Ok(Catalog { parent: parent.clone(), clients, inventory })
    }

    pub fn lineage(&self) -> Lineage {
        let own = fingerprint(&self.digest().0);
        let ancestors = self.parent.ids.iter().copied().take(MAX_ANCESTORS);
        Lineage {
            version: self.parent.version.saturating_add(1),
            ids: [own].into_iter().chain(ancestors).collect(),
        }
    }

    /// Whether it has the same clients, machines and settings.
    pub fn says_the_same_as(&self, other: &Catalog) -> bool {
        self.clients == other.clients && self.inventory == other.inventory
    }

    fn digest(&self) -> Digest {
        Digest::of(&[&serde_json::to_vec(self).expect("it has only text, numbers and lists")])
    }

    fn to_sign(&self, ballot: u64) -> Vec<u8> {
        [TAG, &FORMAT.to_le_bytes(), &ballot.to_le_bytes(), &self.digest().0].concat()
    }

    /// `key` is the one that client 0 has in the catalog's own client list.
    pub fn sign(self, ballot: u64, key: &SigningKey) -> SignedCatalog {
        let signature = key.sign(&self.to_sign(ballot));
        SignedCatalog { format: FORMAT, ballot, catalog: self, signature }
    }
}

/// A catalog as hosts store it. Its signature may be wrong.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignedCatalog {
    format: u32,
    /// F3: of two catalogs, the one with the higher ballot counts.
    pub ballot: u64,
    pub catalog: Catalog,
    #[serde(with = "hex::serde")]
    signature: [u8; SIGNATURE_BYTES],
}

impl SignedCatalog {
    /// Does not check the signature.
    pub fn parse(bytes: &[u8]) -> Option<SignedCatalog> {
        serde_json::from_slice(bytes).ok().filter(|it: &SignedCatalog| it.format == FORMAT)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has only text, numbers and lists")
    }

    /// Its client list, if both are signed by the client 0 that began with this key.
    pub fn verify(&self, first_signer: &PublicKey) -> Option<ClientList> {
        let list = match self.catalog.clients.as_str() {
            "" => ClientList::new(*first_signer),
            text => ClientList::parse(text.as_bytes())?,
        };
        let message = self.catalog.to_sign(self.ballot);
        let is_signed = list.roster.signer().verify(&message, &self.signature);
        (is_signed && list.roster.first_signer == *first_signer).then_some(list)
    }
}
