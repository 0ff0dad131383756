//! `--retain-messages` and `--retain-bytes` of `difato cluster init`: reads them, and says what
//! they need.

use guest_replica::sizing::Retention;
use shared_registers::cluster::Cluster;

use crate::local::room::Room;
use crate::output;
use crate::units::{self, mebibytes};

/// TOML has no larger number.
const LARGEST: u64 = i64::MAX as u64;

/// Reads a number of messages, such as `3600000`, `3,600,000` or `3.6M`.
pub(super) fn messages(text: &str) -> Result<usize, &'static str> {
    let text = text.trim().to_ascii_lowercase();
    let count = match text.strip_suffix(['k', 'm']) {
        // Unlike sizes, counts are decimal, as `kB` and `MB` are.
        Some(_) => units::size(&format!("{text}b")).ok(),
        None => without_separators(&text).and_then(|digits| digits.parse().ok()),
    };
    count.and_then(setting).ok_or("expected a number above 0, such as 250000, 250k or 3.6M")
}

/// A separator must have three digits behind it, because `1,5` may mean one and a half.
fn without_separators(number: &str) -> Option<String> {
    let groups = number.split([',', '_', ' ']);
    groups.clone().skip(1).all(|group| group.len() == 3).then(|| groups.collect())
}

/// Reads the size of the messages' payload.
pub(super) fn bytes(text: &str) -> Result<usize, &'static str> {
    units::size(text).ok().and_then(setting).ok_or("expected a size above 0, such as 64MiB or 2GB")
}

/// 0 is refused, because people often take it for "no limit".
fn setting(value: u64) -> Option<usize> {
    usize::try_from(value).ok().filter(|_| (1..=LARGEST).contains(&value))
}

/// The lines on the retention of a new cluster, if anybody can listen to it.
pub(super) fn describe(cluster: &Cluster) -> String {
    if cluster.application == coordination::NAME {
        return String::new();
    }
    let limits = &cluster.limits;
    let payload = match limits.retain_bytes as u64 {
        bytes @ ..0x10_0000 => format!("{bytes} bytes"),
        bytes => mebibytes(bytes),
    };
    format!(
        "Listeners can read the newest {} messages, up to {payload} of payload.\n\
         For that, each guest needs {} of memory, plus the application's state.\n",
        limits.retain_messages,
        mebibytes(Retention::of(limits).guest_memory())
    )
}

/// Warns if the retention cannot fit. Only a `trial` knows its machine yet.
pub(super) fn warn(cluster: &Cluster, trial: Option<Room>, is_vm: bool) {
    let memory = trial.map_or(0, |room| room.guest_memory_in_trial(is_vm));
    for warning in Retention::of(&cluster.limits).warnings("a guest on this machine", memory) {
        output::eprint(&warning);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_spellings_are_read_and_others_are_refused() {
        for text in ["3600000", "3,600,000", "3_600_000", "3 600 000", "3.6M", "3600k", " 3.6 m"] {
            assert_eq!(messages(text), Ok(3_600_000), "{text}");
        }
        assert_eq!(["2GiB", "2 g", "2GB"].map(bytes), [2 << 30, 2 << 30, 2_000_000_000].map(Ok));
        for text in ["", "0", "-1", "1,5", "3.6", "1h", "k", "é", "9223372036854775808"] {
            assert!(messages(text).is_err() && bytes(text).is_err(), "{text}");
        }
        assert!(messages("5MiB").is_err());
    }
}
