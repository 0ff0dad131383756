//! The settings with which a cluster begins (U11). Its id and the text of its `cluster.toml` go in,
//! and the service's first state comes out.
//!
//! Requests are replayed on that state, so it must never change: the id has a digest of the
//! settings. They are one comment line of that file, because clients of earlier releases refuse an
//! unknown key, and because the file reaches every guest, bundle, plan and backup. Tools for TOML
//! drop comments, so each folder has them in the file [`COPY`] too.
//!
//! A client of release 0.4 learns from that line that it must encrypt (S2), but only if the number
//! of the level is 2. So a line with keys keeps that number, and has a leading zero for each
//! further level: `level=02` is level 3.

mod mending;
mod origin;

use std::fmt;

use protocol::lanes::{shares_from_the_start, sharing_from_the_start};
use shared_registers::crypto::ClusterId;

use crate::large::ID_MARK;
use crate::level::{ENCRYPTION_LEVEL, LEVEL};
use crate::limits::MAX_CAPACITY;
use crate::{DEFAULT_SPACE, ETCD_SPACE, KeyId, Service, has_large_mark};
pub use mending::COPY;
pub use origin::ClusterOrigin;

/// The line begins with this. Words of the form `NAME=VALUE` follow.
pub const PREFIX: &str = "# first-settings:";
/// This and the digest take the place of the large mark, which every later generation keeps.
const TAG: &[u8] = b"1st";

/// The spaces of a new cluster.
pub const FIRST_SPACES: [&str; 2] = [DEFAULT_SPACE, ETCD_SPACE];

/// The level, the capacity and the keys of a cluster's first state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FirstSettings {
    /// From 1 to [`LEVEL`].
    pub level: u32,
    /// At most [`MAX_CAPACITY`].
    pub capacity: u64,
    /// Whether the operator has left the capacity open, so that the set-up may choose another.
    pub automatic: bool,
    /// The keys of the [`FIRST_SPACES`], if they are encrypted from the start (S4).
    pub keys: Option<[KeyId; 2]>,
}

/// Why a cluster's first state is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FirstSettingsError {
    /// The id has a digest, and the file has no settings.
    #[error("its line `{PREFIX} ...` is missing; take it from another copy of that file")]
    Missing,
    /// The id has another digest, or none.
    #[error(
        "its line `{PREFIX} ...` does not match cluster_id; take both from another copy of that \
         file, and change the capacity only with `difato settings`"
    )]
    Altered,
    /// They are intact, but this release does not know them.
    #[error("its line `{PREFIX} ...` needs a newer release; upgrade this machine")]
    Unknown,
}

impl FirstSettings {
    /// Settings at the highest level.
    pub fn new(capacity: u64, automatic: bool) -> FirstSettings {
        FirstSettings { level: LEVEL, capacity, automatic, keys: None }
    }

    /// The settings in the text of a `cluster.toml`, or `None` if the cluster began at level 0.
    ///
    /// # Errors
    ///
    /// See [`FirstSettingsError`].
    pub fn read(id: &[u8; 32], text: &str) -> Result<Option<FirstSettings>, FirstSettingsError> {
        match words(text) {
            None if is_bound(id) => Err(FirstSettingsError::Missing),
            None => Ok(None),
            Some(words) if bind(*id, &words) != *id => Err(FirstSettingsError::Altered),
            Some(words) => parse(&words).map(Some).ok_or(FirstSettingsError::Unknown),
        }
    }

    /// Makes a random id into that of a cluster with these settings.
    pub fn bind(&self, id: [u8; 32]) -> [u8; 32] {
        bind(id, &words(&self.to_string()).unwrap_or_default())
    }
}

/// The whole line.
impl fmt::Display for FirstSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FirstSettings { level, capacity, automatic, keys } = self;
        let zeros = keys.map_or(0, |_| level.saturating_sub(ENCRYPTION_LEVEL));
        let level = format!("{}{}", "0".repeat(zeros as usize), level - zeros);
        write!(f, "{PREFIX} level={level} capacity={capacity} automatic={automatic}")?;
        keys.iter().try_for_each(|[default, etcd]| write!(f, " default={default} etcd={etcd}"))
    }
}

/// Makes the first state of the cluster with this id and this `cluster.toml`.
///
/// # Errors
///
/// See [`FirstSettingsError`].
pub fn first_state(
    id: &[u8; 32],
    text: &str,
) -> Result<impl Fn() -> Service + use<>, FirstSettingsError> {
    let (settings, is_large) = (FirstSettings::read(id, text)?, has_large_mark(id));
    Ok(move || match &settings {
        Some(it) => {
            let mut service = Service::at_level(it.level, it.capacity).expect("both are checked");
            for (space, key) in FIRST_SPACES.into_iter().zip(it.keys.into_iter().flatten()) {
                service.encrypt_new_space(space, key);
            }
            service
        }
        None if is_large => Service::with_large_limits(),
        None => Service::default(),
    })
}

