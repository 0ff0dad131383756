//! What a host tells its guest about clients (K2, K3). The slots of a read file go in, and each
//! client's [`Standing`] comes out.
//!
//! Slot `i` holds the [`Notice`] of host `i`, and slot `n` the guest's [`Table`]. A slot is its
//! length (u64), a digest, and that many bytes. The digest reveals a slot that is being written.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use shared_registers::crypto::{DIGEST_BYTES, Digest, PublicKey, Secret};
use shared_registers::ids::ServerId;
use shared_registers::layout::{Geometry, read};
use shared_registers::words::Words;

use super::{Member, Roster};
use crate::canary::{Canary, broken};
use crate::limits::MAX_SLOT_BYTES;
use crate::messages;

const HEAD_BYTES: usize = 8 + DIGEST_BYTES;

/// The list, as one guest gets it.
#[derive(Serialize, Deserialize)]
pub struct Table {
    /// The signed list.
    pub roster: Roster,
    /// Always empty. The field stays, because a guest of release 0.7.0 decodes it.
    pub replies: BTreeMap<u32, Secret>,
}

/// Which list a host uses. A host that has sent none uses version 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// The list's version.
    pub version: u32,
    /// The list's digest.
    digest: [u8; DIGEST_BYTES],
    /// By client, the version that last changed it.
    changed: Vec<u32>,
}

impl Notice {
    /// The notice of a host that uses this list.
    pub fn of(roster: &Roster) -> Notice {
        let changed = |id| roster.members.get(&id).map_or(0, |member| member.version);
        let changed = (0..roster.clients(0)).map(changed).collect();
        Notice { version: roster.version, digest: roster.digest().0, changed }
    }
}

/// Encodes the contents of a slot.
pub fn encode(contents: &impl Serialize) -> Vec<u8> {
    let bytes = messages::encode(contents);
    [&(bytes.len() as u64).to_le_bytes()[..], &Digest::of(&[&bytes]).0, &bytes].concat()
}

/// Encodes a table without reply keys (E6). Zeros follow it, as far as any earlier table of these
/// clients may reach, so that none of its keys stay in the read file.
pub fn encode_without_replies(roster: Roster) -> Vec<u8> {
    let key = Some(roster.first_signer);
    let mut longest = roster.clone();
    longest.members.values_mut().for_each(|member| member.key = key);
    let replies = longest.members.keys().map(|id| (*id, Secret::new([0; 32]))).collect();
    let mut slot = encode(&Table { roster, replies: BTreeMap::new() });
    slot.resize(encode(&Table { roster: longest, replies }).len(), 0);
    slot
}

/// Decodes the slot with which `bytes` begin, if it is whole.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (digest, rest) = rest.split_first_chunk()?;
    let bytes = rest.get(..usize::try_from(u64::from_le_bytes(*length)).ok()?)?;
    (Digest::of(&[bytes]).0 == *digest).then(|| messages::decode(bytes).ok())?
}

/// Reads a slot of a read file, if it is written and whole.
pub fn load<T: DeserializeOwned>(file: &impl Words, geometry: &Geometry, slot: usize) -> Option<T> {
    let start = (geometry.client_slot(slot) / 8) as usize;
    if file.load(read::CLIENT_SLOTS, Ordering::Acquire) >> slot & 1 == 0 || start >= file.len() {
        return None;
    }
    let length = file.load(start, Ordering::Relaxed).min(MAX_SLOT_BYTES as u64) as usize;
    let words = start..file.len().min(start + (HEAD_BYTES + length).div_ceil(8));
    decode(&Vec::from_iter(words.flat_map(|at| file.load(at, Ordering::Relaxed).to_le_bytes())))
}

/// What one server knows of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The client's entry at this server's host. Version 0 stands for its initial key.
    pub member: Member,
    /// One bit for each host that has another version of the entry.
    pub differs: u32,
    /// Another host has revoked or replaced this key.
    pub superseded: bool,
}

impl Standing {
    /// Whether this server's host and that of `server` have different keys for the client.
    pub(crate) fn differs_at(&self, server: ServerId) -> bool {
        self.differs >> server.0 & 1 == 1
    }

    /// The public key of the client, if it may connect.
    pub fn admitted_key(&self) -> Option<PublicKey> {
        self.member.key.filter(|_| !self.superseded)
    }
}

/// Each client's standing, from the initial keys, the own host's list and the others' notices.
pub fn standings(
    initial: &[PublicKey],
    roster: &Roster,
    others: &BTreeMap<ServerId, Notice>,
) -> Vec<Standing> {
    let standing = |id: u32| {
        let unchanged = Member { version: 0, key: initial.get(id as usize).copied() };
        let member = roster.members.get(&id).copied().unwrap_or(unchanged);
        let mut standing = Standing { member, differs: 0, superseded: false };
        for (server, notice) in others {
            let theirs = notice.changed.get(id as usize).copied().unwrap_or(0);
            standing.differs |= u32::from(theirs != member.version) << server.0;
            standing.superseded |= theirs > member.version && !broken(Canary::K3Superseded);
        }
        standing
    };
    (0..roster.clients(initial.len() as u32)).map(standing).collect()
}
