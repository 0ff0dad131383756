//! Checks that all servers are ready for a request that switches the cluster for good. Status
//! reports go in. A refusal comes out that names the first server that is not ready.
//!
//! A server of an older release would execute other requests than the rest from the switch on.

use std::path::Path;

use anyhow::{Result, anyhow};
use protocol::messages::Status;
use shared_registers::cluster::{Paths, Retired};

use crate::error::bad_input;
use crate::health::{STATUS_TIMEOUT, check_with_progress, finding, is_verified, not_serving};
use crate::session::Operator;

/// Asks all servers, and returns whether all have switched already. `has_switched` says that of one
/// server, or why it is not ready, in words that "all servers first" completes. A retired server
/// need not answer.
pub(crate) async fn all_have_switched(
    operator: &Operator,
    dir: &Path,
    has_switched: impl Fn(&Status) -> Result<bool, String>,
) -> Result<bool> {
    let (retired, mut all) = (Retired::load(&Paths::new(dir))?.retired, true);
    for (id, report) in (0..).zip(operator.query_status(STATUS_TIMEOUT).await) {
        let switched = match &report {
            Ok(status) if is_verified(status) => has_switched(status),
            _ if retired.iter().any(|it| it.id == id) => continue,
            Ok(_) => Err("has no host agent; start and upgrade".to_owned()),
            Err(why) => Err(format!("does not answer ({why}); start and upgrade")),
        };
        all &= switched.map_err(|why| {
            bad_input(format!("nothing was changed, because server {id} {why} all servers first"))
        })?;
    }
    Ok(all)
}

/// Fails unless the cluster in `dir` orders requests. Returns clauses on the servers that are out.
pub async fn check_ready(dir: &Path) -> Result<Vec<String>> {
    let (reports, orders, progress) =
        check_with_progress(&Operator::load(dir)?, STATUS_TIMEOUT).await;
    orders
        .map_err(|why| anyhow!("nothing was changed, because the cluster is not ready: {why}"))?;
    let mut problems = not_serving(&reports);
    problems.extend(progress.problems());
    Ok(finding::clauses(problems.iter().map(|problem| &problem.why)))
}
