//! Checks the coordination service. A history goes in, and violations and counts come out.
//!
//! `truth` replays the order, compares each reply, and notes what really happened and when.
//! `beliefs` gathers what the clients' programs were told. The checkers compare the two, in the
//! simulation's true time.
//!
//! | module | requirement |
//! |---|---|
//! | `leases` | the clock is never ahead; no lease ends while trusted; grants need a lease |
//! | `entries` | one holder per lock; no tuple or update is lost or doubled; secrets stay secret |
//! | `news` | watches are complete; believed news is true; true news arrives promptly |
//!
//! With durability `process`, a power failure can undo executed requests, and with them locks and
//! leases. From the first such request on, only the replies are compared.

mod beliefs;
mod counts;
mod entries;
mod leases;
mod news;
mod order;
#[cfg(test)]
mod tests;
mod truth;

use super::{Events, Facts};
use beliefs::Beliefs;
pub use counts::ServiceCounts;
use truth::Truth;

/// The time of something that did not happen.
const NEVER: shared_registers::ids::Micros = shared_registers::ids::Micros(u64::MAX);

type Comparison = fn(&Truth, &Beliefs) -> Result<(), String>;

const ALL: [(&str, Comparison); 11] = [
    ("leases", leases::check_trust),
    ("lease clock", leases::check_clock),
    ("grants", leases::check_grants),
    ("locks", entries::check_locks),
    ("queue", entries::check_queue),
    ("compare-and-swap", entries::check_counter),
    ("secrets", entries::check_secrets),
    ("watches", news::check_watches),
    ("believed news", news::check_believed),
    ("prompt news", news::check_announced),
    ("prompt collect", news::check_collected),
];

/// Returns the violations in a run of the service, and how often which things happened in it.
pub fn check(events: &Events, facts: &Facts) -> (Vec<String>, ServiceCounts) {
    let truth = match Truth::replay(events, facts) {
        Ok(truth) => truth,
        Err(why) => return (vec![format!("service replay: {why}")], ServiceCounts::new()),
    };
    let beliefs = Beliefs::gather(events, truth.end);
    let ask = |(name, compare): &(&str, Comparison)| {
        compare(&truth, &beliefs).err().map(|why| format!("{name}: {why}"))
    };
    (ALL.iter().filter_map(ask).collect(), counts::of(&truth, &beliefs))
}
