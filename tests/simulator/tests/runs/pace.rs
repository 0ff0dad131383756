//! Tests P7 in virtual time. A slow sequencer must not cut the throughput below half for more than
//! 10 s. An honest sequencer on a noisy machine must not be treated as slow.

use std::sync::OnceLock;

use shared_registers::ids::{ClientId, Micros};
use shared_registers::record::Reason;
use simulator::guest::strategies::{Attack, Decoy, Strategy, When};
use simulator::pace::{LONGEST_SLOW_TERM, Load, scenes, send_ahead};

/// Clients, and the requests that each has under way.
const CLIENTS: (usize, usize) = (4, 1);

const fn ms(ms: u64) -> Micros {
    Micros::from_ms(ms)
}

/// Each case takes seconds, so only the first and the last run unless `CI_LONG` is set.
fn sweep<T, const N: usize>(cases: [T; N]) -> impl Iterator<Item = T> {
    let chosen = |(index, case)| (is_long() || index == 0 || index == N - 1).then_some(case);
    cases.into_iter().enumerate().filter_map(chosen)
}

fn is_long() -> bool {
    !testing::setting("CI_LONG", String::new()).is_empty()
}

/// The number of requests that a fault-free cluster delivers in 2 s.
fn baseline(f: usize) -> u64 {
    static KNOWN: [OnceLock<u64>; 2] = [OnceLock::new(), OnceLock::new()];
    *KNOWN[f - 1].get_or_init(|| {
        let mut load = Load::new(1, f, CLIENTS, |_| {});
        load.run(ms(1_000));
        load.run(ms(2_000))
    })
}

/// Calls [`assert_half_throughput_with`] with the same attack for the first `f` sequencers.
fn assert_half_throughput(f: usize, fair: u64, attack: Attack, when: When) -> usize {
    assert_half_throughput_with(&vec![Strategy { attack, when }; f], fair)
}

