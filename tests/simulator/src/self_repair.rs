//! Mishaps that take minutes to repair (U1 to U8, U18, J9). A seed goes in, and a [`Report`] comes out.
//!
//! This world moves in steps of 100 ms, and its networks have no delay. Hosts, guests and the
//! guards' decisions are the production code, with the real time-outs. Each seed has one
//! mishap, which says what must happen, and by when. Afterwards, all servers must vote
//! and deliver, and every guest must be replaced in its turn. No other replacement may occur.

mod forced_turns;
mod mishaps;
mod world;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::stepped::journal::Journal;
use crate::{Options, Report};
use world::World;

/// Runs one seed.
pub fn run(seed: u64, options: &Options) -> Report {
    crate::guarded(seed, || {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let drawn = if rng.random_bool(0.25) { 2 } else { 1 };
        let mut world = World::new(options.overrides.f.unwrap_or(drawn), rng);
        let (name, mishap) = mishaps::ALL[(seed % mishaps::ALL.len() as u64) as usize];
        let mut journal = Journal::new("self-repair", seed);
        journal.count(world.guests.now(), name);
        let result = world.begin().and_then(|()| mishap(&mut world)).and_then(|()| world.finish());
        if let Err(why) = result {
            journal.fail(world.guests.now(), &format!("{why} ({name})"));
        }
        journal.report.steps = world.steps;
        journal.finish(world.guests.now(), [world.replica().status()])
    })
}
