//! Logs the refusals by limits. Errors and their requests go in, and lines for the operator come
//! out.
//!
//! etcd's errors do not say which limit was met, so an error carries its [`Limit`] as its source.

pub(crate) mod key;

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::{Arc, Mutex};

use coordination_client::Refusal;
use coordination_client::failure::{Capacity, Measure};
use coordination_client::limits::{LARGE_ENTRY_BYTES, MAX_SPACE_BYTES};
use tokio::time::Instant;
use tonic::Status;

use crate::limits::{
    BODY_TIMEOUT, LOGGED_KEY_BYTES, LOGGED_REFUSALS, MAX_JSON_BYTES, MAX_READ_BYTES,
    STREAM_QUEUE_BYTES, WAITING_PASSWORDS, WARNING_INTERVAL,
};
use crate::{Options, locked};

/// The limit that has refused a request.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.name())]
pub(crate) enum Limit {
    /// A size that the service knows too, with its largest value.
    Size(Measure, u64),
    Full(Capacity, u64),
    Json,
    BodyTime,
    Read,
    Calls(usize),
    Connections,
    Memory,
    Queue,
    Logins,
    Watches,
}

impl Limit {
    /// Makes this limit the cause of an error.
    pub(crate) fn causes(self, error: impl Into<Status>) -> Status {
        let mut error = error.into();
        error.set_source(Arc::new(self));
        error
    }

    fn name(&self) -> &'static str {
        match self {
            Limit::Size(Measure::Request, _) | Limit::Json => "request",
            Limit::Size(Measure::Reply, _) => "reply",
            Limit::Size(Measure::Key, _) => "key",
            Limit::Size(Measure::Entry, _) => "entry",
            Limit::Size(Measure::Operations, _) => "operations",
            Limit::Size(Measure::Steps, _) => "steps",
            Limit::Size(Measure::Depth, _) => "depth",
            Limit::Size(Measure::Examined, _) => "examined",
            Limit::Size(Measure::Ttl, _) => "ttl",
            Limit::Full(Capacity::Space, _) => "space",
            Limit::Full(Capacity::Share, _) => "share",
            Limit::Full(Capacity::Service, _) => "service",
            Limit::Full(Capacity::Leases, _) => "leases",
            Limit::Size(..) | Limit::Full(..) => "other",
            Limit::BodyTime => "body_time",
            Limit::Read => "read",
            Limit::Calls(_) => "calls",
            Limit::Connections => "connections",
            Limit::Memory => "memory",
            Limit::Queue => "queue",
            Limit::Logins => "logins",
            Limit::Watches => "watches",
        }
    }

    /// What was exceeded, and how to raise it.
    pub(crate) fn explain(&self, space: &str) -> String {
        let change =
            |flag| format!("raise it with `difato space change {space} --client 0 {flag} SIZE`");
        let fixed = |what: String| format!("{what}; this limit is fixed");
        match *self {
            Limit::Size(Measure::Entry, most) if most < LARGE_ENTRY_BYTES => {
                let how = change("--max-entry-bytes");
                format!("the value and its key exceed the limit of {most} bytes; {how}")
            }
            Limit::Full(Capacity::Space, most) if most >= MAX_SPACE_BYTES => {
                fixed(format!("the space is full at {most} bytes; delete keys"))
            }
            Limit::Full(Capacity::Space, most) => {
                format!("the space is full at {most} bytes; delete keys, or {}", change("--bytes"))
            }
            Limit::Full(Capacity::Share, most) => format!(
                "this client's share of the space is full at {most} bytes; delete keys, or {}",
                change("--per-client")
            ),
            Limit::Full(what @ Capacity::Service, most) => Refusal::Full(what, most).to_string(),
            Limit::Size(what @ Measure::Operations, most) => {
                format!("{}; --max-txn-ops raises the limit", Refusal::TooLarge(what, most))
            }
            Limit::Size(what, most) => fixed(Refusal::TooLarge(what, most).to_string()),
            Limit::Full(what, most) => fixed(Refusal::Full(what, most).to_string()),
            Limit::Json => {
                fixed(format!("the request has more than {MAX_JSON_BYTES} bytes of JSON"))
            }
            Limit::BodyTime => fixed(format!(
                "the request took over {BODY_TIMEOUT:?} to arrive, or stalled while others waited"
            )),
            Limit::Read => fixed(format!("the request reads more than {MAX_READ_BYTES} bytes")),
            Limit::Calls(most) => format!("{most} calls are open; raise --memory-budget"),
            Limit::Connections => {
                "too many connections are open; raise `ulimit -n` or --memory-budget".into()
            }
            Limit::Memory => "unanswered requests fill their memory; raise --memory-budget".into(),
            Limit::Queue => fixed(format!("{STREAM_QUEUE_BYTES} bytes wait in this stream")),
            Limit::Logins => fixed(format!(
                "the caller's address has its share of the passwords that wait to be hashed, at \
                 most {WAITING_PASSWORDS}"
            )),
            Limit::Watches => "watches fill their memory; raise --memory-budget".into(),
        }
    }
}

/// The refusals by one limit.
struct Count {
    all: u64,
    /// When the present interval began, and the refusals since then.
    since: Instant,
    recent: u64,
}

/// Each limit has a rate of its own, so that none hides another.
pub(crate) struct Refusals {
    counts: Mutex<BTreeMap<&'static str, Count>>,
    space: String,
    warn: fn(&str),
}

impl Refusals {
    pub(crate) fn new(options: &Options) -> Refusals {
        Refusals { counts: Mutex::default(), space: options.space.clone(), warn: options.warn }
    }

    /// Logs an error if a limit has caused it.
    pub(crate) fn note(&self, error: &Status, method: &str, key: impl FnOnce() -> Option<Vec<u8>>) {
        let Some(limit) = error.source().and_then(|it| it.downcast_ref::<Limit>()) else { return };
        let now = Instant::now();
        self.end_intervals(now);
        let mut counts = locked(&self.counts);
        let count = counts.entry(limit.name()).or_insert(Count { all: 0, since: now, recent: 0 });
        if count.recent == 0 {
            count.since = now;
        }
        count.all += 1;
        count.recent += 1;
        if count.recent <= LOGGED_REFUSALS {
            let key = key().map_or_else(String::new, |key| format!(" of key {}", quoted(&key)));
            let why = limit.explain(&self.space);
            (self.warn)(&format!("refused {method}{key}: {why}"));
        }
    }

    /// Says how many refusals were left out of the intervals that are over.
    pub(crate) fn end_intervals(&self, now: Instant) {
        for (name, count) in locked(&self.counts).iter_mut() {
            if now >= count.since + WARNING_INTERVAL {
                let left_out = std::mem::take(&mut count.recent).saturating_sub(LOGGED_REFUSALS);
                if left_out > 0 {
                    (self.warn)(&format!("the limit `{name}` refused {left_out} more, not logged"));
                }
            }
        }
    }

    /// The refusals so far, by the name of their limit.
    pub(crate) fn totals(&self) -> Vec<(&'static str, u64)> {
        locked(&self.counts).iter().map(|(name, count)| (*name, count.all)).collect()
    }
}

/// A key or a name is any bytes, and must not forge a line or fill the log.
pub(crate) fn quoted(key: impl AsRef<[u8]>) -> String {
    let key = key.as_ref();
    let shown = &key[..key.len().min(LOGGED_KEY_BYTES)];
    format!("\"{}\"{}", shown.escape_ascii(), if shown.len() < key.len() { "..." } else { "" })
}

#[cfg(test)]
mod tests;
