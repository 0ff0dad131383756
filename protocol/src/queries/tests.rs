mod liars;
mod slow_servers;
mod slow_syncs;
mod vouched;

use shared_registers::ids::{Micros, ServerId};

use super::*;
use crate::client_session::slow_link::{LinkCanary, catches};
use crate::limits::{MAX_IN_FLIGHT, QUERY_GRACE, QUERY_PAUSE};
use crate::messages::Status;

const PATIENCE: Micros = Micros::from_ms(300);

struct Bench {
    asker: Asker,
    now: Micros,
    last: u64,
}

/// How reads have ended, each with its number: with a result, or with `None` to be ordered.
type Ends = Vec<(u64, Option<String>)>;

fn ends(outputs: Vec<Output>) -> Ends {
    let end = |output| match output {
        Output::Done { number, bytes, .. } => Some((number, String::from_utf8(bytes).ok())),
        Output::Order { number, .. } => Some((number, None)),
        Output::AskStatus(_) | Output::Send(..) => None,
    };
    outputs.into_iter().filter_map(end).collect()
}

fn status(knows: bool) -> Status {
    let counters = Vec::from_iter(knows.then(|| (QUERIES_ANSWERED.to_owned(), 0)));
    Status { counters, ..Status::default() }
}

impl Bench {
    fn connected() -> Bench {
        let mut bench = Bench { asker: Asker::new(3, PATIENCE), now: Micros(1), last: 0 };
        ServerId::all(3).for_each(|server| assert_eq!(bench.step(Input::Connected(server)), []));
        bench
    }

    fn new() -> Bench {
        let mut bench = Bench::connected();
        ServerId::all(3).for_each(|server| _ = bench.step(Input::Status(server, &status(true))));
        bench
    }

    fn step(&mut self, input: Input<'_>) -> Vec<Output> {
        let mut out = Vec::new();
        self.asker.step(self.now, input, &mut out);
        out
    }

    fn read_with(&mut self, freshness: Freshness, in_flight: InFlight) -> Vec<Output> {
        self.last += 1;
        let (number, payload, sequencer) = (self.last, b"get".to_vec(), ServerId(0));
        self.step(Input::Read { number, payload, freshness, in_flight, sequencer })
    }

    fn read(&mut self) -> Vec<Output> {
        self.read_with(Freshness::InOrder, InFlight::Nothing)
    }

    /// The text "no" declines.
    fn answer(&mut self, server: u16, number: u64, (order, text): (u64, &str)) -> Ends {
        let result =
            (text != "no").then(|| QueryResult::new(OrderNumber(order), text.into(), false));
        ends(self.step(Input::Answer(ServerId(server), AnswerFrame { number, result }.into())))
    }

    fn answers(&mut self, number: u64, all: &[(u64, &str)]) -> Ends {
        (0..).zip(all).flat_map(|(server, it)| self.answer(server, number, *it)).collect()
    }

    fn pass(&mut self, time: Micros) -> Ends {
        self.now = self.now.plus(time);
        ends(self.step(Input::Tick))
    }
}

#[test]
fn frames_come_back_as_they_went() {
    let (query, mut bytes) =
        (QueryFrame { number: 7, wants_bytes: true, payload: "get".into() }, Vec::new());
    query.encode_into(&mut bytes);
    assert_eq!((QueryFrame::decode(&bytes), AnswerFrame::decode(&bytes)), (Some(query), None));
    let result = |len, wanted| Some(QueryResult::new(OrderNumber(3), vec![1; len], wanted));
    for result in [None, result(0, false), result(5000, false), result(5000, true)] {
        let (answer, mut bytes) = (AnswerFrame { number: 7, result }, Vec::new());
        answer.encode_into(&mut bytes);
        assert_eq!(AnswerFrame::decode(&bytes), Some(answer));
        assert_eq!(AnswerFrame::decode(&bytes[..bytes.len() - 1]), None);
    }
}

#[test]
fn an_accepted_result_is_not_copied() {
    let mut bench = Bench::new();
    let mut arrived = None;
    let mut outputs = Vec::new();
    for output in bench.read() {
        let Output::Send(server, query) = output else { continue };
        let result = QueryResult::new(OrderNumber(1), vec![1; 5000], query.wants_bytes);
        arrived = arrived.or(result.bytes.as_ref().map(|bytes| bytes.as_ptr()));
        let answer = AnswerFrame { number: query.number, result: Some(result) };
        outputs.extend(bench.step(Input::Answer(server, answer.into())));
    }
    let [Output::Done { bytes, .. }] = &outputs[..] else { panic!("{outputs:?}") };
    assert_eq!(Some(bytes.as_ptr()), arrived);
}

