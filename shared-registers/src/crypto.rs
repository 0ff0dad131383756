//! The cryptography of the protocol, as thin wrappers around libraries: digests (BLAKE3), MACs
//! (HMAC-SHA256), sealed frames (AES-256-GCM) and the verification of signatures (Ed25519). The
//! types keep callers from leaking a key or accepting a weak one (section 3).
//!
//! Secret keys cannot be printed and are wiped when dropped. Frame keys are not wiped, because they
//! are useless once their connection ends. MACs are compared in constant time.

use std::cell::Cell;
use std::fmt;

use hmac::{Hmac, KeyInit, Mac as _};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::signature::{ED25519, UnparsedPublicKey};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use sha2::Sha256;
use zeroize::{Zeroize, ZeroizeOnDrop};

/// Bytes of a digest.
pub const DIGEST_BYTES: usize = 32;
/// Bytes of a MAC.
pub const MAC_BYTES: usize = 32;
/// Bytes of a signature.
pub const SIGNATURE_BYTES: usize = 64;

/// Bytes that sealing adds to a frame.
pub const TAG_BYTES: usize = 16;

thread_local! {
    /// The bytes that this thread has hashed with BLAKE3. A test bounds those of a request.
    pub static HASHED_BYTES: Cell<u64> = const { Cell::new(0) };
    /// How many MACs this thread has computed. A test bounds those of a request.
    pub static MACS: Cell<u64> = const { Cell::new(0) };
}

/// A BLAKE3 value.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Digest(pub [u8; DIGEST_BYTES]);

