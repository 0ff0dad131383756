//! Reports outages while a client command waits.
//!
//! The client's connection state and the servers' status go in. A line on stderr comes out when too
//! few servers are reachable, when they answer but cannot order requests, or when other processes
//! with the same key are in the way. An outage is reported again when its cause changes, because
//! the remedy changes with it.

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
    let mut outage = Outage::default();
    let mut key_trouble = None;
    while let Some(reach) = reach().await {
        if let Some(trouble) = reach.key_trouble().filter(|it| key_trouble.as_ref() != Some(it)) {
            output::eprint(&format!("{}; retrying", key_trouble.insert(trouble)));
        }
        if reach.is_enough() {
            if std::mem::take(&mut outage).reported.is_some() {
                output::eprint(&format!("{reach}; that is enough again"));
            }
            if let Some(orders) = &mut orders {
                orders.check_if_due().await;
            }
        } else if outage.is_news(reach.to_string(), Instant::now()) {
            output::eprint(&format!("{reach}; retrying"));
        }
        sleep(POLL_INTERVAL).await;
    }
    pending().await
}

/// A time in which too few servers are connected.
#[derive(Default)]
struct Outage {
    /// The cause at the last look. The time is when the outage began, or after the first report,
    /// when this cause did.
    seen: Option<(String, Instant)>,
    reported: Option<String>,
}

impl Outage {
    /// Takes the present cause, and returns whether to report it.
    fn is_news(&mut self, cause: String, now: Instant) -> bool {
        let (seen, since) = self.seen.get_or_insert_with(|| (cause.clone(), now));
        // The first report waits only for the outage to last. A later one waits for its cause to
        // last, so that causes which take turns do not flood stderr.
        if *seen != cause && self.reported.is_some() {
            *since = now;
        }
        seen.clone_from(&cause);
        let is_news = now - *since >= UNREACHED && self.reported.as_ref() != Some(&cause);
        if is_news {
            self.reported = Some(cause);
        }
        is_news
    }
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
    /// The lines for `last_seen` and `reported`, which name the cause.
    last_line: String,
    reported_line: String,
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
            last_line: String::new(),
            reported_line: String::new(),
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
        let has_new_cause =
            health == Health::CannotOrder && line == self.last_line && line != self.reported_line;
        if (is_certain && health != self.reported) || has_new_cause {
            output::eprint(&line);
            self.reported = health;
            self.reported_line.clone_from(&line);
        }
        self.last_seen = health;
        self.last_line = line;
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is the cause at one look. Returns the causes that are reported.
    fn reported(causes: &str) -> String {
        let (mut outage, start) = (Outage::default(), Instant::now());
        let looks = (0..).zip(causes.chars());
        let news = looks.filter(|(look, cause)| {
            outage.is_news(cause.to_string(), start + POLL_INTERVAL * *look)
        });
        news.map(|(_, cause)| cause).collect()
    }

    #[test]
    fn each_lasting_cause_is_reported_once() {
        assert_eq!(reported("aaa"), "");
        assert_eq!(reported("aaaaaaaabbbbbbbbaaaa"), "aba");
        assert_eq!(reported("abababababab"), "b");
    }
}
