//! Bounds on what a connection can cost.

use std::time::Duration;

/// Open connections. A further one closes the oldest.
pub(crate) const CONNECTIONS: usize = 256;
/// The read buffer of a connection, which must hold the head of a request.
pub(crate) const HEAD_BYTES: usize = 64 << 10;
/// How long a connection may take to send the head of its next request.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after a failed `accept`, which usually means that no file descriptor is free.
pub(crate) const ACCEPT_RETRY: Duration = Duration::from_millis(100);
