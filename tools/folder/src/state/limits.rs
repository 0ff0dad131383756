//! The bounds of backups.

use std::time::Duration;

use shared_registers::ids::Micros;

/// The largest configuration file, key file or header in a backup.
pub(super) const MAX_FILE_BYTES: u64 = 64 << 20;
/// The pause before the files of a running server are read again.
pub(super) const POLL: Duration = Duration::from_millis(20);
/// A host that sends only heartbeats for this long has no record left to send.
pub(super) const QUIET: Duration = Duration::from_secs(1);
/// The same as a number of heartbeats, if that is longer.
pub(super) const QUIET_HEARTBEATS: u64 = 8;
/// How far the clocks of two machines may differ.
pub(super) const CLOCK_SKEW: Micros = Micros::from_ms(5000);
/// So much of a snapshot is kept in memory. The rest goes to a file, if the disk has room.
pub(super) const UNSPOOLED_BYTES: u64 = 16 << 20;
/// The most parts in that file. Each takes one of the process's 65,530 mappings.
pub(super) const SPOOLED_PARTS: usize = 50_000;
/// The free space that this needs, in snapshots: for the file, the backup and the guest's next one.
pub(super) const SPOOL_ROOM: u64 = 3;
/// Any answer of a decoder may be this long. The entries of the largest manifest fit.
pub(super) const ANSWER_BYTES: u64 = 16 << 20;
/// It may add its input so many times: a request becomes history, a call and a client's entry.
pub(super) const ANSWER_GROWTH: u64 = 3;
/// The same for the entries of a space. A short one is stored in far fewer bytes than it is sent.
pub(super) const ENTRIES_GROWTH: u64 = 16;
/// The longest name of a space, or of a key, in an answer.
pub(super) const NAME_BYTES: u64 = 256;
