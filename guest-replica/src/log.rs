//! Writes the `tracing` events of a server process to standard error without blocking. If the
//! reader is too slow, lines are dropped and their number is reported.

use std::io::{self, Write};
use std::sync::{LazyLock, Mutex, PoisonError};

use nix::unistd::dup2_stderr;
use shared_registers::lines::Lines;
use tracing::level_filters::LevelFilter;

/// Sets how much is logged: `error`, `warn`, `info`, `debug`, `trace` or `off`.
const LEVEL_VARIABLE: &str = "DIFATO_LOG";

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
    let level = match std::env::var(LEVEL_VARIABLE) {
        Ok(level) => level.parse().map_err(|_| UnknownLevel(level))?,
        Err(_) => LevelFilter::INFO,
    };
    tracing_subscriber::fmt()
        .with_writer(|| Events)
        .log_internal_errors(false)
        .with_ansi(false)
        .with_max_level(level)
        .with_target(false)
        .init();
    Ok(())
}

/// Writes each event as one line.
struct Events;

impl Write for Events {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        line(String::from_utf8_lossy(event).trim_end_matches('\n'));
        Ok(event.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
