//! `difato cluster up`: runs every process of a cluster on this machine, in the foreground.
//!
//! A cluster's folder goes in. A line comes out whenever a process dies or is restarted, or the
//! cluster's health changes.

pub mod args;
mod events;
mod program;
mod start;

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use client::admin::StatusError;
use cluster_folder::cluster_text::planned::PlannedSettings;
use cluster_folder::fitting::Held;
use cluster_folder::{Folder, restart, retired};
use guest_replica::log;
use serde_json::json;
use shared_registers::cluster::{Paths, Wall};
use shared_registers::ids::ServerId;

use self::events::Events;
use self::start::Start;
use crate::commands::up::args::UpArgs;
use crate::health::{StatusReport, lost};
use crate::local::fitting;
pub use crate::local::serving::until_serving;
use crate::local::serving::{POLL_INTERVAL, STATUS_TIMEOUT, State, state_of};
use crate::local::supervisor::Supervisor;
use crate::session::{Interrupt, Operator};
use crate::{output, session};

/// Virtual machines are silent while they boot. That is no news for this long.
const MACHINES_BOOT: Duration = Duration::from_secs(30);
/// The time between status queries while the cluster is healthy.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// A problem is reported after it has lasted this long.
const REPORT_AFTER: Duration = Duration::from_secs(5);

/// Runs `difato cluster up`.
pub fn run(args: UpArgs) -> Result<()> {
    log::never_wait();
    let (paths, mut operator) = (Paths::new(&args.dir), Operator::load(&args.dir)?);
    let guests = program::choose(&paths, &operator.cluster, args.guest.as_deref())?;
    if args.replay {
        program::forget_notes(&paths, &operator.cluster)?;
    }
    let wall = args.no_sandbox.then_some(Wall::None);
    let events = Events { json: args.json };
    let runtime = session::runtime()?;
    runtime.block_on(async {
        // Catch signals first, so that an early Ctrl-C leaves no child behind.
        let mut interrupt = Interrupt::new()?;
        loop {
            let start = Start::new(&paths, &operator.cluster);
            let mut supervisor = Supervisor::start(&args.dir, &operator.cluster, &guests, wall)?;
            let done = tokio::select! {
                done = watch(&mut supervisor, &paths, &operator, start, events) => done.map(Some),
                () = interrupt.wait() => Ok(None),
            };
            let unclean = supervisor.stop();
            for what in &unclean {
                output::eprint_nonblocking(what);
            }
            match done? {
                Some(settings) => {
                    output::eprint_nonblocking("restarting all servers with the new settings");
                    Folder::lock(&args.dir)?.edit(|text| text.set_planned(settings))?;
                    operator = Operator::load(&args.dir)?;
                }
                None if unclean.is_empty() => break,
                None => bail!("not every process stopped cleanly"),
            }
        }
        events.stopped();
        Ok(())
    })
}

