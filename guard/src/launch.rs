//! Starts a host agent or a guest, so that it ends with its guard.
//!
//! The guard starts its own program as `guarded --guard PID [--tie TIE] -- COMMAND`. That process
//! ties itself to the guard, and then becomes the command.

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::str::FromStr;
use std::{fmt, fs, io};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use nix::unistd::{close, setsid};

use crate::error::GuardError;
use crate::limits::OPEN_FILES;
use crate::machine::jail;
use crate::process::{ParentError, Process, exit_with_parent};
use crate::sandbox::Sandbox;

/// How a process of a server is started.
pub struct Launch {
    /// A program and its arguments.
    pub command: Vec<OsString>,
    /// Variables that it gets in addition, unless it is sandboxed.
    pub variables: Vec<(&'static str, String)>,
    /// Its standard output and standard error. Without a sandbox, it may rely on blocking writes.
    pub output: [OwnedFd; 2],
    /// The wall around a guest.
    pub sandbox: Option<Sandbox>,
}

impl Launch {
    /// Runs `command` without a sandbox.
    pub fn new(command: Vec<OsString>, output: [OwnedFd; 2]) -> Launch {
        Launch { command, variables: Vec::new(), output, sandbox: None }
    }

    /// Starts the command without a sandbox, in a process group of its own.
    pub(crate) fn spawn(&self, tie: Tie, more: Option<(&str, String)>) -> io::Result<Process> {
        let mut command = tied(&self.command, tie);
        command.envs(self.variables.iter().cloned().chain(more)).env_remove("NOTIFY_SOCKET");
        let [stdout, stderr] = &self.output;
        command.stdin(Stdio::null()).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        Process::spawn_group(&mut command)
    }
}

/// The command that ties a child to this guard, and then runs `words`.
pub(crate) fn tied(words: &[OsString], tie: Tie) -> Command {
    // This path names the running program, even if its file has been replaced.
    let mut command = Command::new("/proc/self/exe");
    command.args(["guarded", "--guard", &std::process::id().to_string()]);
    // A user's program that calls `guard::run` may know no other tie.
    if !matches!(tie, Tie::Guest) {
        command.args(["--tie", &tie.to_string()]);
    }
    command.arg("--").args(words);
    command
}

/// What binds a process to its guard.
#[derive(Clone, Copy, Debug, Default)]
pub enum Tie {
    /// It gets SIGTERM when the guard exits, and can sync its files.
    Host,
    /// It gets SIGKILL.
    #[default]
    Guest,
    /// It gets SIGKILL, has its own session and limits, and inherits no other descriptor (W1).
    Sandboxed {
        /// RLIMIT_AS.
        address_space: u64,
        /// RLIMIT_FSIZE.
        file: u64,
    },
}

impl fmt::Display for Tie {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Tie::Host => f.write_str("host"),
            Tie::Guest => f.write_str("guest"),
            Tie::Sandboxed { address_space, file } => write!(f, "{address_space},{file}"),
        }
    }
}

impl FromStr for Tie {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Tie, Self::Err> {
        Ok(match text.split_once(',').unwrap_or((text, "")) {
            ("host", _) => Tie::Host,
            ("guest", _) => Tie::Guest,
            (space, file) => Tie::Sandboxed { address_space: space.parse()?, file: file.parse()? },
        })
    }
}

/// Replaces this process with the guest's command, which is killed when the guard exits. `guard` is
/// the pid of the guard, which must be the parent. Returns only on failure.
pub fn become_guest(guard: i32, command: &[OsString]) -> GuardError {
    become_command(guard, Tie::Guest, command)
}

/// As [`become_guest`], for any process of a server.
pub fn become_command(guard: i32, tie: Tie, command: &[OsString]) -> GuardError {
    let signal = if matches!(tie, Tie::Host) { Signal::SIGTERM } else { Signal::SIGKILL };
    match exit_with_parent(guard, signal) {
        Err(ParentError::Gone(guard)) => return GuardError::Parent(guard),
        Err(ParentError::System(error)) => {
            return GuardError::system("tie the process to its guard")(error);
        }
        Ok(()) => {}
    }
    if let Tie::Sandboxed { address_space, file } = tie
        && let Err(error) = confine(address_space, file, command[0].as_ref())
    {
        return GuardError::system("set the guest's limits")(error);
    }
    let source = Command::new(&command[0]).args(&command[1..]).exec();
    GuardError::CannotRun { program: command[0].display().to_string(), source }
}

fn confine(address_space: u64, file: u64, program: &Path) -> io::Result<()> {
    setsid()?;
    // The guard may have inherited descriptors that do not close on exec.
    let names = Vec::from_iter(fs::read_dir("/proc/self/fd")?.flatten().map(|fd| fd.file_name()));
    let numbers = names.iter().filter_map(|name| name.to_str()?.parse::<i32>().ok());
    numbers.filter(|fd| *fd > 2).for_each(|fd| _ = close(fd));
    // A machine without free memory kills the guest first. Some containers forbid this.
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    for (resource, wanted) in [
        (Resource::RLIMIT_CORE, 0),
        (Resource::RLIMIT_NOFILE, OPEN_FILES),
        (Resource::RLIMIT_FSIZE, file),
        (Resource::RLIMIT_AS, address_space),
    ] {
        let limit = wanted.min(getrlimit(resource)?.1);
        setrlimit(resource, limit, limit)?;
    }
    jail::enter(program).map_err(io::Error::other)
}
