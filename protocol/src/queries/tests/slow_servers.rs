//! A sender of long results that is slow (Z8, Z9).

use super::*;
use crate::client_session::slow_link::LinkCanary::*;

const LONG: usize = 200_000;
const OVERDUE: Micros = Micros::from_ms(40);

/// The servers that are asked for the bytes.
fn senders(outputs: &[Output]) -> Vec<u16> {
    let sender = |output: &Output| match output {
        Output::Send(to, query) if query.wants_bytes => Some(to.0),
        _ => None,
    };
    outputs.iter().filter_map(sender).collect()
}

impl Bench {
    fn send_bytes(&mut self, server: u16, number: u64, text: &str) -> Ends {
        let result = Some(QueryResult::new(OrderNumber(5), text.into(), true));
        ends(self.step(Input::Answer(ServerId(server), AnswerFrame { number, result }.into())))
    }

    /// A long read whose sender is overdue. Returns the sender and the rivals.
    fn overdue(&mut self, freshness: Freshness) -> (u16, Vec<u16>) {
        let sender = senders(&self.read_with(freshness, InFlight::Nothing))[0];
        for server in (0..3).filter(|server| *server != sender) {
            self.answer(server, self.last, (5, &"a".repeat(LONG)));
        }
        self.now = self.now.plus(OVERDUE);
        (sender, senders(&self.step(Input::Tick)))
    }
}

#[test]
fn z8_a_sender_that_is_overtaken_is_not_chosen_again() {
    catches(&[Z8Forgets], || {
        let mut bench = Bench::new();
        let long = "a".repeat(LONG);
        assert_eq!(bench.overdue(Freshness::Any), (2, vec![1]));
        assert!(bench.send_bytes(1, 1, &long) == [(1, Some(long.clone()))]);
        for _ in 0..4 {
            assert_eq!(senders(&bench.read_with(Freshness::Any, InFlight::Nothing)), [1]);
        }
        assert_eq!(bench.asker.take_slow_server(), Some(ServerId(2)));
    });
}

#[test]
fn z8_a_link_that_is_slow_to_all_servers_carries_few_copies() {
    catches(&[Z8AlwaysRaces], || {
        let mut bench = Bench::new();
        let mut copies = 0;
        for number in 1..=32 {
            let (sender, rivals) = bench.overdue(Freshness::Current);
            copies += rivals.len();
            for server in [sender].into_iter().chain(rivals) {
                bench.send_bytes(server, number, &"a".repeat(LONG));
            }
        }
        assert_eq!((copies, bench.asker.take_slow_server()), (2, None));
        assert!(ServerId::all(3).all(|server| bench.asker.ignored(server).useless() == 0));
    });
}

#[test]
fn z8_a_rival_neither_changes_a_result_nor_wins_with_fewer_bytes() {
    catches(&[Z8AnyBytes], || {
        let mut bench = Bench::new();
        bench.overdue(Freshness::Any);
        assert!(bench.send_bytes(1, 1, &"b".repeat(LONG / 2)).is_empty());
        assert_eq!(bench.asker.take_slow_server(), None);
    });
}

#[test]
fn z8_a_false_length_makes_no_sender_look_slow() {
    catches(&[Z8TrustsOne], || {
        let mut bench = Bench::new();
        bench.read();
        bench.answers(1, &[(5, &"a".repeat(2_000)), (5, &"a".repeat(LONG))]);
        assert_eq!(bench.pass(OVERDUE), [(1, None)]);
        assert_eq!(bench.asker.take_slow_server(), None);
    });
}

#[test]
fn z9_reads_are_ordered_while_a_slow_server_is_behind_and_still_need_its_answer_afterwards() {
    catches(&[Z9WaitsForSlow], || {
        let mut bench = Bench::new();
        let long = "a".repeat(LONG);
        bench.asker.set_receiving(true);
        bench.overdue(Freshness::Current);
        bench.read();
        bench.answers(2, &[(5, "a"); 2]);
        assert!(bench.send_bytes(1, 1, &long) == [(1, None)]);
        assert_eq!(bench.pass(Micros(0)), [(2, None)]);
        assert_eq!(ends(bench.read()), [(3, None)]);
        bench.send_bytes(2, 1, &long);
        bench.answer(2, 2, (5, "a"));
        bench.read();
        assert_eq!(bench.answers(4, &[(5, "a"); 2]), []);
        assert_eq!(bench.answer(2, 4, (5, "a")), [(4, Some("a".into()))]);
    });
}

#[test]
fn z8_a_needless_race_does_not_hide_a_server_that_becomes_slow() {
    catches(&[Z8RacesOnce], || {
        let mut bench = Bench::new();
        bench.overdue(Freshness::Any);
        bench.send_bytes(2, 1, &"a".repeat(LONG));
        assert_eq!(bench.overdue(Freshness::Any), (1, vec![]));
        bench.now = bench.now.plus(Micros(3 * OVERDUE.0));
        assert_eq!(senders(&bench.step(Input::Tick)), [2]);
    });
}

#[test]
fn z8_a_sender_that_shares_a_slow_link_with_its_rival_may_finish_second() {
    catches(&[Z8AnyLead], || {
        let mut bench = Bench::new();
        let long = "a".repeat(LONG);
        bench.overdue(Freshness::Current);
        bench.asker.on_bytes(ServerId(2), LONG as u64 / 2);
        assert!(bench.send_bytes(1, 1, &long).is_empty());
        assert!(bench.send_bytes(2, 1, &long) == [(1, Some(long.clone()))]);
        assert_eq!(bench.asker.take_slow_server(), None);
    });
}

#[test]
fn z8_the_next_read_waits_for_the_copy_that_has_lost_a_race() {
    catches(&[Z8ForgetsCopies], || {
        let mut bench = Bench::new();
        bench.overdue(Freshness::Any);
        bench.send_bytes(2, 1, &"a".repeat(LONG));
        bench.asker.set_receiving(true);
        bench.read();
        assert_eq!(bench.pass(PATIENCE), []);
        assert_eq!(bench.pass(Micros(2 * LONG as u64)), [(2, None)]);
    });
}
