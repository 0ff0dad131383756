//! Hashes and signatures. [`Keys`] turn a statement into a [`Signed`] one, and check those of
//! others.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use shared_registers::crypto::Digest;
use zeroize::ZeroizeOnDrop;

use crate::config::RivalConfig;
use crate::limits::KNOWN_SIGNATURES;
use crate::message::encode;

/// A BLAKE3 value. The default stands for the empty history. It prints its first four bytes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hash(#[serde(with = "serde_bytes")] pub [u8; 32]);

impl Hash {
    /// Hashes a value. Values of different kinds never have the same hash.
    pub fn of(kind: &str, value: &impl Serialize) -> Hash {
        Hash(Digest::of(&[&encode(&(kind, value))]).0)
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0[..4]))
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Something that can be signed.
pub trait Signable: Serialize {
    /// Keeps a signature from being valid for another type.
    const KIND: &'static str;
    /// Whether clients sign it. Otherwise servers do.
    const BY_CLIENT: bool = false;
}

/// A statement and who claims to have made it. [`Keys::verify`] checks the claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signed<T> {
    /// The id of the server or the client.
    pub signer: u16,
    /// The statement.
    pub body: T,
    /// Empty if the protocol tolerates only crashes.
    pub signature: Bytes,
}

/// The secret from which an Ed25519 key is derived.
#[derive(Clone, Serialize, Deserialize, ZeroizeOnDrop)]
pub struct KeySeed(pub [u8; 32]);

impl KeySeed {
    fn pair(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&self.0).expect("any 32 bytes are a seed")
    }

    /// The public key.
    pub fn public(&self) -> Bytes {
        Bytes::copy_from_slice(self.pair().public_key().as_ref())
    }
}

#[derive(Clone)]
enum Scheme {
    Unsigned,
    Simulated,
    Ed25519 { key_pair: Arc<Ed25519KeyPair>, public: Vec<Bytes> },
}

/// The identity of one server or client, and the public keys of all.
#[derive(Clone)]
pub struct Keys {
    id: u16,
    config: RivalConfig,
    scheme: Scheme,
    /// Signatures that were valid. Most arrive twice: alone, and in a batch or a certificate.
    known: RefCell<BTreeSet<Hash>>,
}

impl Keys {
    /// Real keys. `public` lists those of the servers, then those of the clients.
    pub fn ed25519(config: RivalConfig, id: u16, seed: &KeySeed, public: Vec<Bytes>) -> Keys {
        Keys::new(config, id, Scheme::Ed25519 { key_pair: Arc::new(seed.pair()), public })
    }

    /// Fast keys for simulations. A signature is a plain hash, so an attacker must keep to the
    /// keys that it was given.
    pub fn simulated(config: RivalConfig, id: u16) -> Keys {
        Keys::new(config, id, Scheme::Simulated)
    }

    fn new(config: RivalConfig, id: u16, scheme: Scheme) -> Keys {
        let scheme = if config.protocol.is_byzantine() { scheme } else { Scheme::Unsigned };
        Keys { id, config, scheme, known: RefCell::default() }
    }

    /// The owner's id.
    pub fn id(&self) -> u16 {
        self.id
    }

    /// The cluster that the keys belong to.
    pub fn config(&self) -> RivalConfig {
        self.config
    }

    /// Signs a statement.
    pub fn sign<T: Signable>(&self, body: T) -> Signed<T> {
        let hash = || Hash::of(T::KIND, &(self.id, &body));
        let signature = match &self.scheme {
            Scheme::Unsigned => Bytes::new(),
            Scheme::Simulated => Bytes::copy_from_slice(&hash().0),
            Scheme::Ed25519 { key_pair, .. } => {
                Bytes::copy_from_slice(key_pair.sign(&hash().0).as_ref())
            }
        };
        Signed { signer: self.id, body, signature }
    }

    /// Whether the signer belongs to the cluster and has signed this.
    pub fn verify<T: Signable>(&self, signed: &Signed<T>) -> bool {
        let n = self.config.n();
        let (first, count) = if T::BY_CLIENT { (n, self.config.clients) } else { (0, n) };
        if signed.signer >= count {
            return false;
        }
        let hash = || Hash::of(T::KIND, &(signed.signer, &signed.body));
        match &self.scheme {
            Scheme::Unsigned => signed.signature.is_empty(),
            Scheme::Simulated => signed.signature[..] == hash().0,
            Scheme::Ed25519 { public, .. } => public
                .get(usize::from(first + signed.signer))
                .is_some_and(|key| self.verify_once(key, hash(), &signed.signature)),
        }
    }

    fn verify_once(&self, key: &[u8], hash: Hash, signature: &Bytes) -> bool {
        let (name, mut known) = (Hash::of("known", &(hash, signature)), self.known.borrow_mut());
        if known.contains(&name) {
            return true;
        }
        if known.len() >= KNOWN_SIGNATURES {
            known.clear();
        }
        UnparsedPublicKey::new(&ED25519, key).verify(&hash.0, signature).is_ok()
            && known.insert(name)
    }

    /// Whether these are statements of a quorum of servers, sorted by server.
    pub(crate) fn is_quorum<T: Signable>(&self, all: &[Signed<T>]) -> bool {
        all.len() >= self.config.quorum()
            && all.is_sorted_by(|a, b| a.signer < b.signer)
            && all.iter().all(|signed| self.verify(signed))
    }

    /// Whether a quorum has signed `body`.
    pub(crate) fn certifies<T: Signable + PartialEq>(&self, votes: &[Signed<T>], body: &T) -> bool {
        votes.iter().all(|vote| vote.body == *body) && self.is_quorum(votes)
    }
}

/// The latest checked vote of each server on one question.
pub(crate) struct Votes<T>(BTreeMap<u16, Signed<T>>);

impl<T> Default for Votes<T> {
    fn default() -> Self {
        Votes(Default::default())
    }
}

impl<T: Clone + PartialEq> Votes<T> {
    pub(crate) fn add(&mut self, vote: Signed<T>) {
        self.0.insert(vote.signer, vote);
    }

    pub(crate) fn of(&self, server: u16) -> Option<&Signed<T>> {
        self.0.get(&server)
    }

    /// `quorum` votes for `body`, sorted by server, if there are that many.
    pub(crate) fn certificate(&self, body: &T, quorum: usize) -> Option<Vec<Signed<T>>> {
        let matching = || self.0.values().filter(|vote| vote.body == *body);
        (matching().count() >= quorum).then(|| matching().take(quorum).cloned().collect())
    }
}