/// Whether the settings have keys. This holds also at a level that this release does not know.
fn names_keys(id: &[u8; 32], text: &str) -> bool {
    let words = words(text).filter(|words| bind(*id, words) == *id);
    words.is_some_and(|words| words.iter().any(|word| word.starts_with("default=")))
}

/// Makes a random id into that of a cluster with the same first state as the `old` one.
pub(crate) fn inherit(mut id: [u8; 32], old: &[u8; 32]) -> [u8; 32] {
    if has_large_mark(old) {
        id[ID_MARK.0].copy_from_slice(&old[ID_MARK.0]);
    }
    id
}

/// The mark of the lanes keeps an earlier release's random id from passing for a bound one.
pub(crate) fn is_bound(id: &[u8; 32]) -> bool {
    id[ID_MARK.0].starts_with(TAG) && shares_from_the_start(&ClusterId(*id))
}

/// Spacing, line ends and a further comment do not count.
fn words(text: &str) -> Option<Vec<&str>> {
    let mut lines = text.trim_start_matches('\u{feff}').lines();
    let line = lines.find_map(|line| line.trim_start().strip_prefix(PREFIX))?;
    Some(line.split('#').next()?.split_whitespace().collect())
}

fn bind(mut id: [u8; 32], words: &[&str]) -> [u8; 32] {
    let digest = blake3::derive_key("difato first settings 1", words.join(" ").as_bytes());
    id[ID_MARK.0].copy_from_slice(&[TAG, &digest].concat()[..ID_MARK.0.len()]);
    sharing_from_the_start(ClusterId(id)).0
}

fn parse_level(digits: &str) -> Option<u32> {
    let zeros = digits.bytes().take_while(|digit| *digit == b'0').count();
    digits.parse::<u32>().ok()?.checked_add(zeros.try_into().ok()?)
}

fn parse(words: &[&str]) -> Option<FirstSettings> {
    let [level, capacity, automatic, keys @ ..] = words else { return None };
    let key = |word: &str, name| word.strip_prefix(name)?.parse().ok();
    let settings = FirstSettings {
        level: parse_level(level.strip_prefix("level=")?)?,
        capacity: capacity.strip_prefix("capacity=")?.parse().ok()?,
        automatic: automatic.strip_prefix("automatic=")?.parse().ok()?,
        keys: match keys {
            [] => None,
            [default, etcd] => Some([key(default, "default=")?, key(etcd, "etcd=")?]),
            _ => return None,
        },
    };
    let least = if settings.keys.is_some() { ENCRYPTION_LEVEL } else { 1 };
    ((least..=LEVEL).contains(&settings.level) && settings.capacity <= MAX_CAPACITY)
        .then_some(settings)
}

#[cfg(test)]
mod tests {
    use super::FirstSettingsError::{Altered, Missing, Unknown};
    use super::*;

    #[test]
    fn s2_earlier_clients_find_the_keys_at_a_later_level() {
        let keys = Some([KeyId { counter: 1, digest: [7; 16] }; 2]);
        for (level, word) in [(2, "level=2 "), (3, "level=02 "), (9, "level=00000002 ")] {
            let settings = FirstSettings { level, keys, ..FirstSettings::new(1 << 30, true) };
            let id = settings.bind([7; 32]);
            let line = settings.to_string();
            assert!(line.contains(word) && names_keys(&id, &line), "{line}");
            let expected = if level <= LEVEL { Ok(Some(settings)) } else { Err(Unknown) };
            assert_eq!(FirstSettings::read(&id, &line), expected);
        }
    }

    #[test]
    fn only_the_bound_settings_give_a_first_state() {
        let capacity = |id, text: &str| first_state(&id, text).map(|make| make().capacity());
        let settings = FirstSettings::new(100_000_000, false);
        let (id, line) = (settings.bind([7; 32]), settings.to_string());
        for text in [line.clone(), format!("\u{feff} {line}\t# ours\r\nf = 1\r\n")] {
            assert_eq!(capacity(id, &text), Ok(Some(100_000_000)));
        }
        assert_eq!(capacity(id, "f = 1"), Err(Missing));
        assert_eq!(capacity(id, &line.replace("=100", "=200")), Err(Altered));
        assert_eq!(capacity([7; 32], &line), Err(Altered));
        assert_eq!(capacity([7; 32], "f = 1"), Ok(None));
        for newer in [line.replace("level=", "level=9"), line + " keys=1"] {
            assert_eq!(capacity(bind(id, &words(&newer).unwrap()), &newer), Err(Unknown));
        }
    }
}
