//! Where the time of one call goes. The call marks each of its waits with a [`Stage`], and the sums
//! come out: for the latency in the metrics, and for the warning about a slow call.
//!
//! Waits of one call nest and run side by side. Each moment counts once, for the first of the open
//! stages in their order below. So the sums never exceed the call's duration.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::locked;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The caller has asked to wait, as for a lock. This is no latency, because etcd's alerts would
    /// take it for a slow server.
    OnPurpose,
    /// The call waits for its turn or for memory in this front end.
    Queue,
    /// The servers order a request of the call.
    Ordering,
    /// The servers answer a read of the call without ordering it.
    Reading,
    /// The call's request has not arrived in full.
    Receiving,
    /// No wait is marked, so the front end itself works on the call.
    Working,
}

const STAGES: [Stage; 6] = [
    Stage::OnPurpose,
    Stage::Queue,
    Stage::Ordering,
    Stage::Reading,
    Stage::Receiving,
    Stage::Working,
];

/// The time that a call has spent in each stage.
#[derive(Clone, Copy, Default)]
pub(crate) struct Spent([Duration; STAGES.len()]);

impl Spent {
    #[cfg(test)]
    pub(crate) fn only(stage: Stage, time: Duration) -> Spent {
        Spent(STAGES.map(|each| if each == stage { time } else { Duration::ZERO }))
    }

    /// The call's duration without its deliberate waits.
    pub(crate) fn latency(&self) -> Duration {
        self.0[1..].iter().sum()
    }

    pub(crate) fn total(&self) -> Duration {
        self.0.iter().sum()
    }

    /// The stage that makes the largest part of the latency.
    pub(crate) fn longest(&self) -> (Stage, Duration) {
        let stages = STAGES.into_iter().zip(self.0).skip(1);
        stages.max_by_key(|(_, time)| *time).expect("there are several stages")
    }
}

struct Clock {
    spent: Spent,
    /// By stage: how many waits are open.
    open: [u32; STAGES.len()],
    counted_until: Instant,
}

impl Clock {
    fn count_until_now(&mut self) {
        let now = Instant::now();
        let stage = self.open.iter().position(|waits| *waits > 0);
        self.spent.0[stage.unwrap_or(Stage::Working as usize)] += now - self.counted_until;
        self.counted_until = now;
    }
}

/// The clock of one call. Its clones share it.
#[derive(Clone)]
pub(crate) struct Stages(Arc<Mutex<Clock>>);

/// A wait that lasts until it is dropped, so it counts even if the caller gives up.
pub(crate) struct Wait(Stages, Stage);

impl Drop for Wait {
    fn drop(&mut self) {
        let Wait(Stages(clock), stage) = self;
        let mut clock = locked(clock);
        clock.count_until_now();
        clock.open[*stage as usize] -= 1;
    }
}

impl Stages {
    pub(crate) fn start() -> Stages {
        let (spent, open) = Default::default();
        Stages(Arc::new(Mutex::new(Clock { spent, open, counted_until: Instant::now() })))
    }

    pub(crate) fn enter(&self, stage: Stage) -> Wait {
        let mut clock = locked(&self.0);
        clock.count_until_now();
        clock.open[stage as usize] += 1;
        Wait(self.clone(), stage)
    }

    pub(crate) fn spent(&self) -> Spent {
        let mut clock = locked(&self.0);
        clock.count_until_now();
        clock.spent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_counts_once_and_a_deliberate_wait_is_no_latency() {
        let stages = Stages::start();
        let pass = |seconds| locked(&stages.0).counted_until -= Duration::from_secs(seconds);
        let reading = stages.enter(Stage::Reading);
        pass(1);
        let queue = stages.enter(Stage::Queue);
        pass(2);
        let lock = stages.enter(Stage::OnPurpose);
        pass(4);
        drop((lock, queue, reading));
        let spent = stages.spent();
        let [total, latency] = [spent.total(), spent.latency()];
        assert_eq!((total - latency).as_secs(), 4);
        assert!(latency >= Duration::from_secs(3));
        assert_eq!(spent.longest().0, Stage::Queue);
    }
}
