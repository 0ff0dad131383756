//! The guard runs one server of a cluster. A server has a trusted *host agent*, which keeps the
//! replicated logs, and a *guest*, which faces the network and may be taken over by an attacker.
//! The guard keeps the guest behind a *wall*: a sandbox or a virtual machine.
//!
//! A cluster of `2f + 1` servers tolerates `f` compromised guests, and an attacker with enough time
//! would get more. So the guard replaces its guest with a clean one in the server's *turn* of a
//! schedule (proactive rejuvenation), and when the guest exits or hangs. It does so at once when
//! the guest is *convicted*: `f + 1` servers report its invalid proposal.
//!
//! The guard is trusted like the host agent. It decides on turns and convictions by the clock and
//! the *read file*, the host's copy of all logs, which no guest can write. So a guest cannot delay
//! its own turn.
//!
//! | module | job |
//! |---|---|
//! | `foreground` | runs one server until a signal |
//! | [`settings`], [`units`] | `server.toml` and the command line |
//! | [`server`], `slot` | restarts and replaces the processes of a server |
//! | `started`, [`report`] | whether a server has started, and which wall it has |
//! | [`replacement`], `turns`, `watch` | when a guest is replaced, without I/O |
//! | `silence`, `host_hangs` | when a process hangs |
//! | `observer` | gives these the real clocks and files |
//! | [`notice`] | what the status says about replacements |
//! | `registers`, [`read_file`] | access to the register files |
//! | [`launch`], [`process`] | child processes that do not outlive their owner |
//! | [`program_note`] | which program may run on a server's data |
//! | [`sandbox`] | the wall around a guest process |
//! | [`machine`] | the wall around a guest in a virtual machine |
//! | [`opener`], `places` | the files and sockets of a guest |
//! | `error`, [`limits`] | errors and exit codes; times and bounds |

#![forbid(unsafe_code)]

mod error;
mod foreground;
mod host_hangs;
pub mod launch;
pub mod limits;
pub mod machine;
pub mod notice;
mod observer;
pub mod opener;
mod places;
pub mod process;
pub mod program_note;
pub mod read_file;
mod registers;
pub mod replacement;
pub mod report;
pub mod sandbox;
pub mod server;
pub mod settings;
mod silence;
mod slot;
mod started;
mod turns;
pub mod units;
mod watch;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

pub use error::GuardError;
pub use foreground::{ServerOptions, notify_systemd, run, run_server, switching};
pub use launch::become_command;

/// The options of a guard.
pub struct Options {
    /// The cluster's folder.
    pub dir: PathBuf,
    /// The id of the server whose guest the guard runs.
    pub id: u16,
    /// The guest is replaced once per period. `None` disables scheduled replacement.
    pub rejuvenate: Option<Duration>,
    /// Whether the operator accepts a command that may give the guest no wall.
    pub no_sandbox: bool,
    /// The command that runs the guest from a clean image: a program and its arguments.
    pub command: Vec<OsString>,
}

/// The severity of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Normal operation.
    Info,
    /// A problem that an operator may want to fix.
    Warn,
}

/// Receives log lines.
pub type Log<'a> = dyn FnMut(Level, &str) + 'a;

/// Formats a log line with its time and level. Scripts may match the labels, so they must stay.
pub fn log_line(level: Level, text: &str) -> String {
    let now = humantime::format_rfc3339_micros(SystemTime::now());
    format!("{now}  {} {text}", if level == Level::Warn { "WARN" } else { "INFO" })
}
