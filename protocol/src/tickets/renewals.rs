//! Decides when a client renews its connections (E4). The time goes in, and servers come out.
//!
//! A round takes all servers, one after the other. All connections are then of about the same age,
//! so the queries that detect lost answers (P5) have the time until the next round.

use shared_registers::ids::{Micros, ServerId};

use crate::canary::{Canary, broken};
use crate::limits::{RENEW_AFTER, RENEWAL_GAP, RENEWAL_SPREAD};

/// The schedule of one client.
pub struct Renewals {
    n: usize,
    period: Micros,
    round_began: Micros,
    next: ServerId,
    due: Micros,
}

impl Renewals {
    /// The schedule of a client that connects to `n` servers `now`.
    pub fn new(now: Micros, n: usize, random: u32) -> Renewals {
        let period = RENEW_AFTER.plus(Micros(u64::from(random) % RENEWAL_SPREAD.0));
        Renewals { n, period, round_began: now, next: ServerId(0), due: now.plus(period) }
    }

    /// When [`Self::take_due`] returns the next server.
    pub fn due(&self) -> Micros {
        self.due
    }

    /// The server whose connection is to be renewed now, if there is one.
    pub fn take_due(&mut self, now: Micros) -> Option<ServerId> {
        if now < self.due {
            return None;
        }
        let server = self.next;
        if server == ServerId(0) {
            self.round_began = now;
        }
        self.next = ServerId(((server.index() + 1) % self.n) as u16);
        self.due = now.plus(RENEWAL_GAP);
        if self.next == ServerId(0) {
            self.due = self.due.max(self.round_began.plus(self.period));
        }
        Some(server).filter(|_| !broken(Canary::E4NoRenewal))
    }
}
