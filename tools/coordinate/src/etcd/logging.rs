//! What a front end logs: etcd's settings and `DIFATO_LOG` go in.
//!
//! A value that cannot be read gets a note and the default. It does not refuse the start, because
//! earlier releases ignored these settings, and a unit that has one must still start.

use std::time::Duration;

use guest_replica::log::{self, LevelFilter};

use super::sources::Sources;

/// Starts the log, and returns the duration above which a call gets a warning.
pub(super) fn start(sources: &Sources, default: Duration, notes: &mut Vec<String>) -> Duration {
    let level = level(sources).unwrap_or_else(|why| {
        notes.push(format!("{why}; logging at info"));
        LevelFilter::INFO
    });
    log::start_for_client(level);
    if level < LevelFilter::WARN {
        return Duration::MAX;
    }
    let Some(given) = sources.get("warning-unary-request-duration") else { return default };
    match given.time() {
        Some(Duration::ZERO) => default,
        Some(time) => time,
        None => {
            notes
                .push(given.invalid("expected a time such as 500ms, so it is ignored").to_string());
            default
        }
    }
}

/// etcd's setting wins over `DIFATO_LOG`, which may be meant for the servers on the same machine.
fn level(sources: &Sources) -> Result<LevelFilter, String> {
    let Some(given) = sources.get("log-level") else {
        return log::chosen_level().map_err(|why| why.to_string());
    };
    match &given.text().to_ascii_lowercase()[..] {
        "dpanic" | "panic" | "fatal" => Ok(LevelFilter::ERROR),
        "warning" => Ok(LevelFilter::WARN),
        name => name.parse().map_err(|_| {
            given.invalid("expected debug, info, warn, error, panic or fatal").to_string()
        }),
    }
}
