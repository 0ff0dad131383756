//! Warns of slow calls, and says where each has waited. Calls that have ended and surveys of the
//! servers go in. At most one line in a [`WARNING_INTERVAL`] comes out, about the slowest call.
//!
//! A front end sees only that it waits for the servers. To tell the network, a disk and the
//! ordering apart, it needs their statuses from after the call. So a line comes a few surveys
//! late, and blames the network or a disk only if a measure explains much of the wait.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coordination_client::raw::Delays;
use tokio::time::Instant;

use crate::limits::WARNING_INTERVAL;
use crate::locked;
use crate::stages::{Spent, Stage};

/// The first survey after a call asks the servers, and the second has their answers.
const SURVEYS_BEFORE_A_LINE: u32 = 2;
/// A round trip or a sync explains a wait of up to so many times its length. A request may wait
/// for the ones before it, and then needs two syncs itself.
const EXPLAINED_FACTOR: u32 = 4;
/// The surveys that are remembered, one a second. Few callers wait longer.
const REMEMBERED_SURVEYS: usize = 64;

pub(crate) struct SlowCalls {
    state: Mutex<State>,
    /// The quickest ordered request since a server last reported a longer sync, in microseconds.
    quickest_order: AtomicU64,
    /// By server: the sync that it has reported last.
    syncs: Mutex<Vec<Duration>>,
    /// When each survey ran, and for how long too few servers had responded then. An outage may be
    /// over before the line about its calls is due.
    pauses: Mutex<VecDeque<(Instant, Duration)>>,
}

impl Default for SlowCalls {
    fn default() -> SlowCalls {
        let (state, syncs, pauses) = Default::default();
        SlowCalls { state, quickest_order: AtomicU64::new(u64::MAX), syncs, pauses }
    }
}

struct SlowCall {
    /// What was called, and by whom.
    name: String,
    spent: Spent,
    ended: Instant,
    /// By server: a sync that was over before this call, or zero. A server reports its longest sync
    /// for up to 30 s. If a much quicker request has been ordered since, that sync delays nothing.
    past_syncs: Vec<Duration>,
    /// The surveys since the call ended, up to [`SURVEYS_BEFORE_A_LINE`].
    surveys: u32,
    /// What the last of those surveys has measured, or `None` if too few servers responded. The
    /// line may be due much later, and a delay that begins meanwhile says nothing about this call.
    delays: Option<Delays>,
}

#[derive(Default)]
struct State {
    /// The slowest call since the last line.
    slowest: Option<SlowCall>,
    /// The slow calls since the last line, and the surveys since the first of them.
    calls: u64,
    surveys: u32,
    last_line: Option<Instant>,
}

impl SlowCalls {
    /// Takes note of a slow call. `name` says what was called, and by whom.
    pub(crate) fn note(&self, spent: Spent, name: impl FnOnce() -> String) {
        let mut state = locked(&self.state);
        state.calls += 1;
        if state.slowest.as_ref().is_none_or(|other| other.spent.latency() < spent.latency()) {
            state.slowest = Some(SlowCall {
                name: name(),
                spent,
                ended: Instant::now(),
                past_syncs: self.past_syncs(),
                surveys: 0,
                delays: None,
            });
        }
    }

    pub(crate) fn note_order_time(&self, time: Duration) {
        self.quickest_order.fetch_min(time.as_micros() as u64, Ordering::Relaxed);
    }

    fn past_syncs(&self) -> Vec<Duration> {
        let quickest = Duration::from_micros(self.quickest_order.load(Ordering::Relaxed));
        let if_past = |sync: &Duration| if quickest < *sync / 2 { *sync } else { Duration::ZERO };
        locked(&self.syncs).iter().map(if_past).collect()
    }

    fn note_syncs(&self, now: &[Duration]) {
        let before = std::mem::replace(&mut *locked(&self.syncs), now.to_vec());
        if now.iter().zip(before).any(|(now, before)| *now > before) {
            self.quickest_order.store(u64::MAX, Ordering::Relaxed);
        }
    }

    /// The longest pause that a survey has found during a call, or in its first answers afterwards.
    fn longest_pause(&self, began: Instant, ended: Instant) -> Duration {
        let pauses = locked(&self.pauses);
        let since_it_began = pauses.iter().skip_while(|(at, _)| *at < began);
        let during = since_it_began.clone().take_while(|(at, _)| *at <= ended).count();
        let surveys = since_it_began.take(during + SURVEYS_BEFORE_A_LINE as usize);
        surveys.map(|(_, pause)| *pause).max().unwrap_or_default()
    }

    fn note_pause(&self, now: Instant, pause: Duration) {
        let mut pauses = locked(&self.pauses);
        if pauses.len() == REMEMBERED_SURVEYS {
            pauses.pop_front();
        }
        pauses.push_back((now, pause));
    }

