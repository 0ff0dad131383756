//! The client list: which clients were added, revoked or given new keys (K1).
//!
//! Changes and client 0's key go in, and a signed [`Roster`] comes out. [`slots`] carries it to the
//! guests, and [`Directory`] is what clients need of it.

pub mod slots;

use std::collections::{BTreeMap, BTreeSet};

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;
use shared_registers::crypto::{Digest, PublicKey, SIGNATURE_BYTES, Secret};
use shared_registers::limits::MAX_CLIENTS;

use crate::canary::{Canary, broken};
use crate::generation::fingerprint;
use crate::limits::MAX_ROTATIONS;
use crate::messages::encode;
use crate::signing::SigningKey;

type Signature = ByteArray<SIGNATURE_BYTES>;

/// A client whose keys are not those with which the cluster was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The version of the list that last changed it.
    pub version: u32,
    /// Its public key; `None` if it is revoked.
    pub key: Option<PublicKey>,
}

/// All changes since the cluster was created. It holds no cluster id, so it stays valid in a
/// restored cluster. Client 0's first key tells clusters apart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// The number of changes.
    pub version: u32,
    /// By client id.
    pub members: BTreeMap<u32, Member>,
    /// The digest of the secrets that travel with the list.
    pub attachment: [u8; 32],
    /// Client 0's key when the cluster was created.
    pub first_signer: PublicKey,
    /// Client 0's later keys, each signed with the one before.
    handovers: Vec<(PublicKey, Signature)>,
    signature: Signature,
}

/// Why a list cannot replace another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// Its version is not higher.
    NotNewer,
    /// It was signed with a key that client 0 has given up.
    FormerSigner,
    /// It would undo the revocation of this client.
    Revives(u32),
    /// It has another history of this client.
    Forked(u32),
}

impl Roster {
    /// The unsigned list of a cluster without changes.
    pub fn new(first_signer: PublicKey) -> Roster {
        Roster {
            version: 0,
            members: BTreeMap::new(),
            attachment: [0; 32],
            first_signer,
            handovers: Vec::new(),
            signature: ByteArray::new([0; SIGNATURE_BYTES]),
        }
    }

    /// Client 0's current key.
    pub fn signer(&self) -> PublicKey {
        self.handovers.last().map_or(self.first_signer, |(key, _)| *key)
    }

    /// The number of client ids in a cluster that was created with `initial` ones.
    pub fn clients(&self, initial: u32) -> u32 {
        self.members.last_key_value().map_or(0, |(id, _)| id.saturating_add(1)).max(initial)
    }

    /// Whether the client is revoked.
    pub fn is_revoked(&self, client: u32) -> bool {
        self.members.get(&client).is_some_and(|member| member.key.is_none())
    }

    /// The next version. `changes` has each client's new public key, or `None` to revoke it.
    /// `signer` is client 0's key before the change, and `successor` its new one, if it gets one.
    #[must_use]
    pub fn changed(
        &self,
        changes: &BTreeMap<u32, Option<PublicKey>>,
        attachment: [u8; 32],
        signer: &SigningKey,
        successor: Option<&SigningKey>,
    ) -> Roster {
        let version = self.version.saturating_add(1);
        let mut next = Roster { version, attachment, ..self.clone() };
        for (id, key) in changes {
            next.members.insert(*id, Member { version, key: *key });
        }
        if let Some(key) = successor.map(SigningKey::public) {
            next.handovers.push((key, ByteArray::new(signer.sign(&handover(&key)))));
        }
        next.signature = ByteArray::new(successor.unwrap_or(signer).sign(&next.to_sign()));
        next
    }

    /// The digest of everything but the signature.
    pub fn digest(&self) -> Digest {
        let Roster { version, members, attachment, first_signer, handovers, signature: _ } = self;
        Digest::of(&[&encode(&(version, members, attachment, first_signer, handovers))])
    }

    /// Names the list in a counter of a status.
    pub fn fingerprint(&self) -> u64 {
        fingerprint(&self.digest().0)
    }

    fn to_sign(&self) -> Vec<u8> {
        [&b"difato client list\0"[..], &self.digest().0].concat()
    }

    /// Whether the list is within its bounds, and signed by the client 0 that began with this key.
    pub fn is_signed_by(&self, first_signer: &PublicKey) -> bool {
        let hand_over = |from: PublicKey, (to, signature): &(PublicKey, Signature)| {
            from.verify(&handover(to), signature).then_some(*to)
        };
        self.first_signer == *first_signer
            && self.clients(0) as usize <= MAX_CLIENTS
            && self.handovers.len() <= MAX_ROTATIONS
            && self.handovers.iter().try_fold(*first_signer, hand_over).is_some()
            && self.signer().verify(&self.to_sign(), &self.signature)
    }

    /// Checks that this list equals `earlier`, or was made from it by any number of changes.
    pub fn follows(&self, earlier: &Roster) -> Result<(), Conflict> {
        if broken(Canary::K1Older) {
            return Ok(());
        }
        if self.version <= earlier.version && self != earlier {
            return Err(Conflict::NotNewer);
        }
        if !self.handovers.starts_with(&earlier.handovers) {
            return Err(Conflict::FormerSigner);
        }
        let mut ids = earlier.members.keys().chain(self.members.keys()).copied();
        if let Some(id) = ids.clone().find(|id| earlier.is_revoked(*id) && !self.is_revoked(*id)) {
            return Err(Conflict::Revives(id));
        }
        let forked = ids.find(|id| {
            let now = self.members.get(id);
            now != earlier.members.get(id) && now.is_none_or(|now| now.version <= earlier.version)
        });
        forked.map_or(Ok(()), |id| Err(Conflict::Forked(id)))
    }
}

fn handover(to: &PublicKey) -> Vec<u8> {
    [&b"difato next key of client 0\0"[..], to.bytes()].concat()
}

/// `clients.toml`: what clients need to know of the list. It holds no secrets.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Directory {
    /// The list's version.
    pub version: u32,
    /// The number of client ids, including revoked ones. 0 before the first change.
    pub clients: u32,
    /// The revoked clients.
    pub revoked: BTreeSet<u32>,
    /// The sealing keys that are not in `cluster.toml`. A client's last one is its current one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sealing: Vec<SealingKey>,
}

/// The public key for which others encrypt a client's secrets.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SealingKey {
    /// The client.
    pub client: u32,
    /// Its X25519 key.
    pub key: PublicKey,
}

/// `keys/guest-I.key`. It holds no secrets (E6).
#[derive(Serialize, Deserialize)]
pub struct GuestPublics {
    /// The public keys of the clients with which the cluster was created.
    pub publics: Vec<PublicKey>,
    #[serde(skip_serializing)]
    replies: Option<IgnoredAny>,
}

impl GuestPublics {
    /// A file with only these keys.
    pub fn new(publics: Vec<PublicKey>) -> GuestPublics {
        GuestPublics { publics, replies: None }
    }

    /// Whether the file that was read still has secrets, which `difato migrate` removes.
    pub fn has_secrets(&self) -> bool {
        self.replies.is_some()
    }
}

/// `keys/client-C.former.key`: what opens the secrets from before a client's rotations.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FormerKeys {
    /// The client's earlier signing keys, oldest first.
    pub signing: Vec<Secret>,
}

#[cfg(test)]
mod tests;
