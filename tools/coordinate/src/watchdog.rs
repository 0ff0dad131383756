//! Runs a command only for as long as its deadline is extended.
//!
//! A command and deadlines by `CLOCK_BOOTTIME` go in, and an [`Ending`] comes out. A separate
//! process enforces the deadline, so it also holds if the caller hangs, is stopped or is killed.
//!
//! ```text
//! caller -> watchdog -> command -> its children
//! ```
//!
//! The command stays in the caller's process group, so the terminal and job control work as usual.
//! The watchdog has a session of its own. It adopts orphans, so no descendant gets out of its
//! sight. If the watchdog fails, the caller takes its place.
//!
//! | module | purpose |
//! |---|---|
//! | [`process`] | the watchdog process |
//! | [`tree`] | finding and signalling descendants |
//! | [`procfs`] | what `/proc` shows and hides |
//! | [`outsider`] | a running process in the place of the command |
//! | [`signals`] | the signals that the caller passes on |

pub mod args;
mod outsider;
pub mod process;
mod procfs;
pub(crate) mod signals;
mod tree;

use std::ffi::OsString;
use std::io::{self, PipeWriter, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};

use self::outsider::Outsider;
use self::tree::Tree;

/// This executable, even if an update has replaced its file.
const THIS_PROGRAM: &str = "/proc/self/exe";
/// A deadline is set this long before 0.9 of a lease, because finding the processes takes time.
pub(crate) const KILL_MARGIN: Duration = Duration::from_millis(50);

/// When the command is stopped.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Rules {
    /// When all its processes get SIGKILL, unless [`Instruction::Extend`] comes before the SIGTERM.
    pub(crate) deadline: Duration,
    /// The time from SIGTERM to SIGKILL.
    pub(crate) grace: Duration,
    /// Leaves the command's descendants alone if the command exits by itself.
    pub(crate) keep_children: bool,
}

/// What the caller tells the watchdog. Each is one line of JSON, after a line with the [`Rules`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Instruction {
    /// Moves the deadline.
    Extend(Duration),
    /// Sends this signal to the command.
    Signal(i32),
    /// Sends this signal of the terminal to the command's process group, unless that is the
    /// caller's and has it already.
    Typed(i32),
    /// Stops the command and its descendants now.
    Stop,
}

/// How the command has ended.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Ending {
    /// Its exit code as a shell reports it. `None` if it was stopped, or the deadline came before
    /// its start.
    pub(crate) code: Option<u8>,
    /// How many descendants had to be stopped after it had exited.
    pub(crate) leftovers: usize,
    /// How many processes may go on, because this user cannot signal or find them.
    pub(crate) survivors: usize,
    /// The id of the first of them, if it is known.
    pub(crate) first_survivor: Option<i32>,
}

impl Ending {
    fn with_survivors(self, survivors: &[Pid]) -> Ending {
        let first_survivor = survivors.first().map(|pid| pid.as_raw());
        Ending { survivors: survivors.len(), first_survivor, ..self }
    }
}

/// A running command. Dropping it stops the command.
pub(crate) struct Watchdog {
    instructions: PipeWriter,
    report: pipe::Receiver,
    received: Vec<u8>,
    process: std::process::Child,
    tree: Tree,
    outsider: Option<Outsider>,
}

impl Watchdog {
    /// Starts the command with these additional variables. Must be called within a runtime.
    pub(crate) fn start(
        command: &[OsString],
        variables: &[(&str, String)],
        rules: Rules,
    ) -> Result<Watchdog> {
        Watchdog::spawn(
            Command::new(THIS_PROGRAM).envs(variables.iter().cloned()),
            command,
            rules,
            None,
        )
    }

    /// Like [`Self::start`], with another standard input and output.
    pub(crate) fn piped(
        command: &[OsString],
        [stdin, stdout]: [Stdio; 2],
        rules: Rules,
    ) -> Result<Watchdog> {
        Watchdog::spawn(
            Command::new(THIS_PROGRAM).stdin(stdin).stdout(stdout),
            command,
            rules,
            None,
        )
    }

    /// Watches a running process. It gets no grace time, and its exit code counts as 0.
    pub(crate) fn attach(pid: i32, rules: Rules) -> Result<Watchdog> {
        let mut program = Command::new(THIS_PROGRAM);
        program.stdin(Stdio::null()).stdout(Stdio::null());
        Watchdog::spawn(&mut program, &[pid.to_string().into()], rules, Some(Outsider::find(pid)?))
    }

    fn spawn(
        program: &mut Command,
        command: &[OsString],
        rules: Rules,
        outsider: Option<Outsider>,
    ) -> Result<Watchdog> {
        // An ignored SIGCHLD is inherited and discards exit codes. A handler replaces it.
        drop(signal(SignalKind::child())?);
        let tree = Tree::adopt_orphans()?;
        let ((input, mut instructions), (report, output)) = (io::pipe()?, io::pipe()?);
        fcntl(&input, FcntlArg::F_SETFD(FdFlag::empty()))?;
        fcntl(&output, FcntlArg::F_SETFD(FdFlag::empty()))?;
        fcntl(&instructions, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        write_line(&mut instructions, &(rules, outsider))?;
        let report = pipe::Receiver::from_owned_fd(report.into())?;
        let process = program
            // `pkill difato` must not hit the watchdog together with its caller.
            .arg0("lease")
            .arg("watchdog")
            .args([input.as_raw_fd(), output.as_raw_fd()].map(|fd| fd.to_string()))
            .arg("--")
            .args(command)
            .spawn()
            .context("cannot start the watchdog process")?;
        Ok(Watchdog { instructions, report, received: Vec::new(), process, tree, outsider })
    }

    /// Sends an instruction. It never blocks.
    pub(crate) fn tell(&mut self, instruction: Instruction) {
        // If the watchdog is gone, `ended` reports that.
        let _ = write_line(&mut self.instructions, &instruction);
    }

    /// Waits until the command has ended. Returns `None` if the watchdog died; call [`Self::kill`]
    /// then. Dropping the future loses nothing.
    pub(crate) async fn ended(&mut self) -> Option<Ending> {
        while self.report.read_buf(&mut self.received).await.is_ok_and(|bytes| bytes > 0) {}
        // The pipe closes when the watchdog exits.
        let _ = self.process.wait();
        serde_json::from_slice(&self.received).ok()
    }

    /// Kills the watchdog, the command and its descendants, and waits until they are gone.
    pub(crate) fn kill(&mut self) -> Ending {
        let outside = self.outsider.map_or(0, |outsider| outsider.kill(Pid::this()));
        self.tree.signal(&[Signal::SIGKILL]);
        let _ = self.process.kill();
        let _ = self.process.wait();
        // The command may have ended in time while this process was suspended.
        let mut rest = [0; 256];
        let bytes = nix::unistd::read(&self.report, &mut rest).unwrap_or(0);
        self.received.extend(&rest[..bytes]);
        let reported: Ending = serde_json::from_slice(&self.received).unwrap_or_default();
        let ending = reported.with_survivors(&self.tree.kill());
        Ending { survivors: reported.survivors.max(outside + ending.survivors), ..ending }
    }
}

/// Uses one short write, so that a pipe takes the whole line or nothing.
fn write_line(to: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    to.write_all(format!("{}\n", serde_json::to_string(message)?).as_bytes())
}
