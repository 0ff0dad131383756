//! Scenes in which a client looks for the end of the log (P10).

use protocol::canary::Canary;
use protocol::log_end::{End, EndSearch, PATIENCE};
use protocol::messages::{CatchingUp, Status};
use shared_registers::ids::{Micros, OrderNumber, ServerId};

/// Each scene, with a canary that it must notice.
pub const SCENES: [(fn(), Canary); 2] = [
    (a_late_server_is_heard, Canary::P10Hasty),
    (a_liar_can_only_make_the_end_doubtful, Canary::P10TrustsOne),
];

/// Runs a search among three servers. `answer` gives a server's last order number at a time in
/// milliseconds, unless it is silent then. Returns that number, whether it may be early, and the
/// time.
fn search(answer: impl Fn(u16, u64) -> Option<Status>) -> (u64, bool, u64) {
    let mut search = EndSearch::new(3);
    search.begin();
    for ms in 0..10_000 {
        let now = Micros::from_ms(ms);
        for server in ServerId::all(3) {
            if let Some(status) = answer(server.0, ms).filter(|_| search.awaits_status(server)) {
                search.on_status(now, server, &status);
            }
        }
        if let Some(End { last, may_be_early }) = search.advance(now, |_| true) {
            return (last.0, may_be_early, ms);
        }
        assert!(search.next_deadline() > Some(now));
    }
    panic!("the search has not ended");
}

fn at(last: u64) -> Status {
    Status { delivered: OrderNumber(last), ..Status::default() }
}

const GIVES_UP_MS: u64 = 1 + PATIENCE.0 / 1000;

/// Server 0 is cut off, and server 1 lies in agreement with it.
fn a_late_server_is_heard() {
    let late = |last: [u64; 3]| {
        search(|server, ms| (server != 2 || ms >= 100).then(|| at(last[usize::from(server)])))
    };
    assert_eq!(late([7, 5007, 5007]), (5007, false, 100));
    assert_eq!(late([7, 7, 5007]), (7, true, GIVES_UP_MS));
    assert_eq!(search(|server, _| (server != 2).then(|| at(7))), (7, true, GIVES_UP_MS));
    let restarted =
        |server, _| Some(Status { catching_up: (server == 2).then(CatchingUp::default), ..at(7) });
    assert_eq!(search(restarted), (7, true, GIVES_UP_MS));
}

fn a_liar_can_only_make_the_end_doubtful() {
    let with_liar = |lie| search(|server, _| Some(at(if server == 0 { lie } else { 9 })));
    assert_eq!(with_liar(u64::MAX), (9, true, GIVES_UP_MS));
    assert_eq!(with_liar(0), (9, false, 1));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p10_the_scenes_pass() {
        SCENES.iter().for_each(|(scene, _)| scene());
    }

    #[test]
    fn p10_a_growing_log_gets_a_certain_end_from_a_second_question() {
        let busy = search(|server, ms| Some(at(10 * ms + u64::from(server))));
        assert_eq!(busy, (221, false, 22));
    }

    #[test]
    fn p10_an_answer_to_an_earlier_search_does_not_count() {
        let (mut search, now) = (EndSearch::new(1), Micros(0));
        search.begin();
        search.advance(now, |_| true);
        search.begin();
        search.advance(now, |_| true);
        for (last, end) in [(3, None), (4, Some(4))] {
            search.on_status(now, ServerId(0), &at(last));
            assert_eq!(search.advance(now, |_| true).map(|end| end.last.0), end);
        }
    }
}