/// Reports health changes and process exits. Fails if the cluster [cannot start](Start), and
/// returns the new settings when `cluster change` asks for a restart.
async fn watch(
    supervisor: &mut Supervisor,
    paths: &Paths,
    operator: &Operator,
    mut start: Start,
    events: Events,
) -> Result<PlannedSettings> {
    let (cluster, mut has_served) = (&operator.cluster, false);
    let boot = if supervisor.has_machines() { MACHINES_BOOT } else { Duration::ZERO };
    let mut reported = Reported { last: None, since: Instant::now() + boot };
    let mut ask_at = Instant::now();
    let mut is_fitted = false;
    loop {
        if restart::is_requested(paths)
            && let Some(settings) = Folder::lock(paths.dir())?.take_restart()?
        {
            return Ok(settings);
        }
        for death in supervisor.deaths() {
            match death.bad_input() {
                // R6: the others continue without a retired server, and its guest has no host.
                Some(why) if retired::is_retired(paths, cluster, death.id()) => {
                    events.problem(&death.to_json(), &why);
                    supervisor.give_up(death.id());
                }
                why if !has_served => {
                    start.on_death(&death, paths, cluster)?;
                    events.problem(&death.to_json(), &why.unwrap_or_else(|| death.to_string()));
                }
                _ => events.problem(&death.to_json(), &death.to_string()),
            }
        }
        if !start.may_continue(paths, cluster)? {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        supervisor.supervise();
        if Instant::now() >= ask_at {
            supervisor.trim_logs();
            let reports = query_own(supervisor, operator).await;
            let state = state_of(supervisor, cluster.f, &reports);
            if !has_served {
                start.check_deadline(&state, supervisor)?;
            }
            if !is_fitted && matches!(state, State::Healthy | State::Degraded(_)) {
                is_fitted = fit(paths, operator, &reports).await;
            }
            match reported.observe(Instant::now(), state) {
                Some(State::Healthy) => {
                    events.serving(supervisor.processes().len(), cluster.n());
                    if !has_served {
                        events.suggest_commands(paths.dir(), cluster);
                    }
                    if !has_served && let Some(lost) = lost::warning_since(start.began, &reports) {
                        output::eprint_nonblocking(&lost);
                    }
                }
                Some(trouble) => {
                    events.problem(&json!({ "event": trouble.name() }), &trouble.to_string());
                    supervisor
                        .last_warnings()
                        .iter()
                        .for_each(|line| output::eprint_nonblocking(line));
                }
                None => {}
            }
            let serves = reported.last == Some(State::Healthy);
            has_served |= serves;
            ask_at = Instant::now() + if serves { STATUS_INTERVAL } else { Duration::ZERO };
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The machine may have changed since the last run. Returns whether no further attempt is needed.
async fn fit(paths: &Paths, operator: &Operator, reports: &[StatusReport]) -> bool {
    match fitting::fit_to(paths.dir(), &operator.cluster, reports, Held::ANY).await {
        Ok(fitted) => {
            fitted.change.inspect(|change| output::eprint_nonblocking(change));
            // The capacity rises only on the word of all guests.
            fitted.is_final && reports.iter().all(Result::is_ok)
        }
        Err(why) => {
            output::eprint_nonblocking(&format!("{why:#}"));
            true
        }
    }
}

/// Queries all servers, and discards the answers that may come from other processes.
async fn query_own(supervisor: &mut Supervisor, operator: &Operator) -> Vec<StatusReport> {
    let started = ServerId::all(operator.cluster.n()).map(|id| supervisor.has_started(id));
    let started = Vec::from_iter(started);
    let mut reports = operator.query_status(STATUS_TIMEOUT).await;
    for (report, _) in reports.iter_mut().zip(started).filter(|(it, own)| it.is_ok() && !own) {
        *report =
            Err(StatusError::Unreachable("another process answers at its address".to_owned()));
    }
    reports
}

/// The last reported state of the cluster.
struct Reported {
    last: Option<State>,
    /// When that state was last observed. Initially the start time.
    since: Instant,
}

impl Reported {
    /// Records an observed state, and returns it if it should be reported. A problem must first
    /// last for [`REPORT_AFTER`].
    fn observe(&mut self, now: Instant, state: State) -> Option<State> {
        let known = self.last.as_ref() == Some(&state);
        if !known && state != State::Healthy && now.duration_since(self.since) < REPORT_AFTER {
            return None;
        }
        self.since = now;
        self.last = Some(state.clone());
        (!known).then_some(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn good_news_is_told_at_once_and_bad_news_when_it_lasts() {
        let start = Instant::now();
        let mut reported = Reported { last: None, since: start };
        let mut observe = |ms, state: &State| {
            reported.observe(start + Duration::from_millis(ms), state.clone()).is_some()
        };
        let [trouble, other] = ["no host", "no guest"].map(|why| State::Unavailable(why.into()));
        assert!(!observe(10, &trouble) && !observe(4_999, &other), "it may be about to start");
        assert!(observe(5_000, &trouble) && !observe(5_100, &trouble));
        assert!(!observe(6_000, &other) && !observe(10_000, &trouble) && !observe(14_900, &other));
        assert!(observe(15_000, &other), "what it waits for is another");
        assert!(observe(15_100, &State::Healthy) && !observe(100_000, &State::Healthy));
        assert!(!observe(101_000, &trouble) && !observe(102_000, &State::Healthy));
        assert!(!observe(103_000, &trouble) && observe(107_000, &trouble), "it no longer serves");
        assert!(observe(107_100, &State::Healthy));
    }
}
