//! Writes the `tracing` events of a server process to standard error without blocking. If the
//! reader is too slow, lines are dropped and their number is reported.

use std::io::{self, Write};
use std::sync::{LazyLock, Mutex, PoisonError};

use nix::unistd::dup2_stderr;
use shared_registers::details::LEVEL_VARIABLE;
use shared_registers::lines::Lines;
pub use tracing::level_filters::LevelFilter;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// The crates whose events a client logs. Libraries for HTTP and TLS could show a token or a value.
const CLIENT_CRATES: [&str; 3] = ["client", "coordination_client", "coordination_etcd"];

/// `DIFATO_LOG` has an unknown value.
#[derive(Debug, thiserror::Error)]
#[error("{LEVEL_VARIABLE} is `{0}`; it can be error, warn, info, debug, trace or off")]
pub struct UnknownLevel(String);

/// `None` if no file descriptor was available. All lines are then lost.
static LINES: LazyLock<Option<Mutex<Lines>>> =
    LazyLock::new(|| Lines::new(io::stderr()).ok().map(Mutex::new));

/// Writes a line.
pub fn line(text: &str) {
    if let Some(lines) = &*LINES {
        lines.lock().unwrap_or_else(PoisonError::into_inner).write(text);
    }
}

/// Makes all later writes to stderr non-blocking. This includes the last message of a panic or of a
/// lost mapping.
pub fn never_wait() {
    if let Some(lines) = &*LINES {
        let _ = dup2_stderr(&lines.lock().unwrap_or_else(PoisonError::into_inner).to);
    }
}

/// Starts logging `tracing` events. Call this once.
pub fn start() -> Result<(), UnknownLevel> {
    let level = chosen_level()?;
    subscribe(level, Targets::new().with_default(level));
    Ok(())
}

/// The level that `DIFATO_LOG` asks for. It is `info` if the variable is not set, or is empty.
pub fn chosen_level() -> Result<LevelFilter, UnknownLevel> {
    match std::env::var(LEVEL_VARIABLE) {
        Ok(level) if !level.trim().is_empty() => {
            level.trim().parse().map_err(|_| UnknownLevel(level))
        }
        _ => Ok(LevelFilter::INFO),
    }
}

/// Starts the log of a client, if `level` asks for debug lines. At other levels a client's command
/// says in its own words what has gone wrong. Call this once.
pub fn start_for_client(level: LevelFilter) {
    if level >= LevelFilter::DEBUG {
        subscribe(level, CLIENT_CRATES.into_iter().map(|name| (name, level)).collect());
    }
}

fn subscribe(level: LevelFilter, targets: Targets) {
    tracing_subscriber::fmt()
        .with_writer(Events)
        .log_internal_errors(false)
        .with_ansi(false)
        .with_max_level(level)
        .with_target(false)
        .finish()
        .with(targets)
        .init();
}

/// Makes a writer for each event.
struct Events;

impl MakeWriter<'_> for Events {
    type Writer = Event;

    fn make_writer(&self) -> Event {
        Event { is_debug: false }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Event {
        Event { is_debug: *event.level() >= Level::DEBUG }
    }
}

/// Writes an event as one line.
struct Event {
    is_debug: bool,
}

impl Write for Event {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let text = text.trim_end_matches('\n');
        match &*LINES {
            Some(lines) if self.is_debug => {
                lines.lock().unwrap_or_else(PoisonError::into_inner).write_debug(text);
            }
            _ => line(text),
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
