//! Reports outages while a client command waits.
//!
//! The client's connection state and the servers' status go in. A line on stderr comes out when too
//! few servers are reachable, when they answer but cannot order requests, or when other processes
//! with the same key are in the way.

use std::future::pending;
use std::path::Path;
use std::time::Duration;

use client::{Client, Reach};
use tokio::time::{Instant, sleep};

use crate::session::Operator;
use crate::{health, output};

/// How often to check that enough servers are connected.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long too few servers may be connected before that is reported.
const UNREACHED: Duration = Duration::from_secs(3);
/// How often to query the servers' status.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);
/// The time limit for a status query.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Reports when too few servers are connected for a while, and when enough are back. If `dir` has
/// the operator's keys, also reports when the cluster cannot order. Never returns.
pub async fn report(client: &Client, dir: &Path) {
    report_with(async || client.reach().await.ok(), dir).await
}

/// Like [`report`], for any client. `reach` returns `None` once the client is closed.
pub async fn report_with<T>(reach: impl AsyncFn() -> Option<Reach>, dir: &Path) -> T {
    let mut orders = Operator::load(dir).ok().map(HealthMonitor::new);
    let (mut enough, mut reported) = (Instant::now(), false);
    let mut key_trouble = None;
    while let Some(reach) = reach().await {
        if let Some(trouble) = reach.key_trouble().filter(|it| key_trouble.as_ref() != Some(it)) {
            output::eprint(&format!("{}; retrying", key_trouble.insert(trouble)));
        }
        if reach.is_enough() {
            if std::mem::take(&mut reported) {
                output::eprint(&format!("{reach}; that is enough again"));
            }
            if let Some(orders) = &mut orders {
                orders.check_if_due().await;
            }
            enough = Instant::now();
        } else if !reported && enough.elapsed() >= UNREACHED {
            reported = true;
            output::eprint(&format!("{reach}; retrying"));
        }
        sleep(POLL_INTERVAL).await;
    }
    pending().await
}

/// Tracks whether the cluster can order requests, using status queries.
struct HealthMonitor {
    operator: Operator,
    ask_at: Instant,
    /// The number of consecutive failed checks. A single failure is not reported.
    troubles: u32,
}

impl HealthMonitor {
    fn new(operator: Operator) -> HealthMonitor {
        HealthMonitor { operator, ask_at: Instant::now() + STATUS_INTERVAL, troubles: 0 }
    }

    /// Runs a check if one is due, and reports a change.
    async fn check_if_due(&mut self) {
        if Instant::now() < self.ask_at {
            return;
        }
        let (_, orders) = health::check(&self.operator, STATUS_TIMEOUT).await;
        match orders {
            Ok(()) => {
                if std::mem::take(&mut self.troubles) > 1 {
                    output::eprint("this cluster orders requests again");
                }
            }
            Err(trouble) => {
                self.troubles = self.troubles.saturating_add(1);
                if self.troubles == 2 {
                    output::eprint(&format!("this cluster cannot order requests: {trouble}"));
                }
            }
        }
        self.ask_at =
            Instant::now() + if self.troubles == 1 { POLL_INTERVAL } else { STATUS_INTERVAL };
    }
}