    /// Returns the line that is due after this survey, if any.
    pub(crate) fn on_survey(&self, delays: Option<&Delays>, now: Instant) -> Option<String> {
        self.note_pause(now, delays.map_or(Duration::MAX, |delays| delays.pause));
        if let Some(delays) = delays {
            self.note_syncs(&delays.own_syncs);
        }
        let mut state = locked(&self.state);
        state.surveys += u32::from(state.slowest.is_some());
        if let Some(call) = &mut state.slowest
            && call.surveys < SURVEYS_BEFORE_A_LINE
        {
            call.surveys += 1;
            call.delays = delays.cloned();
        }
        let is_too_soon = state.last_line.is_some_and(|last| now < last + WARNING_INTERVAL);
        if state.surveys < SURVEYS_BEFORE_A_LINE || is_too_soon {
            return None;
        }
        let next = State { last_line: Some(now), ..State::default() };
        let State { slowest, calls, .. } = std::mem::replace(&mut *state, next);
        let SlowCall { name, spent, ended, past_syncs, delays, .. } = slowest?;
        let (stage, waited) = spent.longest();
        let pause = self.longest_pause(ended.checked_sub(spent.total()).unwrap_or(ended), ended);
        let others = match calls - 1 {
            0 => String::new(),
            1 => "; 1 more call was slow".to_owned(),
            more => format!("; {more} more calls were slow"),
        };
        Some(format!(
            "slow call: {name} took {} ms, {} ms of them {}{others}",
            spent.latency().as_millis(),
            waited.as_millis(),
            cause(stage, waited, delays.as_ref(), &past_syncs, pause),
        ))
    }
}

fn cause(
    stage: Stage,
    waited: Duration,
    delays: Option<&Delays>,
    past_syncs: &[Duration],
    pause: Duration,
) -> String {
    let task = match stage {
        Stage::Queue => return "in this front end's queue".to_owned(),
        Stage::Receiving => return "for its request to arrive from the caller".to_owned(),
        Stage::Working | Stage::OnPurpose => return "in this front end itself".to_owned(),
        Stage::Ordering => "the ordering",
        Stage::Reading => "the servers' answer to a read",
    };
    let too_few = "for the servers, of which too few responded".to_owned();
    let Some(Delays { round_trip, confirmed_sync, own_syncs, .. }) = delays else { return too_few };
    // One server's word about its disk counts only as far as a quorum waits that long.
    let is_recent = |(server, sync): &(usize, &Duration)| Some(*sync) > past_syncs.get(*server);
    let slowest_disk =
        own_syncs.iter().enumerate().filter(is_recent).max_by_key(|(_, sync)| **sync);
    let (server, own_sync) = slowest_disk.unwrap_or((0, &Duration::ZERO));
    let sync = *confirmed_sync.min(own_sync);
    let trip_ms = round_trip.as_millis();
    // A slow sync and a slow link also make the servers pause, so they are asked about first.
    let least = waited / EXPLAINED_FACTOR;
    let is_unexplained = sync.max(*round_trip) < least;
    if is_unexplained && pause >= least {
        too_few
    } else if is_unexplained {
        format!("for {task} (a round trip takes {trip_ms} ms, and no disk explains it)")
    } else if sync > *round_trip {
        format!(
            "for a server's disk (server {server} reports a recent sync of {} ms)",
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
            ..Delays::default()
        };
        cause(Stage::Ordering, Duration::from_millis(800), Some(&delays), &[], Duration::ZERO)
    }

    #[test]
    fn only_a_measure_that_explains_the_wait_is_blamed() {
        assert!(blamed(700, 1, [1; 3]).starts_with("for the network"));
        assert!(
            blamed(1, 400, [1, 400, 1]).contains("disk (server 1 reports a recent sync of 400 ms)")
        );
        assert!(blamed(90, 90, [90; 3]).starts_with("for the ordering"));
        // A liar claims a slow disk for which nobody waits.
        assert!(blamed(1, 2, [1, u64::MAX, 2]).starts_with("for the ordering"));
        // The servers wait for each other, but no disk is slow.
        assert!(blamed(1, 400, [2; 3]).starts_with("for the ordering"));
        assert!(
            cause(Stage::Ordering, Duration::MAX, None, &[], Duration::ZERO)
                .contains("too few responded")
        );
        assert_eq!(
            cause(Stage::Queue, Duration::MAX, None, &[], Duration::ZERO),
            "in this front end's queue"
        );
    }

    #[test]
    fn a_sync_is_not_blamed_once_a_quick_request_has_followed_it() {
        let calls = SlowCalls::default();
        let blames_the_disk = |sync_ms| {
            let sync = Duration::from_millis(sync_ms);
            let past_syncs = calls.past_syncs();
            let delays =
                Delays { confirmed_sync: sync, own_syncs: vec![sync; 3], ..Delays::default() };
            calls.note_syncs(&delays.own_syncs);
            cause(Stage::Ordering, 2 * sync, Some(&delays), &past_syncs, sync)
                .contains("server's disk")
        };
        assert!(blames_the_disk(400));
        calls.note_order_time(Duration::from_millis(410));
        assert!(blames_the_disk(400), "the disk is still slow");
        calls.note_order_time(Duration::from_millis(2));
        assert!(!blames_the_disk(400));
        assert!(blames_the_disk(500), "that is a new sync");
    }

    #[test]
    fn an_outage_that_begins_after_a_call_is_not_blamed_for_it() {
        let (calls, start) = (SlowCalls::default(), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        locked(&calls.state).last_line = Some(start);
        calls.note(Spent::only(Stage::Ordering, Duration::from_millis(800)), || "Put".to_owned());
        for second in 1..=2 {
            assert_eq!(calls.on_survey(Some(&Delays::default()), after(second)), None);
        }
        let line = calls.on_survey(None, start + WARNING_INTERVAL).unwrap();
        assert!(line.contains("for the ordering"), "{line}");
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
