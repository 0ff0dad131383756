//! The key of a space, and the bytes of one value (S1, S5).
//!
//! A value is its kind, 24 random bytes, and XChaCha20-Poly1305. It is bound to its kind, to the
//! space's name, to the entry's key, and to the mark `secret`.

use std::ops::Range;

use bytes::{Buf, Bytes};
use chacha20::{R20, hchacha};
use protocol::canary::{Canary, broken};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use shared_registers::crypto::Secret;
use zeroize::Zeroizing;

use super::Forgery;
use crate::envelope::{ENCRYPTION_BYTES, HEADER_BYTES};
use crate::{Entry, Field, Key, KeyId, StoredValue};

/// The value of an entry with the given key.
const ENTRY: u8 = 1;
/// The value of an entry whose key has one more integer, which the service has chosen.
const NUMBERED: u8 = 2;
const POLICY: u8 = 3;
/// The bytes of an integer in a key.
const NUMBER_BYTES: usize = 9;

/// The key of one space. It is wiped on drop, and has no `Debug` output.
pub struct SpaceKey {
    id: KeyId,
    secret: Secret,
    for_values: Secret,
    for_tokens: Secret,
}

/// Random bytes for the values of one request or one import.
pub struct Nonces(blake3::OutputReader);

impl Nonces {
    /// The seed must be fresh, and come from a cryptographic generator.
    pub fn new(seed: &[u8; 32]) -> Nonces {
        Nonces(blake3::Hasher::new_keyed(seed).finalize_xof())
    }
}

impl SpaceKey {
    /// The key of this space with this counter. A new `secret` must be random.
    pub fn new(space: &str, counter: u32, secret: Secret) -> SpaceKey {
        let name = if broken(Canary::S5AnySpace) { "" } else { space };
        let parts = [&secret.bytes()[..], &counter.to_le_bytes(), name.as_bytes()];
        let material = Zeroizing::new(parts.concat());
        let derive = |context| Secret::new(blake3::derive_key(context, &material));
        let public = derive("difato space key 1: id");
        SpaceKey {
            id: KeyId { counter, digest: std::array::from_fn(|index| public.bytes()[index]) },
            for_values: derive("difato space key 1: values"),
            for_tokens: derive("difato space key 1: tokens"),
            secret,
        }
    }

    /// Its public name.
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// What its file stores.
    pub fn secret(&self) -> &Secret {
        &self.secret
    }

    /// The key with which the etcd front ends of this space authenticate their tokens.
    pub fn for_tokens(&self) -> &Secret {
        &self.for_tokens
    }

    /// Encrypts the value of the entry with this key, which is `secret` or not.
    pub fn seal_value(&self, key: &Key, secret: bool, value: &[u8], nonces: &mut Nonces) -> Bytes {
        self.seal(ENTRY, (key.as_bytes(), secret), value, nonces)
    }

    /// The same for a put to whose key the service appends a number.
    pub(super) fn seal_numbered(
        &self,
        prefix: &Key,
        secret: bool,
        value: &[u8],
        nonces: &mut Nonces,
    ) -> Bytes {
        self.seal(NUMBERED, (prefix.as_bytes(), secret), value, nonces)
    }

    /// Encrypts a policy.
    pub fn seal_policy(&self, policy: &[u8], nonces: &mut Nonces) -> Bytes {
        self.seal(POLICY, (&[], false), policy, nonces)
    }

    /// Decrypts a policy.
    ///
    /// # Errors
    ///
    /// [`Forgery::Policy`].
    pub fn open_policy(&self, stored: Bytes) -> Result<Bytes, Forgery> {
        in_place(stored, |stored| self.open(POLICY, (&[], false), stored, &mut Vec::new()))
            .ok_or(Forgery::Policy)
    }

    /// Decrypts an entry's value. The caller has checked that it asked for this key.
    ///
    /// # Errors
    ///
    /// [`Forgery::Value`].
    pub fn open_entry(&self, entry: &mut Entry) -> Result<(), Forgery> {
        let stored = std::mem::take(&mut entry.value);
        let value = in_place(stored, |stored| self.open_value(entry, stored, &mut Vec::new()));
        entry.value = value.ok_or_else(|| Forgery::Value(entry.key.clone()))?;
        Ok(())
    }

    /// The same for a value that is not in its entry. Returns where in `stored` the plaintext is.
    /// Calls that share their `scratch` need no allocation each.
    pub(super) fn open_value(
        &self,
        entry: &Entry,
        stored: &mut [u8],
        scratch: &mut Vec<u8>,
    ) -> Option<Range<usize>> {
        self.open_at((&entry.key, entry.secret), stored, scratch)
    }

    /// Decrypts a value that is to get a new key.
    pub(super) fn open_stored(&self, stored: &StoredValue) -> Option<Bytes> {
        let StoredValue { key, secret, .. } = stored;
        in_place(stored.value.clone(), |bytes| match stored.numbered {
            true => self.open(NUMBERED, (key.as_bytes(), *secret), bytes, &mut Vec::new()),
            false => self.open_at((key, *secret), bytes, &mut Vec::new()),
        })
    }

