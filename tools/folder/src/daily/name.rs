//! The name of a daily backup, such as `000012-2027-01-31T235959Z-1a2b3c4d.backup`.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use shared_registers::cluster::Cluster;
use shared_registers::ids::Micros;

use crate::state::date;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupName {
    /// It orders a host's backups, whatever its clock has done.
    pub number: u64,
    /// When the backup began, since 1970.
    pub taken: Duration,
    /// The start of the cluster's id.
    pub generation: [u8; 4],
}

impl BackupName {
    pub fn new(number: u64, taken: Micros, cluster: &Cluster) -> BackupName {
        let [a, b, c, d, ..] = cluster.id().0;
        let taken = Duration::from_secs(taken.0 / 1_000_000);
        BackupName { number, taken, generation: [a, b, c, d] }
    }

    /// Accepts only what [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Option<BackupName> {
        let (number, rest) = text.strip_suffix(".backup")?.split_once('-')?;
        let (time, generation) = rest.rsplit_once('-')?;
        let time = format!("{}:{}:{}", time.get(..13)?, time.get(13..15)?, time.get(15..)?);
        let name = BackupName {
            number: number.parse().ok()?,
            taken: humantime::parse_rfc3339(&time).ok()?.duration_since(UNIX_EPOCH).ok()?,
            generation: hex::decode(generation).ok()?.try_into().ok()?,
        };
        (name.to_string() == text).then_some(name)
    }

    pub fn is_of(&self, cluster: &Cluster) -> bool {
        cluster.id().0.starts_with(&self.generation)
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // scp and tar would take what precedes a colon for a machine.
        let time = date(self.taken.as_micros() as u64).replace(':', "");
        write!(f, "{:06}-{time}-{}.backup", self.number, hex::encode(self.generation))
    }
}
