//! Adds marked records to a run (Y1 to Y9). `hosts/ahead` sends proposals ahead, and `guest/echoes`
//! has the liar. [`scenes`] are for the orders of events that a random run rarely reaches.

pub mod scenes;

use std::sync::atomic::Ordering::Relaxed;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::layout::{read, write};
use shared_registers::words::{Words, WordsMut};

use crate::engine::Sim;
use crate::guest::strategies::{Attack, Strategy, When};
use crate::plan::Plan;

impl Plan {
    pub(crate) fn draw_marks(&mut self, seed: u64) {
        let rng = &mut ChaCha8Rng::seed_from_u64(!seed);
        if !self.hosts.durable {
            return;
        }
        // A new cluster, an upgrade that is finished during the faults, or one that never is.
        self.hosts.marks_from = match rng.random_range(0..10) {
            0..7 => Some(Micros(0)),
            7..9 => Some(Micros(rng.random_range(0..self.duration.0))),
            _ => None,
        };
        self.hosts.sending_ahead = if rng.random_bool(0.7) { u32::MAX } else { rng.random() };
        for strategies in self.guests.iter_mut().flatten() {
            let attacks = [Attack::EchoAnything, Attack::EchoLate, Attack::ForgeEcho];
            let chosen = attacks.into_iter().filter(|_| rng.random_bool(0.5));
            strategies.extend(chosen.map(|attack| Strategy { attack, when: When::Chance(500) }));
        }
    }
}

impl Sim {
    /// Y9: speaks for a guest, so that the plan decides whatever its application is.
    pub(crate) fn allow_marks_as_planned(&self, host: ServerId) {
        let server = &self.servers[host.index()];
        let allows = self.plan.hosts.marks_from.is_some_and(|from| self.now >= from);
        let word = if allows { server.read.load(read::SAYS_SYNCED, Relaxed) } else { 0 };
        server.write.store(write::ALLOWS_MARKS, word, Relaxed);
    }
}
