//! Holds the bytes of a key. Short keys need no allocation, and an index compares them without
//! following a pointer. The clones of a long key share its bytes.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

/// What fits into three words, beside the tag and the length.
const SHORT_BYTES: usize = 22;
const _: () = assert!(size_of::<KeyBytes>() <= 24);

/// It compares and hashes as its bytes do.
#[derive(Clone)]
pub(super) enum KeyBytes {
    Short { len: u8, bytes: [u8; SHORT_BYTES] },
    Long(Arc<[u8]>),
}

impl KeyBytes {
    pub(super) fn new(from: &[u8]) -> KeyBytes {
        let mut bytes = [0; SHORT_BYTES];
        let Some(start) = bytes.get_mut(..from.len()) else { return KeyBytes::Long(from.into()) };
        start.copy_from_slice(from);
        KeyBytes::Short { len: from.len() as u8, bytes }
    }
}

impl Default for KeyBytes {
    fn default() -> KeyBytes {
        KeyBytes::new(&[])
    }
}

impl Deref for KeyBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            KeyBytes::Short { len, bytes } => &bytes[..usize::from(*len)],
            KeyBytes::Long(bytes) => bytes,
        }
    }
}

impl PartialEq for KeyBytes {
    fn eq(&self, other: &KeyBytes) -> bool {
        **self == **other
    }
}

impl Eq for KeyBytes {}

impl PartialOrd for KeyBytes {
    fn partial_cmp(&self, other: &KeyBytes) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for KeyBytes {
    fn cmp(&self, other: &KeyBytes) -> Ordering {
        (**self).cmp(&**other)
    }
}

impl Hash for KeyBytes {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, RandomState};

    use super::*;

    #[test]
    fn short_and_long_keys_behave_like_their_bytes() {
        let lengths = 0..2 * SHORT_BYTES;
        let samples = Vec::from_iter(lengths.flat_map(|len| [0, 1, 255].map(|b| vec![b; len])));
        let hasher = RandomState::new();
        for a in &samples {
            let key = KeyBytes::new(a);
            assert_eq!(&*key, a);
            assert_eq!(hasher.hash_one(&key), hasher.hash_one(&a[..]));
            for b in &samples {
                let other = KeyBytes::new(b);
                assert_eq!((key.cmp(&other), key == other), (a.cmp(b), a == b));
            }
        }
    }
}
