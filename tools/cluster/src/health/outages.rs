//! Reports outages while a client command waits.
//!
//! The client's connection state and the servers' status go in. A line on stderr comes out when too
//! few servers are reachable, when they answer but cannot order requests, or when other processes
//! with the same key are in the way.

use std::future::pending;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::{Client, Reach};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::health::STATUS_TIMEOUT;
use crate::session::Operator;
use crate::{health, output};

/// How often to check that enough servers are connected.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long too few servers may be connected before that is reported.
const UNREACHED: Duration = Duration::from_secs(3);
/// How often to query the servers' status.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);

/// Reports when too few servers are connected for a while, and when enough are back. If `dir` has
/// the operator's keys, also reports when the cluster cannot order. Never returns.
pub async fn report(client: &Client, dir: &Path) {
    report_with(async || client.reach().await.ok(), dir).await
}

/// Like [`report`], for any client. `reach` returns `None` once the client is closed.
pub async fn report_with<T>(reach: impl AsyncFn() -> Option<Reach>, dir: &Path) -> T {
    let mut orders = HealthMonitor::new(dir);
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

/// What a round of status queries shows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Health {
    Orders,
    CannotOrder,
    /// The folder's files do not fit the servers.
    Unknown,
}

/// Tracks whether the cluster can order requests, using status queries.
struct HealthMonitor {
    dir: PathBuf,
    operator: Operator,
    ask_at: Instant,
    last_seen: Health,
    reported: Health,
}

impl HealthMonitor {
    /// Returns `None` if `dir` lacks the operator's keys.
    fn new(dir: &Path) -> Option<HealthMonitor> {
        Some(HealthMonitor {
            dir: dir.to_owned(),
            operator: Operator::load(dir).ok()?,
            ask_at: Instant::now() + STATUS_INTERVAL,
            last_seen: Health::Orders,
            reported: Health::Orders,
        })
    }

    /// Runs a check if one is due, and reports a change. A single failure is not reported.
    async fn check_if_due(&mut self) {
        if Instant::now() < self.ask_at {
            return;
        }
        if self.last_seen != Health::Orders {
            self.reload().await;
        }
        let (health, line) = self.check().await;
        let is_certain = health == Health::Orders || health == self.last_seen;
        if is_certain && health != self.reported {
            output::eprint(&line);
            self.reported = health;
        }
        self.last_seen = health;
        self.ask_at = Instant::now() + if is_certain { STATUS_INTERVAL } else { POLL_INTERVAL };
    }

    /// Learns of new keys and servers. While the folder is unreadable, the old ones stay.
    async fn reload(&mut self) {
        let dir = self.dir.clone();
        // It looks up host names, which must not hold up the renewal of a lease.
        if let Ok(Ok(operator)) = spawn_blocking(move || Operator::load(&dir)).await {
            self.operator = operator;
        }
    }

    /// Queries the servers. Returns the result, and the line that reports it.
    async fn check(&self) -> (Health, String) {
        let (reports, orders) = health::check(&self.operator, STATUS_TIMEOUT).await;
        let errors = reports.iter().filter_map(|report| report.as_ref().err());
        let mismatches = errors.filter(|error| error.is_mismatch()).count();
        // Servers that have left the cluster do not answer at all.
        if mismatches > reports.iter().flatten().count() {
            let line = "cannot check this cluster's health: keys/operator.key or cluster.toml is \
                        out of date; copy the new ones";
            return (Health::Unknown, line.to_owned());
        }
        match orders {
            Ok(()) if self.reported == Health::Unknown => {
                (Health::Orders, "the new files work, and this cluster orders requests".to_owned())
            }
            Ok(()) => (Health::Orders, "this cluster orders requests again".to_owned()),
            Err(why) => (Health::CannotOrder, format!("this cluster cannot order requests: {why}")),
        }
    }
}
