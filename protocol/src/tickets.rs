//! Connections to guests whose keys expire (E1 to E6). Bytes, times and tickets go in. Open
//! channels come out, each with its [`Expiry`].
//!
//! All times are of [`boot_time`](shared_registers::ticket::boot_time).
//!
//! | type | purpose | rules |
//! |---|---|---|
//! | [`Handshake`] | opens a channel with a ticket | E1 |
//! | [`Opening`] | runs a handshake over a socket | |
//! | [`Questions`] | gets a guest its tickets from its host | E2 |
//! | [`Expiry`] | says when a connection must end | E3 |
//! | [`Renewals`] | says when a client opens its next connections | E4 |

mod handshake;
mod opening;
mod questions;
mod renewals;

use shared_registers::ids::Micros;

use crate::limits::TICKET_LIFETIME;
pub use handshake::{Endpoint, Handshake, NoHost, Opened, Progress, Succession};
pub use opening::Opening;
pub use questions::{Question, Questions};
pub use renewals::Renewals;

/// When a connection must end (E3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry(Micros);

impl Expiry {
    /// Later than that of any connection.
    pub const NEVER: Expiry = Expiry(Micros(u64::MAX));

    /// That of a connection for which this end drew its nonce at `drawn`.
    pub fn after(drawn: Micros) -> Expiry {
        Expiry(drawn.plus(TICKET_LIFETIME))
    }

    /// Whether no more frames may be used. Read `now` after the frames.
    pub fn has_passed(self, now: Micros) -> bool {
        now >= self.0
    }

    /// The time until it passes, if it ever does.
    pub fn left(self, now: Micros) -> Option<Micros> {
        (self != Expiry::NEVER).then(|| self.0.since(now))
    }
}

#[cfg(test)]
mod tests;
