//! Messages and their encryption.
//!
//! A stored message is the format (1 byte), the key's version (4), a random nonce (12), and under
//! ChaCha20-Poly1305 its id (8), time (8) and text. It opens only for its topic, part and sender.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use coordination_client::{Revision, SecretValue, key};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const FORMAT: u8 = 1;
const END_OF_YEAR_9999: u64 = 253_402_300_799;

/// Where the service has ordered a message. A move does not change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) part: u32,
    /// This decides the order, because a member could choose the number itself.
    pub(crate) revision: Revision,
    pub(crate) number: i64,
}

impl Place {
    /// The place after all messages of a revision.
    pub(crate) fn end(part: u32, revision: Revision) -> Place {
        Place { part, revision, number: i64::MAX }
    }
}

/// What the sender encrypts.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Body {
    /// A random number.
    pub(crate) id: i64,
    /// When it was typed, in seconds by the sender's clock.
    pub(crate) time: u64,
    pub(crate) text: String,
}

/// What a stored message is bound to: topic, part and sender.
type Origin<'a> = (&'a str, u32, u32);

impl Body {
    pub(crate) fn new(text: String) -> Body {
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        Body { id: i64::from_le_bytes(random()), time, text }
    }

    pub(crate) fn seal(&self, version: u32, key: &SecretValue, origin: Origin<'_>) -> Vec<u8> {
        let (nonce, text): ([u8; 12], _) = (random(), self.text.as_bytes());
        let mut body = [&self.id.to_le_bytes()[..], &self.time.to_le_bytes(), text].concat();
        cipher(key)
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), aad(origin), &mut body)
            .expect("a message is short");
        [&[FORMAT][..], &version.to_le_bytes(), &nonce, &body].concat()
    }

    pub(crate) fn open(sealed: &[u8], key: &SecretValue, origin: Origin<'_>) -> Option<Body> {
        let (nonce, body) = sealed.get(5..)?.split_first_chunk::<12>()?;
        let (nonce, mut body) = (Nonce::assume_unique_for_key(*nonce), body.to_vec());
        let plain = cipher(key).open_in_place(nonce, aad(origin), &mut body).ok()?;
        let (id, rest) = plain.split_first_chunk::<8>()?;
        let (time, text) = rest.split_first_chunk::<8>()?;
        let text = String::from_utf8_lossy(text).into_owned();
        Some(Body { id: i64::from_le_bytes(*id), time: u64::from_le_bytes(*time), text })
    }
}

/// The version of the key that opens a stored message.
pub(crate) fn key_version(sealed: &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(*sealed.strip_prefix(&[FORMAT])?.first_chunk::<4>()?))
}

fn aad((topic, part, sender): Origin<'_>) -> Aad<Vec<u8>> {
    Aad::from(key![topic, part, sender].as_bytes().to_vec())
}

fn cipher(key: &SecretValue) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key.expose()).expect("it has 32 bytes"))
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the system had random numbers for the connection");
    bytes
}

/// A message of a log.
pub(crate) struct Message {
    pub(crate) place: Place,
    /// The client that the service has authenticated.
    pub(crate) sender: u32,
    pub(crate) name: String,
    pub(crate) body: Body,
}

impl Message {
    /// Its time, such as `2030-01-31T23:59:00Z`.
    pub(crate) fn time(&self) -> String {
        let time = UNIX_EPOCH + Duration::from_secs(self.body.time.min(END_OF_YEAR_9999));
        humantime::format_rfc3339_seconds(time).to_string()
    }

    pub(crate) fn json(&self, kind: &str, topic: &str) -> Value {
        let Place { part, revision, number } = self.place;
        json!({
            "type": kind, "topic": topic, "part": part, "revision": revision, "number": number,
            "time": self.time(), "client": self.sender, "name": self.name, "text": self.body.text,
        })
    }
}

#[cfg(test)]
mod tests {
    use coordination_client::limits::DEFAULT_ENTRY_BYTES;
    use coordination_client::secret;

    use super::*;
    use crate::limits::{NAME_CHARS, TEXT_BYTES};

    #[test]
    fn a_message_opens_only_whole_and_at_its_origin() {
        let (key, body, origin) = (secret([7u8; 32]), Body::new("hello".into()), ("a", 0, 3));
        let sealed = body.seal(2, &key, origin);
        assert_eq!(key_version(&sealed), Some(2));
        assert!(Body::open(&sealed, &key, origin) == Some(body));
        assert!(Body::open(&sealed, &secret([8u8; 32]), origin).is_none());
        for other in [("b", 0, 3), ("a", 1, 3), ("a", 0, 4)] {
            assert!(Body::open(&sealed, &key, other).is_none());
        }
        assert!((0..sealed.len()).all(|end| Body::open(&sealed[..end], &key, origin).is_none()));
    }

    #[test]
    fn the_longest_message_fits_an_entry_also_after_a_move() {
        let sealed = Body::new("x".repeat(TEXT_BYTES)).seal(1, &secret([7u8; 32]), ("a", 0, 3));
        let key = key!["log", "𠀀".repeat(NAME_CHARS), 0, 0, 0, 0];
        assert_eq!(sealed.len(), crate::limits::SEALED_BYTES);
        assert!(sealed.len() + key.size() <= DEFAULT_ENTRY_BYTES as usize);
    }
}
