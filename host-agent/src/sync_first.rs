//! Decides when a host with durability `disk` *syncs first*: when it forces each record to disk
//! before another host (a peer) learns of it (R10).
//!
//! Syncing afterwards is quicker, but a host that then loses power has to ask every peer where its
//! log ends, and stays out until all have answered. So a host must sync first whenever a peer could
//! not answer. A time-out detects such peers, and the mode lingers so that it does not flap.
//!
//! `docs/internals/protocol` has the rules that labels such as R10 name, and a glossary.

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use shared_registers::canary::{Canary, broken};
use shared_registers::ids::Micros;

use crate::limits::{SILENT_EXCHANGES, SILENT_MS, SYNC_FIRST_MS};
use crate::peers::Presence;

/// When a host syncs first.
pub(crate) struct SyncFirst {
    /// The operator wants the host to sync first at all times.
    pub(crate) always: bool,
    /// How long the mode goes on after the last peer has returned.
    pub(crate) linger: Micros,
    /// When the mode ends, unless a peer fails again.
    until: Micros,
    /// The period of the exchange of lengths. The host looks at its peers at least that often.
    exchange: Micros,
    /// When `patience` was last called. A gap of more than one exchange is a stall of this host.
    looked: Micros,
    /// This host's own longest recent stall.
    longest_stall: Micros,
    /// When that stall stops counting.
    stall_kept_until: Micros,
}

impl SyncFirst {
    pub(crate) fn new(exchange: Micros, now: Micros) -> SyncFirst {
        let linger = Micros::from_ms(SYNC_FIRST_MS);
        let until = Micros(0);
        SyncFirst {
            always: false,
            linger,
            until,
            exchange,
            looked: now,
            longest_stall: Micros(0),
            stall_kept_until: Micros(0),
        }
    }

    /// How long a peer may be silent. A host neither reads nor sends while it syncs, and a change
    /// of the mode takes two syncs. So hosts with slow disks allow each other twice their own
    /// stalls. Otherwise they would keep each other in this mode for ever.
    pub(crate) fn patience(&mut self, now: Micros) -> Micros {
        let last_look = std::mem::replace(&mut self.looked, now);
        let stall = now.since(last_look).since(self.exchange);
        if stall >= self.longest_stall || now >= self.stall_kept_until {
            self.longest_stall = stall;
            self.stall_kept_until = now.plus(self.linger).plus(self.linger);
        }
        let usual = Micros::from_ms(SILENT_MS).max(Micros(SILENT_EXCHANGES * self.exchange.0));
        usual.plus(self.longest_stall).plus(self.longest_stall)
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
