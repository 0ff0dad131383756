//! The bounds of `difato etcd`, besides those of the front end itself.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Bytes of etcd's configuration file, and of what its aliases add.
pub(super) const MAX_CONFIG_BYTES: usize = 128 << 10;
/// Bytes of a key in that file.
pub(super) const MAX_CONFIG_KEY_BYTES: usize = 128;
/// Levels of lists and mappings in that file.
pub(super) const MAX_CONFIG_DEPTH: usize = 8;
/// How often an idle watch may be told the revision.
pub(super) const PROGRESS_INTERVALS: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(24 * 3600);
/// How often the files for TLS are read again.
pub(super) const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes that are read of a line with a password.
pub(super) const MAX_PASSWORD_LINE_BYTES: u64 = 4096;
