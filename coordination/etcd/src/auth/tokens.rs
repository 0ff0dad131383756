//! Tokens (A5): `NAME.TIME.MAC`. All front ends of a space can check one, and no server sees it.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use blake3::{Hash, Hasher};
use zeroize::Zeroizing;

use crate::limits::{MAX_TOKENS, TOKEN_SWEEP_INTERVAL};
use crate::locked;

/// Milliseconds since 1970.
pub(super) type Time = u64;

pub(super) fn now() -> Time {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as Time)
}

/// The secret that all front ends of a space share. The default is that of a space without users.
#[derive(Default)]
pub(super) struct TokenKey(pub(super) Zeroizing<[u8; 32]>);

impl TokenKey {
    fn mac<const N: usize>(&self, parts: [&[u8]; N]) -> Hash {
        let mut mac = Hasher::new_keyed(&self.0);
        for part in parts {
            mac.update(&part.len().to_be_bytes()[size_of::<usize>() - 4..]).update(part);
        }
        mac.finalize()
    }

    fn token_mac(&self, name: &str, salt: &[u8], issued: Time) -> Hash {
        self.mac([b"token", salt, &issued.to_be_bytes(), name.as_bytes()])
    }

    /// Equal for logins that may share a check, and what is remembered of a good one. Unknown users
    /// differ only in their names.
    pub(super) fn login_mac(&self, name: &str, salt: &[u8], hash: &[u8], password: &str) -> Hash {
        self.mac([b"login", name.as_bytes(), salt, hash, password.as_bytes()])
    }

    pub(super) fn issue(&self, name: &str, salt: &[u8], issued: Time) -> String {
        let mac = URL_SAFE_NO_PAD.encode(self.token_mac(name, salt, issued).as_bytes());
        format!("{}.{issued}.{mac}", URL_SAFE_NO_PAD.encode(name))
    }

    pub(super) fn has_issued(&self, token: &Token, salt: &[u8]) -> bool {
        // The comparison of hashes takes constant time.
        self.token_mac(&token.name, salt, token.issued) == token.mac
    }
}

/// What a token says. It is not checked.
pub(super) struct Token {
    pub(super) name: String,
    issued: Time,
    mac: Hash,
}

impl Token {
    pub(super) fn parse(text: &[u8]) -> Option<Token> {
        let (name, rest) = str::from_utf8(text).ok()?.split_once('.')?;
        let (issued, mac) = rest.split_once('.')?;
        Some(Token {
            name: String::from_utf8(URL_SAFE_NO_PAD.decode(name).ok()?).ok()?,
            issued: issued.parse().ok()?,
            mac: Hash::from_slice(&URL_SAFE_NO_PAD.decode(mac).ok()?).ok()?,
        })
    }
}

/// When genuine tokens were last used at this front end.
pub(super) struct Uses {
    ttl_ms: u64,
    /// At most [`MAX_TOKENS`], and when the expired ones were last removed.
    table: Mutex<(HashMap<[u8; 32], Time>, Time)>,
}

impl Uses {
    pub(super) fn new(ttl: Duration) -> Uses {
        Uses { ttl_ms: ttl.as_millis().try_into().unwrap_or(u64::MAX), table: Mutex::default() }
    }

    /// Prolongs a token, unless it has expired at this time. Returns whether it is still good.
    pub(super) fn prolong(&self, token: &Token, at: Time) -> bool {
        // The clock of another front end may be ahead.
        let is_recent = |time: Time| time.abs_diff(at) < self.ttl_ms;
        let (table, swept) = &mut *locked(&self.table);
        if swept.abs_diff(at) >= TOKEN_SWEEP_INTERVAL.as_millis() as u64 {
            table.retain(|_, used| at < *used || is_recent(*used));
            *swept = at;
        }
        let has_room = table.len() < MAX_TOKENS;
        match table.get_mut(token.mac.as_bytes()) {
            Some(used) if at < *used || is_recent(*used) => *used = at.max(*used),
            _ if !is_recent(token.issued) => return false,
            _ if has_room => _ = table.insert(*token.mac.as_bytes(), at),
            _ => {}
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::cases;

    const TTL: Duration = Duration::from_secs(300);

    fn key(byte: u8) -> TokenKey {
        TokenKey([byte; 32].into())
    }

    fn token(issued: Time) -> Token {
        Token::parse(key(1).issue("a.b ü", b"salt", issued).as_bytes()).unwrap()
    }

    #[test]
    fn a_token_depends_on_the_key_the_salt_and_all_that_it_says() {
        assert!(key(1).has_issued(&token(7), b"salt"));
        assert!(!key(2).has_issued(&token(7), b"salt"));
        assert!(!key(1).has_issued(&token(7), b"new salt"));
        let text = key(1).issue("app", b"salt", 7).into_bytes();
        for mut random in cases() {
            let damaged = Token::parse(&random.damage(text.clone()));
            let accepted = damaged.filter(|token| key(1).has_issued(token, b"salt"));
            assert!(accepted.is_none_or(|token| (&token.name[..], token.issued) == ("app", 7)));
        }
    }

    #[test]
    fn a_token_lasts_from_its_issue_or_from_its_last_use_here() {
        let (here, there) = (Uses::new(TTL), Uses::new(TTL));
        for at in [299_000, 598_000, 897_000] {
            assert!(here.prolong(&token(0), at));
        }
        assert!(!there.prolong(&token(0), 300_000));
        assert!(!here.prolong(&token(0), 1_197_000));
        assert!(!here.prolong(&token(0), 1_197_001));
        assert!(there.prolong(&token(310_000), 300_000));
        assert!(!there.prolong(&token(900_000), 300_000));
    }

    #[test]
    fn a_full_table_prolongs_no_further_token_until_others_expire() {
        let uses = Uses::new(TTL);
        for issued in 0..=MAX_TOKENS as Time {
            assert!(uses.prolong(&token(issued), 200_000));
        }
        assert_eq!(locked(&uses.table).0.len(), MAX_TOKENS);
        assert!(uses.prolong(&token(500_000), 500_000));
        assert_eq!(locked(&uses.table).0.len(), 1);
    }
}
