//! Runs the guest's command in its own process group and reports how it exits. The group is killed
//! as a whole. The command dies with the guard, however the guard exits.

use std::ffi::OsString;
use std::fmt;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use protocol::limits::TICK_VARIABLE;

use crate::error::{CANNOT_RUN, GuardError};
use crate::process::{ParentError, Process, exit_with_parent, terminate};

/// The time between SIGTERM and SIGKILL.
const STOP: Duration = Duration::from_secs(5);

/// Replaces this process with the guest's command, which is killed when the guard exits. `guard` is
/// the pid of the guard, which must be the parent. Returns only on failure.
pub fn become_guest(guard: i32, command: &[OsString]) -> GuardError {
    match exit_with_parent(guard, Signal::SIGKILL) {
        Err(ParentError::Gone(guard)) => return GuardError::Parent(guard),
        Err(ParentError::System(error)) => {
            return GuardError::system("tie the guest to its guard")(error);
        }
        Ok(()) => {}
    }
    let source = Command::new(&command[0]).args(&command[1..]).exec();
    GuardError::CannotRun { program: command[0].display().to_string(), source }
}

/// A guest's process whose exit the guard has not yet seen. Dropping it kills the whole group:
/// a guest has no state that needs a graceful shutdown.
pub(crate) struct GuestProcess {
    group: Process,
    began: Instant,
}

/// How a guest ended by itself.
pub(crate) struct Ended {
    status: ExitStatus,
    pub(crate) lived: Duration,
}

impl Ended {
    /// Whether the command was missing or could not be executed.
    pub(crate) fn was_never_run(&self) -> bool {
        self.status.code() == Some(CANNOT_RUN.into())
    }
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ended by itself after {} ms ({})", self.lived.as_millis(), self.status)
    }
}

impl GuestProcess {
    /// Starts the command. Call this on the main thread, because the child dies with the *thread*
    /// that started it. An idle guest is to write a record once per `tick`.
    pub(crate) fn start(
        command: &[OsString],
        tick: Option<Duration>,
        stderr: &OwnedFd,
    ) -> Result<Self, GuardError> {
        let stderr = stderr.try_clone().map_err(GuardError::system("share stderr"))?;
        // This path names the running program, even if its file has been replaced.
        let mut guarded = Command::new("/proc/self/exe");
        guarded.args(["guarded", "--guard", &std::process::id().to_string(), "--"]).args(command);
        guarded.envs(tick.map(|tick| (TICK_VARIABLE, tick.as_millis().to_string())));
        let group = Process::spawn_group(guarded.stdin(Stdio::null()).stderr(stderr))
            .map_err(GuardError::system("start the guest"))?;
        Ok(GuestProcess { group, began: Instant::now() })
    }

    /// Returns how the process exited, or `None` if it is still running.
    pub(crate) fn ended(&mut self) -> Option<Ended> {
        let status = self.group.ended()?;
        // Its children may still be running.
        let _ = self.group.signal(Signal::SIGKILL);
        Some(Ended { status, lived: self.began.elapsed() })
    }

    /// Sends SIGTERM, and SIGKILL if the guest does not exit in time.
    pub(crate) fn stop(mut self) {
        terminate(vec![&mut self.group], STOP);
    }
}
