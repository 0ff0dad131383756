//! `difato cluster up`: runs every process of a cluster on this machine, in the foreground.
//!
//! A cluster's folder goes in. A line comes out whenever a process dies or is restarted, or the
//! cluster's health changes.

pub mod args;
mod events;
pub(crate) mod guest;
mod start;

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use client::StatusError;
use guest_replica::log;
use serde_json::json;
use shared_registers::advice::unset_durability;
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;

use self::events::Events;
use self::start::Start;
use crate::commands::retire;
use crate::commands::up::args::UpArgs;
use crate::error::bad_input;
use crate::health::{StatusReport, lost};
use crate::local::supervisor::{Role, Supervisor};
use crate::session::{Interrupt, Operator};
use crate::{health, output, session};

/// How often we look for dead processes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time limit for a status query.
const STATUS_TIMEOUT: Duration = Duration::from_millis(400);
/// The time between status queries while the cluster is healthy.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// A problem is reported after it has lasted this long.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// The time in which a new cluster must start.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs `difato cluster up`.
pub fn run(args: UpArgs) -> Result<()> {
    log::never_wait();
    let (paths, operator) = (Paths::new(&args.dir), Operator::load(&args.dir)?);
    let guests = guest::programs(args.guest.as_deref(), operator.cluster.n())?;
    if let Some(warning) = unset_durability(&paths, &operator.cluster) {
        output::eprint_nonblocking(&warning);
    }
    let events = Events { json: args.json };
    let runtime = session::runtime()?;
    runtime.block_on(async {
        // Catch signals first, so that an early Ctrl-C leaves no child behind.
        let mut interrupt = Interrupt::new()?;
        let start = Start::new(&paths, &operator.cluster);
        let mut supervisor = Supervisor::start(&args.dir, &operator.cluster, &guests, None)?;
        let done = tokio::select! {
            done = watch(&mut supervisor, &paths, &operator, start, events) => done,
            () = interrupt.wait() => Ok(()),
        };
        let unclean = supervisor.stop();
        for what in &unclean {
            output::eprint_nonblocking(what);
        }
        done?;
        if !unclean.is_empty() {
            bail!("not every process stopped cleanly");
        }
        events.stopped();
        Ok(())
    })
}

/// Reports health changes and process exits. Returns only if the cluster [cannot start](Start).
async fn watch(
    supervisor: &mut Supervisor,
    paths: &Paths,
    operator: &Operator,
    mut start: Start,
    events: Events,
) -> Result<()> {
    let (cluster, mut has_served) = (&operator.cluster, false);
    let mut reported = Reported { last: None, since: Instant::now() };
    let mut ask_at = Instant::now();
    loop {
        for death in supervisor.deaths() {
            match death.bad_input() {
                // R6: the others continue without a retired server, and its guest has no host.
                Some(why) if retire::is_retired(paths, cluster, death.id()) => {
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

/// The health of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// It can order requests, and every running server takes part.
    Healthy,
    /// It can order requests, but some running servers take no part.
    Degraded(String),
    /// It cannot order requests.
    Unavailable(String),
}

impl State {
    fn name(&self) -> &'static str {
        match self {
            State::Healthy => "serving",
            State::Degraded(_) => "degraded",
            State::Unavailable(_) => "unavailable",
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            State::Healthy => write!(f, "all servers are healthy"),
            State::Degraded(missed) => f.write_str(&health::degraded_message(missed)),
            State::Unavailable(why) => write!(f, "this cluster cannot order requests: {why}"),
        }
    }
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

fn state_of(supervisor: &Supervisor, f: usize, reports: &[StatusReport]) -> State {
    if let Err(trouble) = health::can_order(f, reports) {
        return State::Unavailable(trouble.to_string());
    }
    // Dead processes were already reported.
    let runs = |id| supervisor.runs(Role::GuestReplica, id) && supervisor.runs(Role::HostAgent, id);
    let missed = health::not_serving(reports).into_iter().filter(|problem| runs(problem.server));
    let missed: Vec<String> = missed.map(|problem| problem.why).collect();
    if missed.is_empty() { State::Healthy } else { State::Degraded(missed.join("; ")) }
}

/// Waits until all servers are serving. Fails if a process dies or the time limit passes.
pub async fn until_serving(supervisor: &mut Supervisor, operator: &Operator) -> Result<()> {
    let started = Instant::now();
    loop {
        if let Some(death) = supervisor.deaths().into_iter().next() {
            return Err(death.bad_input().map_or_else(|| anyhow::anyhow!("{death}"), bad_input));
        }
        let reports = operator.query_status(STATUS_TIMEOUT).await;
        let state = state_of(supervisor, operator.cluster.f, &reports);
        if state == State::Healthy {
            return Ok(());
        }
        if started.elapsed() > START_TIMEOUT {
            bail!("not serving after {} s: {state}", START_TIMEOUT.as_secs());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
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
