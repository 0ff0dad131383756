//! The name of a user's program: the SHA-256 digest of its executable file (J1).
//!
//! Guests replay the requests since the last checkpoint, so a program with other rules could undo
//! answered requests. A version number would need somebody to remember to raise it. A digest
//! changes by itself. Two programs must have the same name only if they have the same bytes.
//!
//! `docs/internals/protocol` has the rules that labels such as J1 name, and a glossary.

use std::fmt;
use std::io::{self, Read};

use ring::digest::{Context, SHA256};

/// What `application` in `cluster.toml` begins with if it names a program.
const PREFIX: &str = "sha256:";

/// The digest of a program's file. It prints as `sha256sum` prints it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProgramDigest(pub [u8; 32]);

impl ProgramDigest {
    /// Computes the digest of a program's file.
    pub fn of(mut file: impl Read) -> io::Result<ProgramDigest> {
        let mut digest = Context::new(&SHA256);
        let mut buffer = vec![0; 64 << 10];
        loop {
            match file.read(&mut buffer)? {
                0 => break,
                length => digest.update(&buffer[..length]),
            }
        }
        Ok(ProgramDigest(digest.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")))
    }

    /// Reads a value of `application`. Returns `None` for a built-in application such as `log`, and
    /// for a malformed digest. People copy digests by hand, so upper case is accepted.
    pub fn from_application(application: &str) -> Option<ProgramDigest> {
        let application = application.to_ascii_lowercase();
        let mut digest = [0; 32];
        hex::decode_to_slice(application.strip_prefix(PREFIX)?, &mut digest).ok()?;
        Some(ProgramDigest(digest))
    }

    /// The value of `application` that names this program.
    pub fn to_application(self) -> String {
        format!("{PREFIX}{self}")
    }

    /// The first eight digits, which are enough for a person to tell programs apart.
    pub fn short(self) -> String {
        hex::encode(&self.0[..4])
    }
}

impl fmt::Display for ProgramDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn j1_the_digest_is_that_of_sha256sum() {
        let million = io::repeat(b'a').take(1_000_000);
        assert_eq!(
            ProgramDigest::of(million).unwrap().to_string(),
            "cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0"
        );
    }
}
