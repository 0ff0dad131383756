//! The flags that choose a cluster's durability, its retention and its lease clock, and the
//! sentences with which a plan names a change of them.

use anyhow::Result;
use clap::{Args, ValueEnum};
use cluster_folder::cluster_text::planned::PlannedSettings;
use shared_registers::cluster::{Cluster, Durability};

use crate::error::bad_input;
use crate::units::{self, mebibytes};

pub(crate) const NO_RETENTION: &str =
    "nobody can listen to the coordination service, so it has no retention";

/// The settings that an operator wants to change. The others keep their values.
#[derive(Args, Clone, Copy, Default)]
pub(crate) struct SettingsWish {
    /// Which failures an answered request survives [default: as now].
    #[arg(long, value_enum, ignore_case = true)]
    durability: Option<DurabilityName>,
    /// How many of the newest messages each guest keeps in memory for listeners, such as 5M for
    /// five million [default: as now].
    #[arg(long, value_name = "N", value_parser = messages)]
    retain_messages: Option<usize>,
    /// How much payload these messages may have together [default: as now].
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    retain_bytes: Option<usize>,
    /// Switch on the clock by which the leases of your own application end.
    #[arg(long)]
    lease_clock: bool,
}

impl SettingsWish {
    pub(crate) fn is_empty(&self) -> bool {
        self.durability.is_none() && !self.names_retention() && !self.lease_clock
    }

    fn names_retention(&self) -> bool {
        self.retain_messages.is_some() || self.retain_bytes.is_some()
    }

    /// The settings of `cluster`, with the wished values in place of its own.
    pub(crate) fn applied_to(&self, cluster: &Cluster) -> Result<PlannedSettings> {
        if self.names_retention() && cluster.application == coordination::NAME {
            return Err(bad_input(NO_RETENTION));
        }
        let present = PlannedSettings::of(cluster);
        Ok(PlannedSettings {
            durability: self.durability.map_or(present.durability, Durability::from),
            retain_messages: self.retain_messages.unwrap_or(present.retain_messages),
            retain_bytes: self.retain_bytes.unwrap_or(present.retain_bytes),
            lease_clock: self.lease_clock || present.lease_clock,
        })
    }
}

/// A sentence for each setting that changes.
pub(crate) fn describe_changes(old: PlannedSettings, new: PlannedSettings) -> Vec<String> {
    let mut sentences = Vec::new();
    if new.durability != old.durability {
        sentences.push(match new.durability {
            Durability::Disk => "The durability changes from process to disk.".to_owned(),
            Durability::Process => "The durability changes from disk to process. A power failure \
                                    can then lose answered requests."
                .to_owned(),
        });
    }
    if new.retain_messages != old.retain_messages {
        let (old, new) = (old.retain_messages, new.retain_messages);
        sentences.push(format!("The retention changes from {old} to {new} messages."));
    }
    if new.retain_bytes != old.retain_bytes {
        let [old, new] = [old.retain_bytes, new.retain_bytes].map(describe_bytes);
        sentences.push(format!("The retention changes from {old} to {new} of payload."));
    }
    if new.retain_messages < old.retain_messages || new.retain_bytes < old.retain_bytes {
        sentences.push("The oldest messages beyond the new retention are erased.".to_owned());
    }
    if new.lease_clock && !old.lease_clock {
        sentences.push("The lease clock is switched on.".to_owned());
    }
    sentences
}

/// Writes the size of the messages' payload.
pub(crate) fn describe_bytes(bytes: usize) -> String {
    match bytes as u64 {
        bytes @ ..0x10_0000 => format!("{bytes} bytes"),
        bytes => mebibytes(bytes),
    }
}

/// `--durability`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum DurabilityName {
    /// Process crashes, and a power failure of up to f servers. If more lose power at once, about
    /// the last second can be lost, and a lock can be granted twice.
    Process,
    /// Also a power failure of all servers. Records are synced to disk before the client gets a
    /// reply.
    Disk,
}

impl From<DurabilityName> for Durability {
    fn from(name: DurabilityName) -> Durability {
        match name {
            DurabilityName::Process => Durability::Process,
            DurabilityName::Disk => Durability::Disk,
        }
    }
}

/// TOML has no larger number.
const LARGEST: u64 = i64::MAX as u64;

/// Reads a number of messages, such as `3600000`, `3,600,000` or `3.6M`.
pub(crate) fn messages(text: &str) -> Result<usize, &'static str> {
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
pub(crate) fn bytes(text: &str) -> Result<usize, &'static str> {
    units::size(text).ok().and_then(setting).ok_or("expected a size above 0, such as 64MiB or 2GB")
}

/// 0 is refused, because people often take it for "no limit".
fn setting(value: u64) -> Option<usize> {
    usize::try_from(value).ok().filter(|_| (1..=LARGEST).contains(&value))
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
