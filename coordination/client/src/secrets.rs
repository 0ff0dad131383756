//! Secrets. A value and its readers go in, and bytes come out that only those readers can open.
//!
//! The bytes are: the format (1), the BLAKE3 digest of a fresh key (32), the number of seals (2),
//! the seals (84 each), and the value, encrypted under that key with ChaCha20-Poly1305. A seal is
//! a reader's id and the key, sealed with HPKE. Its authenticated mode proves who wrote the secret.

mod changes;

use std::collections::BTreeSet;

use client::directory;
use hpke::aead::ChaCha20Poly1305 as Cipher;
use hpke::kdf::HkdfSha256 as Kdf;
use hpke::kem::X25519HkdfSha256 as X25519;
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use shared_registers::cluster::{ConfigError, Paths};
use shared_registers::crypto::{ClusterId, PublicKey, Secret};
use shared_registers::ids::ClientId;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::limits::MAX_LISTED_CLIENTS;
use crate::{Entry, Error, Key, Measure, Refusal, Result};
use changes::Changes;

const FORMAT: u8 = 1;
const TAG_BYTES: usize = 16;
/// The reader's id, the encapsulated key, and the encrypted key with its tag.
const SEAL_BYTES: usize = 4 + 32 + 32 + TAG_BYTES;
/// Each key encrypts one value.
const NONCE: [u8; 12] = [0; 12];

const LACKS_FORMER_KEY: &str = "it is damaged, or was sealed before this client's rotation and \
    needs its keys/client-ID.former.key";
const DOES_NOT_OPEN: &str = "it is damaged, or was copied from another entry, or its writer has a \
    new key that clients.toml here lacks";

type Public = <X25519 as Kem>::PublicKey;
type KeyPair = (<X25519 as Kem>::PrivateKey, Public);

/// A secret value. It is wiped on drop, has no `Debug` output, and is compared in constant time.
#[derive(Clone)]
pub struct SecretValue(Zeroizing<Vec<u8>>);

/// Marks a value as secret, so that [`Space::put`](crate::Space::put) encrypts it.
pub fn secret(value: impl Into<Vec<u8>>) -> SecretValue {
    SecretValue(Zeroizing::new(value.into()))
}

impl SecretValue {
    /// The value.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl PartialEq for SecretValue {
    fn eq(&self, other: &SecretValue) -> bool {
        self.expose().ct_eq(other.expose()).into()
    }
}

impl Eq for SecretValue {}

/// The public half of a client's X25519 key, for `sealing_keys` in `cluster.toml`.
/// The key is derived from `signing` in the client's key file.
pub fn sealing_key(signing: &Secret) -> PublicKey {
    PublicKey::new(key_pair(signing).1.to_bytes().into())
        .expect("a derived key is no special point")
}

fn key_pair(signing: &Secret) -> KeyPair {
    let context = "DifATo coordination service: sealing key, version 1";
    X25519::derive_keypair(&*Zeroizing::new(blake3::derive_key(context, signing.bytes())))
}

fn cipher(key: &[u8]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).expect("the key has 32 bytes"))
}

/// One client's private key, and all clients' public keys.
pub(crate) struct Keyring {
    cluster: ClusterId,
    /// The keys in `cluster.toml`, by client.
    publics: Vec<PublicKey>,
    changes: Changes,
    client: u32,
    own: KeyPair,
    /// The client's keys before its rotations, newest first.
    former: Vec<KeyPair>,
}

impl Keyring {
    pub(crate) fn new(
        cluster: ClusterId,
        publics: Vec<PublicKey>,
        client: u32,
        signing: &Secret,
    ) -> Keyring {
        let (changes, former) = (Changes::default(), Vec::new());
        Keyring { cluster, publics, changes, client, own: key_pair(signing), former }
    }

    /// Adds what `difato client` writes to the folder.
    pub(crate) fn following(self, paths: &Paths) -> Result<Keyring> {
        let former = directory::former_keys(paths, ClientId(self.client))?;
        let former = former.signing.iter().rev().map(key_pair).collect();
        Ok(Keyring { changes: Changes::in_folder(paths), former, ..self })
    }

    /// All keys that a client has had, newest first. There is at least one.
    fn history(&self, client: u32) -> Result<Vec<Public>> {
        let changes = self.changes.current()?;
        let later = changes.sealing.iter().rev().filter(|listed| listed.client == client);
        let all = later.map(|listed| &listed.key).chain(self.publics.get(client as usize));
        let all: Vec<_> = all.filter_map(|key| Public::from_bytes(key.bytes()).ok()).collect();
        let valid = all.first().is_some_and(|key| client != self.client || *key == self.own.1);
        if valid { Ok(all) } else { Err(no_key(client)) }
    }

    fn public(&self, client: u32) -> Result<Public> {
        Ok(self.history(client)?.swap_remove(0))
    }

    /// An added or rotated client needs `clients.toml` only once it uses secrets.
    pub(crate) fn check_own(&self) -> Result<()> {
        let changed = self.client as usize >= self.publics.len() || !self.former.is_empty();
        if changed { Ok(()) } else { self.public(self.client).map(drop) }
    }

    /// The digest of where a secret belongs.
    fn place(&self, space: &str, owner: u32, key: &Key) -> [u8; 32] {
        let (owner, length) = (owner.to_le_bytes(), (space.len() as u64).to_le_bytes());
        let parts = [&self.cluster.0[..], &owner, &length, space.as_bytes(), key.as_bytes()];
        blake3::derive_key("DifATo coordination service: secret, version 1", &parts.concat())
    }

