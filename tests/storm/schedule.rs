//! Turns a seed into a schedule: which processes are killed or suspended, when, and for how long.
//! The schedule does not depend on the run, so a seed always gives the same one.

use std::time::Duration;

use rand::{Rng, RngExt};

/// The kind of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FaultKind {
    KillGuest,
    KillHost,
    KillBoth,
    StopGuest,
    StopHost,
    StopBoth,
    KillClient,
    StopClient,
    /// All guests and hosts.
    KillAll,
}

/// One fault, and its end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    /// How long after the one before it.
    pub(crate) wait: Duration,
    pub(crate) deed: FaultKind,
    /// For a server, its distance from the sequencer. For a client, its id. Both wrap around.
    pub(crate) victim: u16,
    /// How long its victim stays down or stopped.
    pub(crate) lasts: Duration,
    /// The time between the return of a server's host and its guest, in either sequence.
    pub(crate) apart: Duration,
    pub(crate) guest_first: bool,
}

/// Makes the client that a number selects independent of the server that it selects.
const VICTIMS_PER_SERVER: u16 = 60;

fn draw_kind(rng: &mut impl Rng) -> FaultKind {
    match rng.random_range(0..100) {
        0..20 => FaultKind::KillGuest,
        20..38 => FaultKind::KillHost,
        38..50 => FaultKind::KillBoth,
        50..62 => FaultKind::StopGuest,
        62..74 => FaultKind::StopHost,
        74..82 => FaultKind::StopBoth,
        82..91 => FaultKind::KillClient,
        91..98 => FaultKind::StopClient,
        _ => FaultKind::KillAll,
    }
}

fn draw_fault(rng: &mut impl Rng, n: u16) -> Fault {
    let ms = Duration::from_millis;
    let deed = draw_kind(rng);
    // The sequencer more often than another.
    let victim = match rng.random_bool(0.3) {
        true => 0,
        false => rng.random_range(0..n * VICTIMS_PER_SERVER),
    };
    let lasts = match rng.random_range(0..10) {
        0..3 => ms(rng.random_range(1..50)),
        3..9 => ms(rng.random_range(50..900)),
        // Sometimes longer than the link timeout (3 s).
        _ => ms(rng.random_range(900..5000)),
    };
    let wait = match rng.random_bool(0.2) {
        true => ms(rng.random_range(0..10)),
        false => ms(rng.random_range(10..700)),
    };
    let (apart, guest_first) = (ms(rng.random_range(0..300)), rng.random_bool(0.5));
    Fault { wait, deed, victim, lasts, apart, guest_first }
}

/// Draws faults for `time`. They take longer if one must wait for another to end.
pub(crate) fn draw(rng: &mut impl Rng, n: u16, time: Duration) -> Vec<Fault> {
    let mut acts = Vec::new();
    let mut sum = Duration::ZERO;
    while sum < time {
        let act = draw_fault(rng, n);
        sum += act.wait;
        acts.push(act);
    }
    acts
}

/// A fault that kills all hosts and guests.
pub(crate) fn everything(rng: &mut impl Rng, n: u16) -> Fault {
    Fault { deed: FaultKind::KillAll, ..draw_fault(rng, n) }
}

#[test]
fn a_seed_always_draws_the_same_and_all_deeds_come() {
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;
    let draw = |seed| draw(&mut ChaCha8Rng::seed_from_u64(seed), 3, Duration::from_secs(600));
    assert_eq!(format!("{:?}", draw(1)), format!("{:?}", draw(1)));
    assert_ne!(format!("{:?}", draw(1)), format!("{:?}", draw(2)));
    let deeds: std::collections::BTreeSet<FaultKind> = draw(1).iter().map(|act| act.deed).collect();
    assert_eq!(deeds.len(), 9, "{deeds:?}");
}
