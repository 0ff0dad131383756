//! Queries whose answers wait for slow syncs (Q15).

use super::*;
use crate::limits::{QUERY_HELD_FOR, SLOW_ORDER_COUNTS_FOR};

const SYNC: Micros = Micros::from_ms(400);

/// Whether a read is accepted if so many servers answer at once, and the others after `delay`.
fn accepts(bench: &mut Bench, quick: u16, delay: Micros) -> bool {
    let mut ends = ends(bench.read());
    for server in 0..3 {
        if server == quick {
            ends.extend(bench.pass(delay));
        }
        ends.extend(bench.answer(server, bench.last, (1, "a")));
    }
    ends == [(bench.last, Some("a".into()))]
}

#[test]
fn q15_answers_may_take_as_long_as_ordering_and_cause_no_pause() {
    for quick in [0, 2] {
        // The canary is a client that is not told of the slow request.
        assert!(!accepts(&mut Bench::new(), quick, SYNC), "the canary survived");
        let mut bench = Bench::new();
        bench.asker.on_slow_order(bench.now, SYNC.plus(SYNC));
        assert!((0..5).all(|_| accepts(&mut bench, quick, SYNC)));
    }
}

#[test]
fn q15_one_slow_request_does_not_let_a_liar_delay_reads_for_long() {
    let mut bench = Bench::new();
    bench.asker.on_slow_order(bench.now, Micros::from_ms(60_000));
    assert!(!accepts(&mut bench, 2, QUERY_HELD_FOR.plus(SYNC)));
    bench.pass(SLOW_ORDER_COUNTS_FOR);
    assert!(accepts(&mut bench, 2, Micros(0)));
    assert!(!accepts(&mut bench, 2, SYNC));
}
