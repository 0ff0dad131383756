//! The bounds of the example.

use std::time::Duration;

/// The database. A copy of it travels in one frame.
pub(crate) const MAX_DATABASE_BYTES: u32 = 256 << 20;
/// A frame, and the commits that wait for one replica. A replica that lags more gets a new copy.
pub(crate) const MAX_FRAME_BYTES: usize = 1 << 30;
/// The rows of one answer.
pub(crate) const MAX_ROWS_BYTES: usize = 16 << 20;
/// The connections to one replica.
pub(crate) const MAX_CONNECTIONS: usize = 256;
/// How long the SQL of one request may run.
pub(crate) const MAX_SQL_TIME: Duration = Duration::from_secs(10);
/// How long a peer may be silent, and how long the shell looks for a writer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// The pause before a peer is tried again.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);
