//! Runs the guest's command in its own process group and reports how it exits. The group is killed
//! as a whole. The command dies with the guard, however the guard exits.

use std::ffi::OsString;
use std::fmt;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::prctl;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, getppid};

use crate::error::{CANNOT_RUN, GuardError};

/// The time between SIGTERM and SIGKILL.
const STOP: Duration = Duration::from_secs(5);

/// Replaces this process with the guest's command, which is killed when the guard exits. `guard` is
/// the pid of the guard, which must be the parent. Returns only on failure.
pub fn become_guest(guard: i32, command: &[OsString]) -> GuardError {
    if let Err(error) = prctl::set_pdeathsig(Signal::SIGKILL) {
        return GuardError::system("tie the guest to its guard")(error);
    }
    // The guard may have exited before the death signal was set.
    if getppid() != Pid::from_raw(guard) {
        return GuardError::Parent(guard);
    }
    let source = Command::new(&command[0]).args(&command[1..]).exec();
    GuardError::CannotRun { program: command[0].display().to_string(), source }
}

/// A guest's process whose exit the guard has not yet seen.
pub(crate) struct Process {
    child: Child,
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

impl Process {
    /// Starts the command. Call this on the main thread, because the child dies with the *thread*
    /// that started it.
    pub(crate) fn start(command: &[OsString], stderr: &OwnedFd) -> Result<Process, GuardError> {
        let stderr = stderr.try_clone().map_err(GuardError::system("share stderr"))?;
        // This path names the running program, even if its file has been replaced.
        let child = Command::new("/proc/self/exe")
            .args(["guarded", "--guard", &std::process::id().to_string(), "--"])
            .args(command)
            .stdin(Stdio::null())
            .stderr(stderr)
            .process_group(0)
            .spawn()
            .map_err(GuardError::system("start the guest"))?;
        Ok(Process { child, began: Instant::now() })
    }

    /// Returns how the process exited, or `None` if it is still running.
    pub(crate) fn ended(&mut self) -> Option<Ended> {
        let status = self.child.try_wait().ok().flatten()?;
        // Its children may still be running.
        self.signal(Signal::SIGKILL);
        Some(Ended { status, lived: self.began.elapsed() })
    }

    /// Sends SIGTERM, and SIGKILL if the guest does not exit in time.
    pub(crate) fn stop(mut self) {
        self.signal(Signal::SIGTERM);
        let start = Instant::now();
        while self.ended().is_none() && start.elapsed() < STOP {
            thread::sleep(Duration::from_millis(10));
        }
    }

    fn signal(&self, signal: Signal) {
        // The group exists until its leader is reaped and all other members have exited.
        let _ = killpg(Pid::from_raw(self.child.id() as i32), signal);
    }
}

impl Drop for Process {
    /// Kills the whole group. A guest has no state that needs a graceful shutdown.
    fn drop(&mut self) {
        self.signal(Signal::SIGKILL);
        let _ = self.child.wait();
    }
}
