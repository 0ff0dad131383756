//! The bounds of either end.

/// Open connections. A guest has fewer, so it is the one that chooses whom to drop.
pub const PLACES: usize = 8_000;
/// So many of them are kept for connections that the other end opens.
pub(crate) const RESERVED_PLACES: usize = 128;
/// Accepted connections that wait for the guest.
pub(crate) const BACKLOG: usize = 4_096;
/// The bytes in a data frame.
pub const MAX_DATA: usize = 32 << 10;
/// A new connection's credit, in each direction.
pub(crate) const FIRST_WINDOW: usize = 16 << 10;
/// A busy connection's credit doubles up to this. A quiet one's halves.
pub(crate) const MAX_WINDOW: usize = 512 << 10;
/// What all windows together may grow by.
pub(crate) const WINDOW_POOL: usize = 64 << 20;
/// While so many bytes wait for the port, no socket is read or accepted.
pub(crate) const CONGESTED: usize = 64 << 10;
/// More bytes wait for the port only if the other end sends without reading.
pub(crate) const MAX_UNSENT: usize = 4 << 20;
/// The seconds that a closed connection has for its last bytes.
pub(crate) const LINGER_S: u64 = 20;
/// The seconds for which the machine may be silent. A pause of the relay counts as one.
pub(crate) const SILENCE_S: u64 = 60;
/// The seconds that the machine has to boot. An emulator on a busy host needs many.
pub(crate) const BOOT_S: u64 = 240;
/// The events, new connections and reads from the port in one turn of the loop, each.
pub(crate) const PER_TURN: usize = 64;
