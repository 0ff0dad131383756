//! The guard runs the guest of one server on its host. It replaces the guest with a clean one on a
//! schedule (proactive rejuvenation), and when the guest exits. It does so at once when the guest
//! is *convicted*: `f + 1` servers report that it made an invalid proposal.
//!
//! The inputs are the clock and the read file, which only hosts write. The guard only starts and
//! kills processes. It is trusted like the host agent, but nothing depends on it. A guest has no
//! control over when it is replaced.
//!
//! | module | job |
//! |---|---|
//! | `turns` | the rejuvenation schedule |
//! | `watch` | finds active and convicted guests in the read file |
//! | [`read_file`] | read-only access to that file |
//! | `life` | starts and kills the guest's processes |
//! | [`process`] | child processes that do not outlive their owner |
//! | `error` | errors and exit codes |

#![forbid(unsafe_code)]

mod error;
mod life;
pub mod process;
pub mod read_file;
mod turns;
mod watch;

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;
use shared_registers::words::explain_bus_errors;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

pub use error::GuardError;
pub use life::become_guest;
use life::{Ended, GuestProcess};
use turns::Turns;
use watch::Watch;

/// How often the guard checks the guest and the read file.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The minimum length of a turn. A guest needs part of its turn to restart.
const MIN_TURN: Duration = Duration::from_secs(1);
/// The delay before restarting a guest that exited. It doubles if the guest soon exits again.
const PAUSE: Duration = Duration::from_millis(250);
/// The maximum restart delay.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The restart delay is reset after a guest has run this long.
const SETTLED: Duration = Duration::from_secs(60);

/// The options of a guard.
pub struct Options {
    /// The cluster's folder.
    pub dir: PathBuf,
    /// The id of the server whose guest it runs.
    pub id: u16,
    /// The guest is replaced once per period. `None` disables scheduled replacement.
    pub rejuvenate: Option<Duration>,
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
type Log<'a> = dyn FnMut(Level, &str) + 'a;

/// Guards a guest until SIGTERM or SIGINT. The guest's standard error goes to `stderr`.
///
/// Call this on the main thread. The program must run [`become_guest`] when it is started with
/// `guarded --guard PID -- COMMAND`.
pub fn run(options: &Options, stderr: OwnedFd, log: &mut Log<'_>) -> Result<(), GuardError> {
    explain_bus_errors().map_err(GuardError::system("handle SIGBUS"))?;
    let paths = Paths::new(&options.dir);
    let cluster = Cluster::load(&paths)?;
    let (me, _) = cluster.server(options.id)?;
    let turns = match options.rejuvenate {
        Some(period) => {
            let servers = cluster.n();
            let turns = Turns::new(me, servers, period, wall());
            Some(turns.ok_or(GuardError::Period { period, servers: servers as u32 })?)
        }
        None => None,
    };
    let signals = Signals::new([SIGTERM, SIGINT]).map_err(GuardError::system("catch signals"))?;
    let watch = Watch::new(cluster.geometry(me), cluster.f, paths.read_file(me));
    let (due, pause, command) = (Instant::now(), PAUSE, &options.command[..]);
    let (f, has_run, back) = (cluster.f, false, None);
    let process = None;
    let guard =
        Guard { me, f, turns, watch, process, due, pause, has_run, command, stderr, back, log };
    guard.serve(signals)
}

struct Guard<'a> {
    me: ServerId,
    f: usize,
    turns: Option<Turns>,
    watch: Watch,
    /// The guest's process. `None` while the guard waits to restart it.
    process: Option<GuestProcess>,
    /// When the next guest starts.
    due: Instant,
    /// The next restart delay.
    pause: Duration,
    /// Whether a guest has run before.
    has_run: bool,
    command: &'a [OsString],
    /// The guest's standard error. The guest may rely on blocking writes.
    stderr: OwnedFd,
    /// When the guest was last started. Cleared when its first record appears.
    back: Option<Instant>,
    log: &'a mut Log<'a>,
}

impl Guard<'_> {
    fn serve(mut self, mut signals: Signals) -> Result<(), GuardError> {
        while signals.pending().next().is_none() {
            self.watch.refresh(Instant::now());
            self.log_if_active();
            let ended = self.process.as_mut().and_then(GuestProcess::ended);
            if let Some(term) = self.watch.convicted() {
                self.replace(&format!("f + 1 servers report its invalid proposal in term {term}"))?;
            } else if let Some(ended) = ended {
                self.schedule_restart(&ended)?;
            } else if self.process.is_none() && Instant::now() >= self.due {
                self.start_guest()?;
            } else {
                self.take_turn()?;
            }
            thread::sleep(POLL_INTERVAL);
        }
        if let Some(process) = self.process {
            process.stop();
        }
        (self.log)(Level::Info, &format!("guest {} stopped", self.me));
        Ok(())
    }

    /// Replaces the guest in its turn, if enough other guests are active. A silent guest counts as
    /// inactive, so an idle cluster ticks (L3). Otherwise it could lose the in-memory state of one
    /// guest after another. The check is repeated throughout the first half of the turn.
    fn take_turn(&mut self) -> Result<(), GuardError> {
        let Some(turns) = &mut self.turns else { return Ok(()) };
        let since = Instant::now().checked_sub(turns.since_all_are_back(wall()));
        let away = self.watch.away(since);
        // At most f guests may be away, including this one.
        if turns.due(wall()) && away.count() < self.f {
            turns.mark_taken(wall());
            return self.replace("it is its turn");
        }
        if turns.missed(wall()) {
            let me = self.me;
            let line = format!("guest {me} was not replaced in its turn: {away} may be down");
            (self.log)(Level::Warn, &line);
        }
        Ok(())
    }

    fn replace(&mut self, why: &str) -> Result<(), GuardError> {
        let line = format!("guest {} is replaced by a clean one: {why}", self.me);
        (self.log)(Level::Info, &line);
        (self.pause, self.has_run) = (PAUSE, true);
        self.process = None;
        self.start_guest()
    }

    fn schedule_restart(&mut self, ended: &Ended) -> Result<(), GuardError> {
        if !self.has_run && ended.was_never_run() {
            let program = self.command[0].display().to_string();
            return Err(GuardError::NeverRan { program });
        }
        self.has_run = true;
        let pause = if ended.lived > SETTLED { PAUSE } else { self.pause };
        let (me, ms) = (self.me, pause.as_millis());
        (self.log)(Level::Warn, &format!("guest {me} {ended}; restarting it in {ms} ms"));
        (self.process, self.due) = (None, Instant::now() + pause);
        self.pause = (pause * 2).min(LONGEST_PAUSE);
        Ok(())
    }

    fn start_guest(&mut self) -> Result<(), GuardError> {
        let tick = self.turns.as_ref().map(Turns::tick);
        self.process = Some(GuestProcess::start(self.command, tick, &self.stderr)?);
        self.back = Some(Instant::now());
        Ok(())
    }

    fn log_if_active(&mut self) {
        if let Some(since) = self.back.filter(|since| self.watch.wrote(self.me) > Some(*since)) {
            let (me, ms) = (self.me, since.elapsed().as_millis());
            (self.log)(Level::Info, &format!("guest {me} is active again after {ms} ms"));
            self.back = None;
        }
    }
}

/// The system's wall-clock time. The hosts' clocks only have to differ by less than half a turn.
fn wall() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}