impl Digest {
    /// BLAKE3 over the parts, one after the other.
    pub fn of(parts: &[&[u8]]) -> Digest {
        let mut hash = blake3::Hasher::new();
        parts.iter().for_each(|part| _ = hash.update(part));
        HASHED_BYTES.set(HASHED_BYTES.get() + hash.count());
        Digest(hash.finalize().into())
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..", hex::encode(&self.0[..4]))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// An HMAC-SHA256 value. Compare it only through [`MacKey::verify`].
#[derive(Clone, Copy)]
pub struct Mac(pub [u8; MAC_BYTES]);

/// A cluster's id: 32 random bytes. Every MAC and the chain include it, so that data from one
/// cluster is invalid in another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterId(pub [u8; 32]);

/// A secret: 32 bytes, wiped on drop, without `Debug`.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub struct Secret([u8; 32]);

impl Secret {
    /// Takes the bytes as they are; they must come from a cryptographic generator.
    pub fn new(bytes: [u8; 32]) -> Secret {
        Secret(bytes)
    }

    /// The raw bytes, to derive other keys from.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// A keyed MAC state, made once and used for every message.
    pub fn mac_key(&self) -> MacKey {
        MacKey::new(&self.0)
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut text = hex::encode(self.0);
        let done = to.serialize_str(&text);
        text.zeroize();
        done
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Secret, D::Error> {
        let mut text = String::deserialize(from)?;
        let mut bytes = [0; 32];
        let decoded = hex::decode_to_slice(&text, &mut bytes);
        text.zeroize();
        match decoded {
            Ok(()) => Ok(Secret(bytes)),
            Err(_) => Err(D::Error::custom("a key is 64 hexadecimal digits")),
        }
    }
}

/// An HMAC-SHA256 key, ready to use.
#[derive(Clone)]
pub struct MacKey(Hmac<Sha256>);

impl MacKey {
    fn new(key: &[u8; 32]) -> MacKey {
        // HMAC takes a key of any length, so this cannot fail.
        MacKey(Hmac::new_from_slice(key).expect("HMAC takes keys of any length"))
    }

    /// The MAC over the concatenated parts. The caller must make their boundaries unambiguous.
    pub fn mac(&self, parts: &[&[u8]]) -> Mac {
        let mut state = self.0.clone();
        parts.iter().for_each(|part| state.update(part));
        MACS.set(MACS.get() + 1);
        Mac(state.finalize().into_bytes().into())
    }

    /// Whether `claimed` is the MAC over the parts, in constant time.
    pub fn verify(&self, parts: &[&[u8]], claimed: &[u8; MAC_BYTES]) -> bool {
        let right = self.mac(parts);
        bool::from(subtle::ConstantTimeEq::ct_eq(&right.0[..], &claimed[..]))
    }

    /// A key of its own for the frames of one connection and direction, derived from this one.
    pub fn derive(&self, parts: &[&[u8]]) -> FrameKey {
        let mut mac = self.mac(parts);
        let key = UnboundKey::new(&AES_256_GCM, &mac.0);
        mac.0.zeroize();
        FrameKey(LessSafeKey::new(key.expect("AES-256 takes a key of 32 bytes")))
    }
}

/// An AES-256-GCM key for one direction of one connection. A frame's number is its nonce, so never
/// seal two frames with the same number.
pub struct FrameKey(LessSafeKey);

impl FrameKey {
    /// Seals frame `number` in place; the tag goes behind it.
    pub fn seal(&self, number: u64, frame: &mut [u8]) -> [u8; TAG_BYTES] {
        let sealed = self.0.seal_in_place_separate_tag(nonce(number), Aad::empty(), frame);
        // GCM takes frames of up to 64 GiB.
        let tag = sealed.expect("a frame is shorter than what GCM takes");
        tag.as_ref().try_into().expect("GCM's tag has 16 bytes")
    }

    /// Decrypts frame `number` in place; its tag is at the end. Returns whether it is authentic. If
    /// not, the contents of `sealed` are unusable.
    #[must_use]
    pub fn open(&self, number: u64, sealed: &mut [u8]) -> bool {
        self.0.open_in_place(nonce(number), Aad::empty(), sealed).is_ok()
    }
}

/// An Ed25519 public key, not of small order. Also holds the bytes of an X25519 sealing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct PublicKey(#[serde(serialize_with = "hex::serde::serialize")] [u8; 32]);

impl PublicKey {
    /// Decodes a public key. Returns `None` for a point of small order, under which anybody could
    /// sign anything, or if the coordinate `y` is not below the field's prime.
    pub fn new(encoded: [u8; 32]) -> Option<PublicKey> {
        let y = u128::from_le_bytes;
        let (halves, _) = encoded.as_chunks();
        // The highest bit is the sign of `x`. The prime is 2^255 - 19.
        let small = match (y(halves[1]) & TOP, y(halves[0])) {
            // `y` is 0, 1 or the prime minus 1, which are the points of order 4, 1 and 2. Values
            // from the prime on are second encodings of a low `y`.
            (0, 0..=1) | (TOP, 0xffff_ffff_ffff_ffff_ffff_ffff_ffff_ffec..) => true,
            point => ORDER_8.contains(&point),
        };
        (!small).then_some(PublicKey(encoded))
    }

    /// The encoded key.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Whether this key signed the message. Verification is strict: signatures are not malleable,
    /// and all verifiers get the same result.
    pub fn verify(&self, message: &[u8], signature: &[u8; SIGNATURE_BYTES]) -> bool {
        UnparsedPublicKey::new(&ED25519, &self.0).verify(message, signature).is_ok()
    }
}

impl<'de> Deserialize<'de> for PublicKey {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<PublicKey, D::Error> {
        let key = PublicKey::new(hex::serde::deserialize(from)?);
        key.ok_or_else(|| D::Error::custom("a public key is of small order"))
    }
}

/// The upper half of the largest `y`.
const TOP: u128 = u128::MAX >> 1;
/// `y` of the four points of order 8, in halves.
const ORDER_8: [(u128, u128); 2] = [
    (0x05fc_536d_8802_38b1_3933_c6d3_05ac_dfd5, 0xf098_eff2_89f4_c345_b027_b2c2_8f95_e826),
    (0x7a03_ac92_77fd_c74e_c6cc_392c_fa53_202a, 0x0f67_100d_760b_3cba_4fd8_4d3d_706a_17c7),
];

fn nonce(number: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

#[cfg(test)]
mod tests {
    use ring::signature::{Ed25519KeyPair, KeyPair};

    use super::*;

    #[test]
    fn a_mac_of_other_bytes_or_another_key_is_refused() {
        let key = Secret::new([1; 32]).mac_key();
        let mac = key.mac(&[b"ab", b"c"]);
        assert!(key.verify(&[b"abc"], &mac.0));
        assert!(!key.verify(&[b"abd"], &mac.0));
        assert!(!Secret::new([2; 32]).mac_key().verify(&[b"abc"], &mac.0));
    }

    /// A client's key pair, and what it signs.
    fn signed(message: &[u8]) -> (PublicKey, [u8; SIGNATURE_BYTES]) {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
        let public = pair.public_key().as_ref().try_into().unwrap();
        (PublicKey::new(public).unwrap(), pair.sign(message).as_ref().try_into().unwrap())
    }

    #[test]
    fn a_signature_is_the_one_of_rfc_8032() {
        // Section 7.1, test 2.
        let bytes = |text: &str| hex::decode(text).unwrap();
        let public = bytes("3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c");
        let signature = bytes(
            "92a009a9f0d4cab8720e820b5f642540a2b27b5416503f8fb3762223ebdb69da\
             085ac1e43e15996e458f3613d0f11d8c387b2eaeb4302aeeb00d291612bb0c00",
        );
        let key = PublicKey::new(public.try_into().unwrap()).unwrap();
        let signature = signature.try_into().unwrap();
        assert!(key.verify(&[0x72], &signature) && !key.verify(&[0x73], &signature));
    }

    #[test]
    fn of_a_signature_no_other_can_be_made() {
        let (key, right) = signed(b"hello");
        assert!(key.verify(b"hello", &right));
        for bit in 0..8 * SIGNATURE_BYTES {
            let mut other = right;
            other[bit / 8] ^= 1 << (bit % 8);
            assert!(!key.verify(b"hello", &other), "bit {bit}");
        }
        // The same `S`, as a number that is not below the group's order: 2^252 + ...
        let order = hex::decode("edd3f55c1a631258d69cf7a2def9de14").unwrap();
        let order = order.into_iter().chain([0; 15]).chain([0x10]);
        let mut other = right;
        let mut carry = 0;
        for (byte, more) in other[32..].iter_mut().zip(order) {
            carry += u16::from(*byte) + u16::from(more);
            *byte = carry as u8;
            carry >>= 8;
        }
        assert!(carry == 0 && !key.verify(b"hello", &other));
    }

    #[test]
    fn a_public_key_of_small_order_is_none() {
        // Under the neutral element these 64 bytes sign everything.
        let mut neutral = [0; 32];
        neutral[0] = 1;
        let anything = [neutral, [0; 32]].concat();
        assert!(UnparsedPublicKey::new(&ED25519, &neutral).verify(b"any", &anything).is_ok());
        // All of them, and what is read as one of them though it is not its encoding.
        let of_8 = [
            "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
            "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
        ];
        let mut small = of_8.map(|key| hex::decode(key).unwrap().try_into().unwrap()).to_vec();
        small.extend([[0; 32], neutral]);
        for low in 0xec..=0xff {
            let mut key = [0xff; 32];
            key[0] = low;
            key[31] = 0x7f;
            small.push(key);
        }
        for mut key in small {
            assert_eq!(PublicKey::new(key), None);
            key[31] ^= 0x80;
            assert_eq!(PublicKey::new(key), None);
        }
        let (key, _) = signed(b"");
        let text = toml::to_string(&std::collections::BTreeMap::from([("key", key)])).unwrap();
        let parse =
            |text: &str| toml::from_str::<std::collections::BTreeMap<String, PublicKey>>(text);
        assert_eq!(parse(&text).unwrap()["key"], key);
        let small = parse(&format!("key = \"{}\"", hex::encode(neutral))).unwrap_err();
        assert!(small.message().contains("small order"), "{small}");
    }

    #[test]
    fn a_frame_opens_under_its_key_and_number_alone() {
        let key = |byte| Secret::new([byte; 32]).mac_key().derive(&[b"frames"]);
        let mut sealed = b"hello".to_vec();
        let tag = key(1).seal(7, &mut sealed);
        sealed.extend_from_slice(&tag);
        assert!(!key(2).open(7, &mut sealed.clone()) && !key(1).open(8, &mut sealed.clone()));
        assert!(key(1).open(7, &mut sealed));
        assert_eq!(&sealed[..5], b"hello");
        assert!(!key(1).open(7, &mut []), "shorter than a tag");
    }

    #[test]
    fn the_digest_is_the_published_one_whatever_the_parts() {
        // The test vector of the specification: 251 bytes counting up, again and again.
        let input: Vec<u8> = (0..5120).map(|i| (i % 251) as u8).collect();
        let digest = Digest::of(&[&input[..100], &[], &input[100..]]);
        assert_eq!(
            hex::encode(digest.0),
            "9cadc15fed8b5d854562b26a9536d9707cadeda9b143978f319ab34230535833"
        );
    }

    #[test]
    fn the_mac_is_the_one_of_rfc_4231() {
        // RFC 4231, test case 2, has a four-byte key; zero padding makes it one of ours.
        let mut key = [0; 32];
        key[..4].copy_from_slice(b"Jefe");
        let mac = Secret::new(key).mac_key().mac(&[b"what do ya want for nothing?"]);
        assert_eq!(
            hex::encode(mac.0),
            "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"
        );
    }
}
