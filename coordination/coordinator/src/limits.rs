//! The bounds of a coordinator.

/// The replicas of one database that run at the same time.
pub(crate) const MAX_REPLICAS: usize = 64;
/// The bytes of a replica's id, and of a database's name.
pub const MAX_ID_BYTES: usize = 255;
/// The bytes of a line from a replica.
pub const MAX_LINE_BYTES: usize = 1024;
/// The `BOOTED` lines that a writer has not answered. Further new replicas wait.
pub(crate) const MAX_UNANSWERED: usize = 2 * MAX_REPLICAS;
/// The lines that wait for a replica which does not read. With more, the replica is stopped.
pub const MAX_UNREAD_LINES: usize = 1024;
