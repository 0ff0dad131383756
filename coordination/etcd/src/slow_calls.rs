//! Warns of slow calls, and says where each has waited. Calls that have ended and surveys of the
//! servers go in. At most one line in a [`WARNING_INTERVAL`] comes out, about the slowest call.
//!
//! A front end sees only that it waits for the servers. To tell the network, a disk and the
//! ordering apart, it needs their statuses from after the call. So a line comes a few surveys
//! late, and blames the network or a disk only if a measure explains much of the wait.

use std::sync::Mutex;
use std::time::Duration;

use coordination_client::Delays;
use tokio::time::Instant;

use crate::limits::WARNING_INTERVAL;
use crate::locked;
use crate::stages::{Spent, Stage};

/// The first survey after a call asks the servers, and the second has their answers.
const SURVEYS_BEFORE_A_LINE: u32 = 2;
/// A round trip or a sync explains a wait of up to so many times its length. A request may wait
/// for the ones before it, and then needs two syncs itself.
const EXPLAINED_FACTOR: u32 = 4;

#[derive(Default)]
pub(crate) struct SlowCalls(Mutex<State>);

#[derive(Default)]
struct State {
    /// The slowest call since the last line, in words and in numbers.
    slowest: Option<(String, Spent)>,
    /// The slow calls since the last line, and the surveys since the first of them.
    calls: u64,
    surveys: u32,
    last_line: Option<Instant>,
}

impl SlowCalls {
    /// Takes note of a slow call. `name` says what was called, and by whom.
    pub(crate) fn note(&self, spent: Spent, name: impl FnOnce() -> String) {
        let mut state = locked(&self.0);
        state.calls += 1;
        if state.slowest.as_ref().is_none_or(|(_, other)| other.latency() < spent.latency()) {
            state.slowest = Some((name(), spent));
        }
    }

    /// Returns the line that is due after this survey, if any.
    pub(crate) fn on_survey(&self, delays: Option<&Delays>, now: Instant) -> Option<String> {
        let mut state = locked(&self.0);
        state.surveys += u32::from(state.slowest.is_some());
        let is_too_soon = state.last_line.is_some_and(|last| now < last + WARNING_INTERVAL);
        if state.surveys < SURVEYS_BEFORE_A_LINE || is_too_soon {
            return None;
        }
        let next = State { last_line: Some(now), ..State::default() };
        let State { slowest, calls, .. } = std::mem::replace(&mut *state, next);
        let (name, spent) = slowest?;
        let (stage, waited) = spent.longest();
        let others = match calls - 1 {
            0 => String::new(),
            1 => "; 1 more call was slow".to_owned(),
            more => format!("; {more} more calls were slow"),
        };
        Some(format!(
            "slow call: {name} took {} ms, {} ms of them {}{others}",
            spent.latency().as_millis(),
            waited.as_millis(),
            cause(stage, waited, delays),
        ))
    }
}

fn cause(stage: Stage, waited: Duration, delays: Option<&Delays>) -> String {
    let task = match stage {
        Stage::Queue => return "in this front end's queue".to_owned(),
        Stage::Receiving => return "for its request to arrive from the caller".to_owned(),
        Stage::Working | Stage::OnPurpose => return "in this front end itself".to_owned(),
        Stage::Ordering => "the ordering",
        Stage::Reading => "the servers' answer to a read",
    };
    let Some(Delays { round_trip, confirmed_sync, own_syncs }) = delays else {
        return "for the servers, of which too few answer".to_owned();
    };
    // One server's word about its disk counts only as far as a quorum waits that long.
    let slowest_disk = own_syncs.iter().enumerate().max_by_key(|(_, sync)| **sync);
    let (server, own_sync) = slowest_disk.unwrap_or((0, &Duration::ZERO));
    let sync = *confirmed_sync.min(own_sync);
    let (trip_ms, sync_ms) = (round_trip.as_millis(), sync.as_millis());
    if sync.max(*round_trip) < waited / EXPLAINED_FACTOR {
        format!("for {task} (a round trip takes {trip_ms} ms, and a sync at most {sync_ms} ms)")
    } else if sync > *round_trip {
        format!(
            "for a server's disk (server {server} reports a sync of {} ms)",
            own_sync.as_millis()
        )
    } else {
        format!("for the network (a round trip to the servers takes {trip_ms} ms)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stages::Stages;

    fn blamed(round_trip: u64, confirmed_sync: u64, own_syncs: [u64; 3]) -> String {
        let delays = Delays {
            round_trip: Duration::from_millis(round_trip),
            confirmed_sync: Duration::from_millis(confirmed_sync),
            own_syncs: own_syncs.map(Duration::from_millis).into(),
        };
        cause(Stage::Ordering, Duration::from_millis(800), Some(&delays))
    }

    #[test]
    fn only_a_measure_that_explains_the_wait_is_blamed() {
        assert!(blamed(700, 1, [1; 3]).starts_with("for the network"));
        assert!(blamed(1, 400, [1, 400, 1]).contains("disk (server 1 reports a sync of 400 ms)"));
        assert!(blamed(90, 90, [90; 3]).starts_with("for the ordering"));
        // A liar claims a slow disk for which nobody waits.
        assert!(blamed(1, 2, [1, u64::MAX, 2]).starts_with("for the ordering"));
        // The servers wait for each other, but no disk is slow.
        assert!(blamed(1, 400, [2; 3]).starts_with("for the ordering"));
        assert!(cause(Stage::Ordering, Duration::MAX, None).contains("too few answer"));
    }

    #[test]
    fn a_flood_of_slow_calls_gets_one_line_in_an_interval_and_is_counted() {
        let (calls, start) = (SlowCalls::default(), Instant::now());
        let mut lines = Vec::new();
        for second in 0..12 {
            (0..100).for_each(|_| calls.note(Stages::start().spent(), || "Put".to_owned()));
            let line = calls.on_survey(None, start + Duration::from_secs(second));
            lines.extend(line.map(|line| (second, line.rsplit("; ").next().unwrap().to_owned())));
        }
        let line = |second, more| (second, format!("{more} more calls were slow"));
        assert_eq!(lines, [line(1, 199), line(6, 499), line(11, 499)]);
    }
}
