//! Decides when a host with durability `disk` syncs each record before it counts (R10). The state
//! of the peers goes in. Out comes whether the host must do so now.
//!
//! A host that loses power otherwise has to ask every peer where its stream ends. So it syncs first
//! for as long as one of them could not answer.

use shared_registers::canary::{Canary, broken};
use shared_registers::ids::Micros;

use crate::limits::SYNC_FIRST_MS;
use crate::peers::Presence;

/// When a host syncs first.
pub(crate) struct SyncFirst {
    /// The operator wants it at all times.
    pub(crate) always: bool,
    /// How long it goes on after the last peer has returned.
    pub(crate) linger: Micros,
    until: Micros,
}

impl SyncFirst {
    pub(crate) fn new() -> SyncFirst {
        SyncFirst { always: false, linger: Micros::from_ms(SYNC_FIRST_MS), until: Micros(0) }
    }

    /// Whether the host must sync first now. `peers` leaves out the retired ones.
    pub(crate) fn is_needed(&mut self, now: Micros, peers: impl Iterator<Item = Presence>) -> bool {
        let mut needed = self.always || now < self.until;
        for peer in peers {
            match peer {
                Presence::Ready => {}
                // A peer that has not failed in this host's sight is no reason to linger.
                Presence::NotHeardYet => needed |= !broken(Canary::R10Restart),
                Presence::Failed => (needed, self.until) = (true, now.plus(self.linger)),
            }
        }
        needed
    }
}
