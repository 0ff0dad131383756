//! Simulated servers answer a poller. `f` of them lie in concert, and answer first.

use std::cell::Cell;
use std::collections::BTreeMap;

use shared_registers::ids::OrderNumber;

use super::*;

const TRUTH: [u8; 2000] = [1; 2000];
const LIE: [u8; 2000] = [2; 2000];
const MARK: u64 = 7;
const PATIENCE: Micros = Micros::from_ms(200);

thread_local! {
    static BROKEN: Cell<Option<PollCanary>> = const { Cell::new(None) };
}

pub(super) fn is_broken(canary: PollCanary) -> bool {
    BROKEN.get() == Some(canary)
}

/// Requires that `check` passes, and that it fails with each of the canaries.
fn catches(canaries: &[PollCanary], check: fn()) {
    check();
    for canary in canaries {
        BROKEN.set(Some(*canary));
        let result = std::panic::catch_unwind(check);
        BROKEN.set(None);
        assert!(result.is_err(), "{canary:?} survived");
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Conduct {
    Correct,
    Silent,
    Declines,
    Invents,
    SwapsBytes,
    WithholdsBytes,
    /// It begins a frame, and never ends it.
    Trickles,
    Marks(u64),
}
use Conduct::*;

impl Conduct {
    fn answer(self, frame: &QueryFrame) -> Option<AnswerFrame> {
        let truth = QueryResult::new(OrderNumber(MARK), TRUTH.into(), frame.wants_bytes);
        let result = match self {
            Correct => Some(truth),
            Silent | Trickles => return None,
            Declines => None,
            Invents => Some(QueryResult::new(truth.order, LIE.into(), true)),
            SwapsBytes => Some(QueryResult { bytes: Some(LIE.to_vec().into()), ..truth }),
            WithholdsBytes => Some(QueryResult { bytes: None, ..truth }),
            Marks(mark) => Some(QueryResult { order: OrderNumber(mark), ..truth }),
        };
        Some(AnswerFrame { number: frame.number, result })
    }
}

struct World {
    poller: Poller,
    servers: Vec<Conduct>,
    now: Micros,
    /// The answers on their way, by their arrival.
    answers: BTreeMap<(Micros, ServerId), AnswerFrame>,
    asked_for_bytes: usize,
    patience: Micros,
}

impl World {
    fn new(servers: Vec<Conduct>) -> World {
        let mut poller = Poller::new(servers.len());
        for server in ServerId::all(servers.len()) {
            poller.step(Micros(0), Input::Connected(server), &mut Vec::new());
        }
        World {
            poller,
            servers,
            now: Micros(0),
            answers: BTreeMap::new(),
            asked_for_bytes: 0,
            patience: PATIENCE,
        }
    }

    fn step(&mut self, input: Input) -> Option<PollEnd> {
        let mut frames = Vec::new();
        let end = self.poller.step(self.now, input, &mut frames);
        for (to, frame) in frames {
            let conduct = self.servers[to.index()];
            let delay = if conduct == Correct { 1000 + u64::from(to.0) } else { 1 };
            let arrival = (self.now.plus(Micros(delay)), to);
            self.answers.extend(conduct.answer(&frame).map(|answer| (arrival, answer)));
            self.asked_for_bytes += usize::from(frame.wants_bytes);
        }
        end
    }

    fn begin(&mut self) {
        let poll =
            Input::Poll { payload: Bytes::new(), patience: self.patience, sequencer: ServerId(0) };
        assert_eq!(self.step(poll), None);
    }

    fn advance(&mut self) -> Option<PollEnd> {
        if let Some(((at, from), answer)) = self.answers.pop_first() {
            self.now = at;
            return self.step(Input::Answer(from, answer));
        }
        self.now = self.poller.next_deadline().unwrap();
        let is_receiving = self.servers[self.poller.sender().index()] == Trickles;
        self.step(Input::Tick { is_receiving })
    }

    fn poll(&mut self) -> PollEnd {
        self.begin();
        (0..10_000).find_map(|_| self.advance()).expect("the poll ends")
    }
}

/// Every cluster of `2f + 1` servers of which at most `f` misbehave.
fn clusters(f: usize) -> Vec<Vec<Conduct>> {
    let lies =
        [Silent, Declines, Invents, SwapsBytes, WithholdsBytes, Trickles, Marks(0), Marks(9)];
    let mut all = vec![Vec::new()];
    for _ in 0..=2 * f {
        for cluster in std::mem::take(&mut all) {
            let has_room = cluster.iter().filter(|it| **it != Correct).count() < f;
            let next = lies.into_iter().filter(|_| has_room).chain([Correct]);
            all.extend(next.map(|conduct| [&cluster[..], &[conduct]].concat()));
        }
    }
    all
}

#[test]
fn n5_liars_change_no_result_and_delay_it_for_a_bounded_time() {
    use PollCanary::*;
    catches(&[NoLateMarks, TrustsFrame], || {
        for servers in (0..=2).flat_map(clusters) {
            let mut world = World::new(servers.clone());
            let trickles = servers.iter().filter(|it| **it == Trickles).count() as u64;
            for round in 0..4 {
                let began = world.now;
                let PollEnd::Agreed { bytes, mark } = world.poll() else { panic!("{servers:?}") };
                assert!(bytes == TRUTH[..], "{servers:?}");
                assert!(mark == MARK || (round == 0 && mark < MARK), "{servers:?}");
                // Each liar has had its turn as the sender by then.
                let most = if round < 2 { (trickles + 3) * QUERY_GRACE.0 } else { QUERY_GRACE.0 };
                assert!(world.now.since(began).0 < most, "{servers:?}");
            }
        }
    });
}

#[test]
fn n5_a_sender_that_stalls_delays_no_idle_poll_and_is_replaced() {
    catches(&[PollCanary::TrustsFrame, PollCanary::KeepsSender], || {
        for others in [vec![Silent], vec![Silent, Silent, Invents]] {
            let mut world = World::new([vec![Silent, Trickles], others].concat());
            assert_eq!(world.poll(), PollEnd::TimedOut);
            assert_eq!(world.now, PATIENCE);
            world.begin();
            assert_eq!(world.poller.sender(), ServerId(2));
        }
    });
}

#[test]
fn n5_a_long_result_gets_the_time_of_a_slow_link_also_with_a_server_down() {
    catches(&[PollCanary::IgnoresFrame], || {
        for confirming in [&[0][..], &[0, 2]] {
            let mut world = World::new(vec![Silent, Trickles, Silent]);
            world.begin();
            let answer = |from| {
                let result = Some(QueryResult::new(OrderNumber(MARK), vec![1; 1 << 20], from == 1));
                Input::Answer(ServerId(from), AnswerFrame { number: POLL + 1, result })
            };
            confirming.iter().for_each(|from| assert_eq!(world.step(answer(*from)), None));
            while world.now < Micros((1 << 20) / CLIENT_BYTES_PER_US) {
                assert_eq!(world.advance(), None);
            }
            assert!(matches!(world.step(answer(1)), Some(PollEnd::Agreed { .. })));
            assert_eq!(world.asked_for_bytes, 1);
        }
    });
}

#[test]
fn n5_liars_neither_shorten_the_patience_for_slow_disks_nor_use_it_up() {
    catches(&[PollCanary::AwaitsSilent], || {
        let time = |servers| {
            let mut world = World { patience: LONGEST_POLL, ..World::new(servers) };
            assert_eq!(world.poll(), PollEnd::TimedOut);
            world.now
        };
        assert_eq!(time(vec![Silent, Declines, Silent]), LONGEST_POLL);
        assert!(time(vec![Correct, Declines, Silent]) < POLL_STRAGGLER_TIME.plus(QUERY_GRACE));
    });
}

#[test]
fn n5_one_probe_finds_the_mark_of_the_correct_servers() {
    catches(&[PollCanary::NoLateMarks], || {
        for servers in (0..=2).flat_map(clusters) {
            // Some answers to this poll arrive after the probe, and are out of date.
            let mut world = World::new(vec![Marks(1); servers.len()]);
            world.poll();
            world.servers.clone_from(&servers);
            world.step(Input::Probe);
            world.poll();
            while !world.answers.is_empty() {
                assert!(world.poller.probed_mark() <= MARK, "{servers:?}");
                world.advance();
            }
            assert_eq!(world.poller.probed_mark(), MARK, "{servers:?}");
        }
    });
}

#[test]
fn n5_one_server_sends_the_bytes_also_with_a_server_down() {
    for down in ServerId::all(3) {
        let mut world = World::new(vec![Correct; 3]);
        world.step(Input::Disconnected(down));
        assert!(matches!(world.poll(), PollEnd::Agreed { .. }));
        assert_eq!(world.asked_for_bytes, 1);
    }
}

#[test]
fn n5_a_poll_without_enough_equal_answers_has_no_result() {
    assert_eq!(World::new(vec![Correct, Invents, Declines]).poll(), PollEnd::Failed);
    assert_eq!(World::new(vec![Silent, Invents, Silent]).poll(), PollEnd::TimedOut);
}

#[test]
fn n5_answers_from_two_break_ins_do_not_add_up() {
    catches(&[PollCanary::KeepsAnswer], || {
        let mut world = World::new(vec![Invents, Invents, Silent]);
        world.begin();
        assert_eq!(world.advance(), None);
        world.servers[0] = Silent;
        world.step(Input::Connected(ServerId(0)));
        assert_eq!(world.advance(), None);
    });
}

#[test]
fn n5_a_connection_that_is_renewed_during_the_wait_for_the_bytes_ends_no_poll() {
    catches(&[PollCanary::LosesPatience], || {
        let mut world = World::new(vec![Correct, Silent, Correct]);
        world.begin();
        (0..2).for_each(|_| assert_eq!(world.advance(), None));
        // The new answer of server 2 arrives after the bytes were due.
        let bytes_due = world.poller.next_deadline().unwrap();
        world.now = Micros(bytes_due.0 - 1);
        assert_eq!(world.step(Input::Connected(ServerId(2))), None);
        assert_eq!(world.poller.next_deadline(), Some(PATIENCE));
        let end = (0..10).find_map(|_| world.advance());
        assert!(matches!(end, Some(PollEnd::Agreed { .. })), "{end:?}");
    });
}

#[test]
fn n5_a_sender_that_renews_its_connection_again_and_again_is_replaced() {
    catches(&[PollCanary::RestartsWait], || {
        let mut world = World::new(vec![Silent, WithholdsBytes, Correct]);
        world.begin();
        (0..2).for_each(|_| assert_eq!(world.advance(), None));
        let bytes_due = world.poller.next_deadline().unwrap();
        while world.now < bytes_due {
            world.now = world.now.plus(Micros::from_ms(5));
            assert_eq!(world.step(Input::Connected(ServerId(1))), None);
            assert_eq!(world.advance(), None);
        }
        assert_eq!(world.poller.sender(), ServerId(2));
    });
}
