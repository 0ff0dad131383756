//! Decides when the next server may restart. Status reports go in.

use std::time::{Duration, Instant};

use shared_registers::ids::ServerId;
use tokio::time::sleep;

use crate::health;
use crate::health::{STATUS_TIMEOUT, StatusReport, usage};
use crate::session::Operator;

/// How long all servers must serve before the next one restarts.
const STEADY: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Why no server may be stopped now.
pub(crate) fn trouble(f: usize, reports: &[StatusReport]) -> Option<String> {
    let away = health::not_serving(reports);
    if !away.is_empty() {
        return Some(health::describe(&away));
    }
    health::can_order(f, reports).err().map(|why| why.to_string())
}

/// Asks all servers. Fails with the reason if none may be stopped now, also if one is stuck.
pub(crate) async fn check(operator: &Operator) -> Result<Vec<StatusReport>, String> {
    let (reports, _, progress) = health::check_with_progress(operator, STATUS_TIMEOUT).await;
    let stuck = Some(health::describe(&progress.problems())).filter(|line| !line.is_empty());
    trouble(operator.cluster.f, &reports).or(stuck).map_or(Ok(reports), Err)
}

/// Waits until all servers serve, and server `id` has delivered as much as before its restart.
pub(crate) async fn await_serving(
    operator: &Operator,
    id: ServerId,
    before: &[StatusReport],
    patience: Duration,
) -> Result<Vec<StatusReport>, String> {
    // A liar cannot raise this above what a correct server has.
    let said = before.iter().flatten().map(|it| it.delivered.0);
    let delivered = usage::reached(operator.cluster.f, said).unwrap_or(0);
    let (began, mut since) = (Instant::now(), None);
    loop {
        let reports = operator.query_status(STATUS_TIMEOUT).await;
        let lags = reports[id.index()].as_ref().is_ok_and(|it| it.delivered.0 < delivered);
        let lags = lags.then(|| format!("server {id} has not caught up"));
        match trouble(operator.cluster.f, &reports).or(lags) {
            None if since.get_or_insert_with(Instant::now).elapsed() >= STEADY => {
                return Ok(reports);
            }
            None => {}
            Some(why) if began.elapsed() > patience => {
                return Err(format!("after {}, {why}", humantime::format_duration(patience)));
            }
            Some(_) => since = None,
        }
        sleep(LOOK_EVERY).await;
    }
}
