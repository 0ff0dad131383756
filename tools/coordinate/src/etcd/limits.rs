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
/// How long a member of etcd may take from its start until it serves.
pub(super) const MEMBER_START_PATIENCE: Duration = Duration::from_secs(120);
/// How often it is asked meanwhile.
pub(super) const MEMBER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often systemd is asked meanwhile whether etcd's unit has failed.
pub(super) const UNIT_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The earliest deadline of a pause.
pub(super) const LEAST_PAUSE_DEADLINE: Duration = Duration::from_secs(30);
/// A deadline is at least so many times the estimate of its pause.
pub(super) const DEADLINE_FACTOR: u32 = 3;
/// The speed at which a plan expects a take-over from the files of stopped members.
pub(super) const FROM_FILES_BYTES_PER_S: f64 = 5e6;
/// While programs cannot reach the space, a lease with less time left than this is renewed.
pub(super) const KEPT_LEASE_TIME: Duration = Duration::from_secs(120);
/// The most revisions of history that go back to etcd.
pub(super) const EXPORTED_REVISIONS: u64 = 100_000;
/// The bytes of the old versions in that history. They lengthen the pause.
pub(super) const EXPORTED_HISTORY_BYTES: usize = 16 << 20;
/// How often the way back begins to read the space, if compactions overtake it.
pub(super) const EXPORT_ATTEMPTS: usize = 4;
/// How long a machine that settles alone waits for etcd, before a run may lock it. A run that can
/// go back to the front ends waits as long.
pub(super) const SHORT_START_PATIENCE: Duration = Duration::from_secs(10);
/// A take-over pauses writes once copying the latest changes takes less than this.
pub(super) const CAUGHT_UP: Duration = Duration::from_secs(1);
/// It also does so after this many rounds.
pub(super) const CATCH_UP_ROUNDS: usize = 10;
/// The speed at which a plan expects a machine to read the copy back.
pub(super) const READ_BACK_BYTES_PER_S: f64 = 50e6;
/// Bytes of etcd's users and roles, when a take-over notes them.
pub(super) const MAX_NOTED_USER_BYTES: usize = 16 << 20;
/// How many changed users and roles a warning names.
pub(super) const MAX_NAMED_USERS: usize = 10;