/// Gives each of the first `f` sequencers one strategy, which it also uses as a backup. From 8 to
/// 10 s after the start, the cluster must deliver at least half of `fair`. Returns how many
/// sequencers were replaced.
fn assert_half_throughput_with(slow: &[Strategy], fair: u64) -> usize {
    let f = slow.len();
    let guests: Vec<_> = slow.iter().map(std::slice::from_ref).collect();
    let mut load = Load::broken_in(1, f, CLIENTS, &guests);
    load.run(ms(8_000));
    let ordered = load.run(ms(2_000));
    let left = load.left();
    let (share, measured) = (100 * ordered / fair, load.measured());
    println!("f = {f}, {slow:?}: {share} %, {left:?}, {measured:?}");
    assert!(2 * ordered >= fair, "{slow:?}: {ordered} in 2 s, and without it {fair}");
    left.values().filter(|left| left.len() > f).count()
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_slow_sequencer_is_replaced() {
    let fair = baseline(1);
    let some = When::Chance(125);
    // Each delay must be detected: just under `T_change` (600 ms), occasional, or for one client.
    let ways = [
        (Attack::Delay(ms(540)), When::Always),
        (Attack::Delay(ms(3)), When::Always),
        (Attack::Delay(ms(50)), some),
        (Attack::Delay(ms(500)), When::Chance(31)),
        (Attack::Neglect(None, ms(280)), When::Always),
        (Attack::Neglect(Some(ClientId(0)), ms(5)), When::Always),
    ];
    for (attack, when) in ways {
        assert!(
            assert_half_throughput(1, fair, attack, when) > 0,
            "{attack:?} {when:?} was tolerated"
        );
    }
}

/// The client sends each request again after 300 ms, and is served then, since others know of it.
#[test]
fn a_sequencer_that_serves_a_client_only_when_others_ask_is_replaced() {
    let starves = Attack::Neglect(Some(ClientId(0)), ms(550));
    let slow = [Strategy { attack: starves, when: When::Always }];
    let mut load = Load::broken_in(1, 1, CLIENTS, &[&slow]);
    let replaced = |load: &Load| load.left().values().any(|left| left.len() > 1);
    let passed = (1..=30).find(|_| {
        load.run(ms(1_000));
        replaced(&load)
    });
    println!("replaced after {passed:?} s: {:?}", load.left());
    assert!(passed.is_some());
}

/// Clients send their requests to all when they cannot reach the sequencer.
#[test]
fn a_slow_sequencer_that_takes_no_clients_is_replaced() {
    let slow = [Attack::Refuse, Attack::Delay(ms(250))]
        .map(|attack| Strategy { attack, when: When::Always });
    let mut load = Load::broken_in(1, 1, CLIENTS, &[&slow]);
    load.run(ms(8_000));
    let ordered = load.run(ms(2_000));
    println!("{ordered} in 2 s, {:?}, {:?}", load.left(), load.measured());
    assert!(2 * ordered >= baseline(1), "{ordered}");
}

#[test]
fn no_trick_hides_a_slow_sequencer() {
    scenes::ALL.iter().for_each(|(scene, _)| scene());
}

#[test]
fn slow_requests_cost_no_term_and_stall_no_guest() {
    simulator::slow_requests::SCENES.iter().for_each(|(scene, _)| scene());
}

#[test]
fn a_slow_sequencer_that_writes_records_which_readers_ignore_is_replaced_in_time() {
    // PACE_SEEDS sets another number.
    for seed in 1..=testing::setting("PACE_SEEDS", if is_long() { 12_u64 } else { 2 }) {
        // A request may wait for two delays. With longer ones, P3 would end the term first.
        let (f, delay) = (1 + seed as usize % 2, ms([250, 50, 150][seed as usize % 3]));
        for decoy in [Decoy::SameOffer, Decoy::Edges] {
            let verdict = Load::with_decoys(seed, f, decoy, delay).check_slow_terms();
            assert_eq!(verdict, Ok(()), "seed {seed}, f = {f}, {decoy:?}, {delay:?}");
        }
    }
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn an_honest_sequencer_whose_proposals_go_ahead_is_not_taken_for_slow() {
    for f in [1, 2] {
        let mut load = Load::new(1, f, CLIENTS, send_ahead);
        assert!(load.run(LONGEST_SLOW_TERM) > 0);
        let left = load.left();
        println!("f = {f}: {left:?}, rounds and waits {:?}", load.measured());
        assert!(left.is_empty(), "{left:?}");
    }
}

/// A backlog of many bytes or signatures does not excuse the sequencer that caused it.
#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_slow_sequencer_is_replaced_however_much_waits_for_it() {
    for (signs, filling, in_flight) in [(false, 4_000, 32), (true, 8, 16)] {
        let load = |slow: &[Strategy]| {
            Load::new(1, 1, (4, in_flight), |plan| {
                (plan.rings.filling, plan.rings.max_payload_bytes) = (filling, 8 << 10);
                plan.rings.ring_bytes = 1 << 25;
                plan.timing.signatures = signs;
                plan.clients.iter_mut().for_each(|client| client.every = ms(4));
                plan.guests[0] = (!slow.is_empty()).then(|| slow.to_vec());
            })
        };
        let neglects = Strategy { attack: Attack::Neglect(None, ms(250)), when: When::Always };
        // A fault-free cluster has no sequencer to replace first.
        let runs = [(load(&[]), 1_000), (load(&[neglects]), 8_000)];
        let [fair, ordered] = runs.map(|(mut load, before)| {
            load.run(ms(before));
            let ordered = load.run(ms(2_000));
            println!("signed: {signs}: {ordered} in 2 s, {:?}, {:?}", load.left(), load.measured());
            ordered
        });
        assert!(2 * ordered >= fair, "signed: {signs}: {ordered}, and without it {fair}");
    }
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn two_slow_sequencers_are_replaced() {
    let fair = baseline(2);
    for delay in [5, 540] {
        assert!(assert_half_throughput(2, fair, Attack::Delay(ms(delay)), When::Always) > 0);
    }
}

/// A colluding backup cannot protect the sequencer by handling clients late or by voting late.
#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_slow_sequencer_with_a_backup_that_helps_is_replaced() {
    let fair = baseline(2);
    let always = |attack| Strategy { attack, when: When::Always };
    let ways =
        [(30, Attack::Slow), (30, Attack::Silent), (280, Attack::Slow), (280, Attack::Silent)];
    for (delay, helps) in sweep(ways) {
        let slow = always(Attack::Neglect(None, ms(delay)));
        assert!(assert_half_throughput_with(&[slow, always(helps)], fair) > 0);
    }
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn what_is_tolerated_leaves_half() {
    let (one, two) = (baseline(1), baseline(2));
    let mut tolerated = 0;
    for us in sweep([100, 200, 300, 400, 500, 800]) {
        let left = assert_half_throughput(1, one, Attack::Delay(Micros(us)), When::Always);
        tolerated += usize::from(left == 0);
    }
    assert_half_throughput(2, two, Attack::Delay(Micros(300)), When::Always);
    assert!(tolerated > 0, "the sweep must start below the detection threshold");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn an_honest_sequencer_on_a_noisy_machine_is_not_taken_for_slow() {
    // PACE_SEEDS sets another number.
    let seeds = testing::setting("PACE_SEEDS", if is_long() { 8_u64 } else { 2 });
    let mut changed = Vec::new();
    for seed in 1..=seeds {
        let f = 1 + seed as usize % 2;
        let mut load = Load::new(seed, f, (2 + seed as usize % 3, 1), |plan| {
            // Processes pause for up to 10 to 100 ms, between ten times a second and once in 2 s.
            // Messages are late or lost, and timers fire late.
            let stall = ms(10 + 10 * (seed % 10));
            plan.processes.pause_every = Some((Micros(5 * stall.0 * (1 + seed % 4)), stall));
            plan.processes.late_timers = (200, ms(20));
            plan.payload.delay = (Micros(100), ms(1 + seed % 3));
            plan.payload.loss = 5 * (seed % 2) as u32;
            plan.trusted.delay = (Micros(50), ms(1));
        });
        load.run(ms(15_000));
        let left = load.left();
        println!("seed {seed}, f = {f}: {left:?}, rounds and waits {:?}", load.measured());
        if left.values().flatten().any(|reason| *reason == Reason::Slow) {
            changed.push(seed);
        }
    }
    assert!(changed.is_empty(), "of {seeds} seeds, these suspected the sequencer: {changed:?}");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_network_that_takes_now_so_and_now_so_long_makes_no_sequencer_slow() {
    // A client's wait report may arrive long before or after its request.
    for seed in sweep([1, 2, 3]) {
        let mut load =
            Load::new(seed, 1, CLIENTS, |plan| plan.payload.delay = (Micros(100), ms(60)));
        load.run(ms(80_000));
        let left = load.left();
        println!("{left:?}, rounds and waits {:?}", load.measured());
        assert!(left.is_empty(), "{left:?}");
    }
}