#[test]
fn q1_only_a_server_that_knows_queries_gets_one() {
    let mut bench = Bench::connected();
    assert_eq!(bench.read(), Vec::from_iter(ServerId::all(3).map(Output::AskStatus)));
    let sent = bench.step(Input::Status(ServerId(0), &status(true)));
    assert!(matches!(sent[..], [Output::Send(ServerId(0), _)]));
    let payload = b"get".to_vec();
    let ordered = |number| [Output::Order { number, payload: payload.clone() }];
    assert_eq!(bench.step(Input::Status(ServerId(1), &status(false))), ordered(1));
    assert_eq!(bench.read(), ordered(2));
}

#[test]
fn q3_a_result_needs_all_answers_and_the_most_advanced_servers() {
    let cases: [(&[(u64, &str)], _); 7] = [
        (&[(5, "a"), (5, "a")], None),
        (&[(5, "a"), (4, "a"), (9, "a")], Some(Some("a"))),
        (&[(5, "a"), (4, "old"), (5, "a")], Some(Some("a"))),
        (&[(9, "old"), (4, "old"), (5, "a")], Some(None)),
        (&[(5, "a"), (5, "a"), (5, "b")], Some(None)),
        (&[(5, "a"), (4, "b"), (3, "c")], Some(None)),
        (&[(5, "a"), (0, "no")], Some(None)),
    ];
    for (answers, wanted) in cases {
        let mut bench = Bench::new();
        bench.read();
        let wanted = Vec::from_iter(wanted.map(|it| (1, it.map(str::to_owned))));
        assert_eq!(bench.answers(1, answers), wanted, "{answers:?}");
    }
}

#[test]
fn q3_a_read_is_ordered_if_all_servers_are_behind_what_was_believed() {
    let mut bench = Bench::new();
    bench.asker.on_reply(OrderNumber(6));
    bench.read();
    assert_eq!(bench.answers(1, &[(5, "a"); 3]), [(1, None)]);
}

#[test]
fn q3_bytes_that_do_not_fit_their_digest_accuse_their_server() {
    let mut bench = Bench::new();
    bench.read();
    let true_result = QueryResult::new(OrderNumber(5), "a".into(), false);
    let result = Some(QueryResult { bytes: Some("b".into()), ..true_result });
    let lie = Input::Answer(ServerId(2), AnswerFrame { number: 1, result }.into());
    assert_eq!(ends(bench.step(lie)), [(1, None)]);
    bench.answers(1, &[(5, "a"); 2]);
    let accused = ServerId::all(3).map(|server| bench.asker.ignored(server).is_suspicious());
    assert_eq!(Vec::from_iter(accused), [false, false, true]);
}

#[test]
fn q3_a_late_long_result_accuses_only_a_server_that_was_not_asked_for_it() {
    let mut bench = Bench::new();
    let is_sender = |it: &Output| matches!(it, Output::Send(_, query) if query.wants_bytes);
    let unasked = Vec::from_iter(bench.read().iter().map(|it| !is_sender(it)));
    assert_eq!(ends(bench.step(Input::BeforeRequest)), [(1, None)]);
    let accused = ServerId::all(3).map(|server| {
        let result = Some(QueryResult::new(OrderNumber(5), vec![1; 5000], true));
        bench.step(Input::Answer(server, AnswerFrame { number: 1, result }.into()));
        bench.asker.ignored(server).stray == 1
    });
    assert_eq!(Vec::from_iter(accused), unasked);
}

#[test]
fn q3_a_silent_server_costs_one_grace_for_each_pause_and_pauses_grow() {
    let (mut bench, mut queries) = (Bench::new(), 0);
    while bench.now < Micros::from_ms(60_000) {
        if ends(bench.read()).is_empty() {
            queries += 1;
            assert_eq!(bench.answers(bench.last, &[(5, "a"); 2]), []);
            assert_eq!(bench.pass(QUERY_GRACE), [(bench.last, None)]);
        }
        bench.pass(Micros(QUERY_PAUSE.0 / 10));
    }
    assert_eq!(queries, 12);
}