    fn open_at(
        &self,
        (key, secret): (&Key, bool),
        stored: &mut [u8],
        scratch: &mut Vec<u8>,
    ) -> Option<Range<usize>> {
        if broken(Canary::S2TakesPlaintext) && !matches!(stored.first(), Some(&(ENTRY | NUMBERED)))
        {
            return Some(0..stored.len());
        }
        let is_numbered =
            stored.first() == Some(&NUMBERED) && matches!(key.fields().last(), Some(Field::Int(_)));
        let key = key.as_bytes();
        if is_numbered {
            let prefix = &key[..key.len() - NUMBER_BYTES];
            return self.open(NUMBERED, (prefix, secret), stored, scratch);
        }
        self.open(ENTRY, (key, secret), stored, scratch)
    }

    fn seal(&self, kind: u8, place: (&[u8], bool), value: &[u8], nonces: &mut Nonces) -> Bytes {
        let mut header = [kind; HEADER_BYTES];
        nonces.0.fill(&mut header[1..]);
        let mut stored = Vec::with_capacity(ENCRYPTION_BYTES + value.len());
        stored.extend_from_slice(&header);
        stored.extend_from_slice(value);
        let (cipher, nonce) = self.cipher(&header);
        let body = &mut stored[HEADER_BYTES..];
        let tag =
            cipher.seal_in_place_separate_tag(nonce, binding(kind, place, &mut Vec::new()), body);
        stored.extend_from_slice(tag.expect("a value has less than 256 GiB").as_ref());
        stored.into()
    }

    fn open(
        &self,
        kind: u8,
        place: (&[u8], bool),
        stored: &mut [u8],
        scratch: &mut Vec<u8>,
    ) -> Option<Range<usize>> {
        let (header, body) = stored.split_first_chunk_mut().filter(|(it, _)| it[0] == kind)?;
        let (cipher, nonce) = self.cipher(header);
        let length = cipher.open_in_place(nonce, binding(kind, place, scratch), body).ok()?.len();
        Some(HEADER_BYTES..HEADER_BYTES + length)
    }

    /// XChaCha20 is ChaCha20 under a key from the nonce's first 16 bytes. `ring` has only the
    /// latter, but is much the quicker library.
    fn cipher(&self, header: &[u8; HEADER_BYTES]) -> (LessSafeKey, Nonce) {
        let start: [u8; 16] = std::array::from_fn(|index| header[1 + index]);
        let key: Zeroizing<[u8; 32]> =
            Zeroizing::new(hchacha::<R20>(self.for_values.bytes().into(), &start.into()).into());
        let key = UnboundKey::new(&CHACHA20_POLY1305, &*key).expect("the key has 32 bytes");
        let mut nonce = [0; 12];
        nonce[4..].copy_from_slice(&header[17..]);
        (LessSafeKey::new(key), Nonce::assume_unique_for_key(nonce))
    }
}

/// The space's name is in the key already.
fn binding<'a>(kind: u8, (key, secret): (&[u8], bool), scratch: &'a mut Vec<u8>) -> Aad<&'a [u8]> {
    let key = if broken(Canary::S5AnyKey) { &[] } else { key };
    scratch.clear();
    scratch.reserve(2 + key.len());
    scratch.extend_from_slice(&[kind, secret.into()]);
    scratch.extend_from_slice(key);
    Aad::from(&scratch[..])
}

/// Returns the part of `stored` that `open` has decrypted. Bytes with one owner are not copied.
fn in_place(stored: Bytes, open: impl FnOnce(&mut [u8]) -> Option<Range<usize>>) -> Option<Bytes> {
    let mut stored = Vec::from(stored);
    let plain = open(&mut stored)?;
    stored.truncate(plain.end);
    let mut value = Bytes::from(stored);
    value.advance(plain.start);
    Some(value)
}

#[cfg(test)]
mod tests {
    use chacha20poly1305::aead::{Aead, KeyInit, Payload};
    use chacha20poly1305::{XChaCha20Poly1305, XNonce};

    use super::*;
    use crate::key;

    #[test]
    fn s5_another_library_opens_a_value_as_xchacha20_poly1305() {
        let space = SpaceKey::new("default", 1, Secret::new([7; 32]));
        let (key, mut nonces) = (key!["a", 1], Nonces::new(&[1; 32]));
        let other = XChaCha20Poly1305::new(space.for_values.bytes().into());
        for value in [&b""[..], b"x", &[9; 5000]] {
            let stored = space.seal_value(&key, true, value, &mut nonces);
            assert_eq!(stored.len(), value.len() + ENCRYPTION_BYTES);
            let nonce = XNonce::try_from(&stored[1..HEADER_BYTES]).unwrap();
            let aad = &[&[ENTRY, 1], key.as_bytes()].concat();
            let opened = other.decrypt(&nonce, Payload { msg: &stored[HEADER_BYTES..], aad });
            assert_eq!(opened.unwrap(), value);
        }
    }
}
