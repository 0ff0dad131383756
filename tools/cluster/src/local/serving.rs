//! Whether the processes of a cluster on this machine serve. Their reports go in.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use guard::server::Role;

use crate::error::bad_input;
use crate::health;
use crate::health::StatusReport;
use crate::local::progress::Progress;
use crate::local::supervisor::Supervisor;
use crate::session::Operator;

/// How often we look for dead processes.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time limit for a status query.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_millis(400);

/// The health of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// It can order requests, and every running server takes part.
    Healthy,
    /// It can order requests, but some running servers take no part.
    Degraded(String),
    /// It cannot order requests.
    Unavailable(String),
}

impl State {
    pub(crate) fn name(&self) -> &'static str {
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

pub(crate) fn state_of(supervisor: &Supervisor, f: usize, reports: &[StatusReport]) -> State {
    if let Err(trouble) = health::can_order(f, reports) {
        return State::Unavailable(trouble.to_string());
    }
    // Dead processes were already reported.
    let runs = |id| supervisor.runs(Role::GuestReplica, id) && supervisor.runs(Role::HostAgent, id);
    let missed = health::not_serving(reports).into_iter().filter(|problem| runs(problem.server));
    let missed = Vec::from_iter(missed);
    if missed.is_empty() { State::Healthy } else { State::Degraded(health::describe(&missed)) }
}

/// Waits until all servers are serving. Fails if a process dies or the time limit passes.
pub async fn until_serving(supervisor: &mut Supervisor, operator: &Operator) -> Result<()> {
    let started = Instant::now();
    let mut progress = Progress::default();
    loop {
        if let Some(death) = supervisor.deaths().into_iter().next() {
            return Err(death.bad_input().map_or_else(|| anyhow::anyhow!("{death}"), bad_input));
        }
        let reports = operator.query_status(STATUS_TIMEOUT).await;
        let state = state_of(supervisor, operator.cluster.f, &reports);
        if state == State::Healthy {
            return Ok(());
        }
        let up = reports.iter().flatten().count();
        if supervisor.has_machines() && up < reports.len() {
            progress.show(format!("booting virtual machines: {up} of {} are up", reports.len()));
        }
        if started.elapsed() > supervisor.start_timeout() {
            bail!("not serving after {} s: {state}", supervisor.start_timeout().as_secs());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
