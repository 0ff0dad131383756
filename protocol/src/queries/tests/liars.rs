//! Which results of queries count as wrong (U20).

use super::*;
use crate::limits::{QUERIES_COMPARED, QUERY_HELD_FOR};

/// All have the same order number, as after `advance`. State 0 is none, as in release 0.4.
fn named(number: u64, state: u8, text: &str) -> NamedAnswer {
    let result = Some(QueryResult::new(OrderNumber(5), text.into(), false));
    let answer = AnswerFrame { number: number | WANTS_STATE, result };
    NamedAnswer {
        answer,
        state: (state > 0).then_some(Digest([state; DIGEST_BYTES])),
        voucher: None,
    }
}

impl Bench {
    fn say(&mut self, server: u16, answer: NamedAnswer) -> Ends {
        ends(self.step(Input::Answer(ServerId(server), answer)))
    }

    /// A read that servers 0 and 1 decide.
    fn read_without_server_2(&mut self) {
        self.read_with(Freshness::Any, InFlight::Nothing);
        self.say(0, named(self.last, 1, "a"));
        assert_eq!(self.say(1, named(self.last, 1, "a")), [(self.last, Some("a".into()))]);
    }

    fn wrong(&self) -> [u64; 3] {
        [0, 1, 2].map(|server| self.asker.ignored(ServerId(server)).wrong)
    }
}

#[test]
fn u20_an_answer_without_a_name_is_the_earlier_frame() {
    for state in [0, 1] {
        let mut bytes = Vec::new();
        named(7, state, "a").encode_into(&mut bytes);
        assert_eq!(NamedAnswer::decode(&bytes), Some(named(7, state, "a")));
        assert_eq!(AnswerFrame::decode(&bytes).is_some(), state == 0);
    }
}

#[test]
fn u20_a_result_is_wrong_only_against_a_quorum_for_its_state_whenever_it_arrives() {
    let cases = [
        ([(1, "a"), (1, "a"), (1, "b")], 1),
        ([(1, "a"), (1, "a"), (1, "a")], 0),
        ([(2, "a"), (2, "a"), (1, "b")], 0),
        ([(2, "a"), (1, "a"), (1, "b")], 0),
        ([(1, "a"), (1, "c"), (1, "b")], 0),
        ([(0, "a"), (0, "a"), (0, "b")], 0),
    ];
    for (answers, wanted) in cases {
        for arrivals in [[2, 0, 1], [0, 2, 1], [0, 1, 2]] {
            for freshness in [Freshness::InOrder, Freshness::Current, Freshness::Any] {
                let mut bench = Bench::new();
                bench.read_with(freshness, InFlight::Nothing);
                for server in arrivals {
                    let (state, text) = answers[usize::from(server)];
                    bench.say(server, named(1, state, text));
                }
                assert_eq!(bench.wrong(), [0, 0, wanted], "{answers:?} {arrivals:?}");
            }
        }
    }
}

#[test]
fn u20_a_liar_that_repeats_itself_is_no_quorum() {
    let mut bench = Bench::new();
    bench.read();
    bench.read();
    bench.step(Input::BeforeRequest);
    bench.say(0, named(1, 1, "a"));
    bench.say(2, named(1, 1, "b"));
    bench.say(2, named(1, 1, "b"));
    assert_eq!(bench.wrong(), [0, 0, 0]);
    bench.say(1, named(1, 1, "a"));
    assert_eq!(bench.wrong(), [0, 0, 1]);
}

#[test]
fn u20_a_liar_that_stays_many_queries_behind_is_counted() {
    let mut bench = Bench::new();
    (0..3 * QUERIES_COMPARED).for_each(|_| bench.read_without_server_2());
    bench.say(2, named(1, 1, "b"));
    assert_eq!(bench.wrong(), [0, 0, 1]);
    // The answers that it withholds do not keep their slots for ever.
    bench.pass(QUERY_HELD_FOR);
    (0..2).for_each(|_| bench.read_without_server_2());
    bench.say(2, named(bench.last, 1, "b"));
    assert_eq!(bench.wrong(), [0, 0, 2]);
}

#[test]
fn u20_late_bytes_that_do_not_fit_their_digest_count_once() {
    for text in ["a", "b"] {
        let mut bench = Bench::new();
        bench.read_without_server_2();
        let mut lie = named(1, 1, text);
        lie.answer.result.as_mut().unwrap().bytes = Some("c".into());
        bench.say(2, lie);
        assert_eq!(bench.wrong(), [0, 0, 1]);
    }
}

#[test]
fn u20_a_result_from_before_a_power_failure_is_not_compared_with_later_ones() {
    let mut bench = Bench::new();
    bench.read();
    for server in [0, 1] {
        bench.step(Input::Connected(ServerId(server)));
        bench.say(server, named(1, 1, "a"));
    }
    bench.say(2, named(1, 1, "b"));
    assert_eq!(bench.wrong(), [0, 0, 0]);
}