#[test]
fn q3_a_server_that_answers_just_in_time_cannot_slow_all_reads() {
    let mut bench = Bench::new();
    for delayed in 0.. {
        if !ends(bench.read()).is_empty() {
            return assert_eq!(delayed, 2);
        }
        bench.answers(bench.last, &[(5, "a"); 2]);
        bench.pass(Micros(QUERY_GRACE.0 - 1));
        assert_eq!(bench.answer(2, bench.last, (5, "a")).len(), 1);
    }
}

#[test]
fn q6_reads_end_in_their_order_and_are_ordered_together() {
    let mut bench = Bench::new();
    (0..3).for_each(|_| _ = bench.read());
    assert_eq!(bench.answers(3, &[(5, "a"); 3]), []);
    assert_eq!(bench.answers(1, &[(5, "a"); 3]), [(1, Some("a".into()))]);
    assert_eq!(bench.answers(2, &[(5, "no")]), [(2, None), (3, None)]);
}

#[test]
fn q6_a_read_neither_passes_a_request_nor_is_passed() {
    let mut bench = Bench::new();
    assert_eq!(ends(bench.read_with(Freshness::InOrder, InFlight::Writes)), [(1, None)]);
    assert_eq!(bench.read_with(Freshness::Current, InFlight::Writes).len(), 3);
    assert_eq!(bench.read_with(Freshness::InOrder, InFlight::Reads), []);
    assert_eq!(bench.step(Input::Drained).len(), 3);
    assert_eq!(ends(bench.step(Input::BeforeRequest)), [(3, None)]);
}

#[test]
fn q8_an_old_result_needs_only_a_quorum() {
    let mut bench = Bench::new();
    bench.step(Input::Disconnected(ServerId(2)));
    assert_eq!(ends(bench.read()), [(1, None)]);
    bench.read_with(Freshness::Any, InFlight::Nothing);
    assert_eq!(bench.answers(2, &[(5, "a"), (3, "a")]), [(2, Some("a".into()))]);
}

#[test]
fn e5_the_answers_of_a_renewed_connection_are_asked_for_again() {
    let mut bench = Bench::new();
    bench.read();
    bench.answers(1, &[(5, "a"); 2]);
    assert!(matches!(bench.step(Input::Connected(ServerId(1)))[..], [Output::Send(..)]));
    assert_eq!(bench.answer(2, 1, (5, "a")), []);
    assert_eq!(bench.answer(1, 1, (5, "a")), [(1, Some("a".into()))]);
}

#[test]
fn open_queries_are_bounded() {
    let mut bench = Bench::new();
    let mut read = || ends(bench.read_with(Freshness::Current, InFlight::Nothing));
    assert_eq!((0..MAX_IN_FLIGHT + 5).flat_map(|_| read()).count(), 5);
    assert_eq!(bench.pass(PATIENCE).len(), MAX_IN_FLIGHT);
}

#[test]
fn z4_a_read_waits_as_long_as_its_confirmed_length_takes() {
    catches(&[LinkCanary::Z4Unscaled, LinkCanary::Z4TrustsOne, LinkCanary::Z1NoCap], || {
        let cases = [([1_000_000; 2], 1300), ([1_000_000, 2000], 30), ([9_000_000; 2], 5300)];
        for (lengths, ms) in cases {
            let mut bench = Bench::new();
            bench.read();
            // Server 2 is the sender, and never finishes.
            bench.asker.set_receiving(true);
            for (server, len) in ServerId::all(2).zip(lengths) {
                let result = Some(QueryResult::new(OrderNumber(5), vec![1; len], false));
                bench.step(Input::Answer(server, AnswerFrame { number: 1, result }.into()));
            }
            let steps = (1..1000).find(|_| {
                // Z8: its rival declines.
                bench.answer(1, 1, (5, "no"));
                !bench.pass(Micros::from_ms(10)).is_empty()
            });
            assert!((ms..=ms + 20).contains(&(10 * steps.unwrap())), "{lengths:?}: {steps:?}");
        }
    });
}

#[test]
fn z4_a_read_waits_for_the_copies_of_a_long_reply_only_while_a_frame_arrives() {
    for (is_receiving, ms) in [(true, 2300), (false, 300)] {
        let mut bench = Bench::new();
        bench.asker.on_reply_bytes(|| bench.now, 1_000_000);
        bench.asker.set_receiving(is_receiving);
        bench.read();
        assert_eq!((1..1000).find(|_| !bench.pass(Micros::from_ms(10)).is_empty()), Some(ms / 10));
    }
}