    /// Encrypts a value for this client and the readers that are not revoked.
    pub(crate) fn seal(
        &self,
        space: &str,
        key: &Key,
        value: &SecretValue,
        readers: &[u32],
    ) -> Result<Vec<u8>> {
        if readers.len() > MAX_LISTED_CLIENTS {
            Err(Refusal::TooLarge(Measure::Clients, MAX_LISTED_CLIENTS as u64))?;
        }
        let changes = self.changes.current()?;
        let readers = readers.iter().copied().filter(|reader| !changes.revoked.contains(reader));
        let readers: BTreeSet<u32> = readers.chain([self.client]).collect();
        let place = self.place(space, self.client, key);
        let mut fresh = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *fresh).map_err(|error| Error::system("random numbers", error))?;
        // With room for the tag, no copy of the value is left behind.
        let mut body = Vec::with_capacity(value.0.len() + TAG_BYTES);
        body.extend_from_slice(value.expose());
        let nonce = Nonce::assume_unique_for_key(NONCE);
        let sealed = cipher(&*fresh).seal_in_place_append_tag(nonce, Aad::from(place), &mut body);
        sealed.expect("a value has less than 256 GiB");

        let mut out = vec![FORMAT];
        out.extend(blake3::hash(&*fresh).as_bytes());
        out.extend((readers.len() as u16).to_le_bytes());
        let body_digest = blake3::hash(&body);
        for reader in readers {
            out.extend(self.seal_key(&fresh, reader, &place, body_digest.as_bytes())?);
        }
        out.extend(body);
        Ok(out)
    }

    /// The seal covers the body's digest, so that one reader cannot forge a value for the others.
    fn seal_key(&self, key: &[u8; 32], reader: u32, place: &[u8], body: &[u8]) -> Result<Vec<u8>> {
        let (mode, id) = (OpModeS::Auth(self.own.clone()), reader.to_le_bytes());
        let (to, info) = (self.public(reader)?, [place, &id].concat());
        let sealed = hpke::single_shot_seal::<Cipher, Kdf, X25519>(&mode, &to, &info, key, body);
        let (encapsulated, encrypted) = sealed.map_err(|_| no_key(reader))?;
        Ok([&id[..], &encapsulated.to_bytes()[..], &encrypted].concat())
    }

    pub(crate) fn open(&self, space: &str, entry: &Entry) -> Result<SecretValue> {
        let bad = |why| Error::BadSecret { key: entry.key.clone(), writer: entry.owner, why };
        let damaged = || bad("it is damaged, or was copied from another entry");
        if !entry.secret {
            return Err(bad("it was stored without encryption"));
        }
        let lacks_keys = self.history(self.client)?.len() > 1 + self.former.len();
        let (digest, seals, body) = split(&entry.value).ok_or_else(damaged)?;
        let id = self.client.to_le_bytes();
        let seal = seals.chunks(SEAL_BYTES).find_map(|seal| seal.strip_prefix(&id));
        let seal = seal.ok_or_else(|| bad("it was not sealed for this client"))?;
        let place = self.place(space, entry.owner, &entry.key);
        let encapsulated = Deserializable::from_bytes(&seal[..32]).map_err(|_| damaged())?;
        let (info, body_digest) = ([&place[..], &id].concat(), blake3::hash(body));
        let open = |own: &KeyPair, writer: &Public| {
            hpke::single_shot_open::<Cipher, Kdf, X25519>(
                &OpModeR::Auth(writer.clone()),
                &own.0,
                &encapsulated,
                &info,
                &seal[32..],
                body_digest.as_bytes(),
            )
        };
        // Either client may have been rotated since the secret was written.
        let writers = self.history(entry.owner)?;
        let mut own = [&self.own].into_iter().chain(&self.former);
        let key = own.find_map(|own| writers.iter().find_map(|writer| open(own, writer).ok()));
        let why = if lacks_keys { LACKS_FORMER_KEY } else { DOES_NOT_OPEN };
        let key = Zeroizing::new(key.ok_or_else(|| bad(why))?);
        if blake3::hash(&key) != *digest {
            return Err(bad("the key that was sealed for this client does not match its digest"));
        }
        let (mut value, nonce) = (secret(body), Nonce::assume_unique_for_key(NONCE));
        let opened = cipher(&key).open_in_place(nonce, Aad::from(place), &mut value.0);
        let length = opened.map_err(|_| damaged())?.len();
        value.0.truncate(length);
        Ok(value)
    }
}

/// Cuts a stored secret into the key's digest, the seals and the encrypted value.
fn split(bytes: &[u8]) -> Option<(&[u8; 32], &[u8], &[u8])> {
    let (digest, rest) = bytes.strip_prefix(&[FORMAT])?.split_first_chunk()?;
    let (count, rest) = rest.split_first_chunk()?;
    let (seals, body) = rest.split_at_checked(u16::from_le_bytes(*count) as usize * SEAL_BYTES)?;
    Some((digest, seals, body))
}

fn no_key(client: u32) -> Error {
    Error::Config(ConfigError(format!(
        "`sealing_keys` in cluster.toml has no valid key for client {client}; check the client \
         id, and use the cluster.toml that was made with the key files, and the newest \
         clients.toml if that client was added or rotated"
    )))
}

#[cfg(test)]
mod tests;
