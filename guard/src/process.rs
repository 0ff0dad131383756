//! Child processes that do not outlive their owner. An orphan would keep its ports and file locks,
//! and so block the next start. The guard, `cluster up`, the benchmarks and the tests all start
//! their children here.
//!
//! A [`Process`] is killed when it is dropped. If its owner is killed instead, nothing is dropped,
//! so the child calls [`exit_with_parent`].
//!
//! Once a child is reaped, the kernel may give its id to another process. From then on, signals go
//! only to the child's process group, if it has one of its own.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getppid};

/// How often [`terminate`] checks whether the processes have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A child process. Dropping it kills it and waits for it.
pub struct Process {
    child: Child,
    /// Whether signals go to the whole process group that the child leads.
    signals_group: bool,
    /// Set once the child is reaped. Another process may then get its id.
    status: Option<ExitStatus>,
}

impl Process {
    /// Starts a command.
    pub fn spawn(command: &mut Command) -> io::Result<Process> {
        Ok(Process { child: command.spawn()?, signals_group: false, status: None })
    }

    /// Starts a command in a process group of its own. Every signal goes to the whole group.
    pub(crate) fn spawn_group(command: &mut Command) -> io::Result<Process> {
        let child = command.process_group(0).spawn()?;
        Ok(Process { child, signals_group: true, status: None })
    }

    /// As [`Self::spawn_group`], for a command that starts a session, and so a group, by itself.
    pub(crate) fn spawn_session(command: &mut Command) -> io::Result<Process> {
        Ok(Process { child: command.spawn()?, signals_group: true, status: None })
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Takes the pipe to the standard input, if the command asked for one.
    pub fn take_stdin(&mut self) -> Option<ChildStdin> {
        self.child.stdin.take()
    }

    /// Takes the pipe from the standard output, if the command asked for one.
    pub fn take_stdout(&mut self) -> Option<ChildStdout> {
        self.child.stdout.take()
    }

    /// Sends a signal. Fails if no process is left to get it.
    pub fn signal(&self, signal: Signal) -> nix::Result<()> {
        let pid = Pid::from_raw(self.pid() as i32);
        match (self.signals_group, self.status) {
            // The leader is reaped, but its children may live on, and the group exists until they
            // have exited.
            (true, Some(_)) => killpg(pid, signal),
            // The child may not have started its session yet, and then has no group.
            (true, None) => killpg(pid, signal).or_else(|_| kill(pid, signal)),
            (false, None) => kill(pid, signal),
            // The id may belong to another process by now.
            (false, Some(_)) => Err(Errno::ESRCH),
        }
    }

    /// The exit status, or `None` while the process runs.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        // An error would mean that the process is not our child.
        self.status = self.child.try_wait().ok().flatten();
        self.status
    }

    /// Waits until the process has exited.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        Ok(*self.status.insert(self.child.wait()?))
    }

    /// Waits until the process has exited, and kills it if that takes longer than `patience`.
    pub(crate) fn end_within(&mut self, patience: Duration) {
        wait_for_all(&mut [self], patience);
        let _ = self.kill();
    }

    /// Sends SIGKILL, and waits until the process has exited.
    pub fn kill(&mut self) -> io::Result<ExitStatus> {
        // The signal fails if the process has exited already, which is fine.
        let _ = self.signal(Signal::SIGKILL);
        self.wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// Sends SIGTERM to all processes, and waits until they have exited or `patience` has passed.
pub fn terminate(mut processes: Vec<&mut Process>, patience: Duration) {
    processes.iter().for_each(|process| _ = process.signal(Signal::SIGTERM));
    wait_for_all(&mut processes, patience);
}

fn wait_for_all(processes: &mut [&mut Process], patience: Duration) {
    let start = Instant::now();
    while processes.iter_mut().any(|process| process.ended().is_none())
        && start.elapsed() < patience
    {
        thread::sleep(POLL_INTERVAL);
    }
}

/// Why a process cannot exit with its parent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ParentError {
    /// The parent has exited already, or is another process.
    #[error("the parent process is not {0}")]
    Gone(i32),
    /// The system call failed.
    #[error("cannot tie this process to its parent: {0}")]
    System(Errno),
}

/// Makes the kernel send this process `signal` when its parent exits, for any reason. More exactly,
/// the signal comes when the *thread* that started this process ends.
pub fn exit_with_parent(parent: i32, signal: Signal) -> Result<(), ParentError> {
    prctl::set_pdeathsig(signal).map_err(ParentError::System)?;
    // The parent may have exited before the call.
    if getppid() == Pid::from_raw(parent) { Ok(()) } else { Err(ParentError::Gone(parent)) }
}
