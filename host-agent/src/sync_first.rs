//! Decides when a host with durability `disk` syncs each record before it leaves (R10). The state
//! of the peers goes in. Out comes whether the host must do so now.
//!
//! A host that loses power otherwise has to ask every peer where its stream ends. So it syncs first
//! for as long as one of them could not answer.

use shared_registers::canary::{Canary, broken};
use shared_registers::ids::Micros;

use crate::limits::{SILENT_EXCHANGES, SILENT_MS, SYNC_FIRST_MS};
use crate::peers::Presence;

/// When a host syncs first.
pub(crate) struct SyncFirst {
    /// The operator wants it at all times.
    pub(crate) always: bool,
    /// How long it goes on after the last peer has returned.
    pub(crate) linger: Micros,
    until: Micros,
    /// The period of the exchange of lengths. The host looks at its peers at least that often.
    exchange: Micros,
    looked: Micros,
    /// This host's own longest recent stall, and until when it counts.
    stall: (Micros, Micros),
}

impl SyncFirst {
    pub(crate) fn new(exchange: Micros, now: Micros) -> SyncFirst {
        let linger = Micros::from_ms(SYNC_FIRST_MS);
        let until = Micros(0);
        let stall = (Micros(0), Micros(0));
        SyncFirst { always: false, linger, until, exchange, looked: now, stall }
    }

    /// How long a peer may be silent. A host neither reads nor sends while it syncs, and a change
    /// of the mode takes two syncs. So hosts with slow disks allow each other twice their own
    /// stalls. Otherwise they would keep each other in this mode for ever.
    pub(crate) fn patience(&mut self, now: Micros) -> Micros {
        let stall = now.since(std::mem::replace(&mut self.looked, now)).since(self.exchange);
        if stall >= self.stall.0 || now >= self.stall.1 {
            self.stall = (stall, now.plus(self.linger).plus(self.linger));
        }
        let usual = Micros::from_ms(SILENT_MS).max(Micros(SILENT_EXCHANGES * self.exchange.0));
        usual.plus(self.stall.0).plus(self.stall.0)
    }

    /// Whether a peer has failed lately.
    pub(crate) fn lingers(&self, now: Micros) -> bool {
        now < self.until
    }

    /// Whether the host must sync first now. `peers` leaves out the retired ones.
    pub(crate) fn is_needed(&mut self, now: Micros, peers: impl Iterator<Item = Presence>) -> bool {
        let mut needed = self.always || self.lingers(now);
        for peer in peers {
            match peer {
                Presence::Ready => {}
                // A peer that has not failed in this host's sight is no reason to linger.
                Presence::NotHeardYet => needed |= !broken(Canary::R10Restart),
                Presence::Failed => {
                    needed = true;
                    self.until = now.plus(self.linger);
                }
            }
        }
        needed
    }
}
