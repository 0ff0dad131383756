//! Starts a process of a server so that it ends with its *guard*, the process that supervises it.
//! An orphan would keep the server's files and addresses, and nobody would replace it if an
//! attacker had taken it over.
//!
//! The signal at the parent's death, the limits and the jail must be set in the child, before its
//! command runs. Code between `fork` and `exec` would be unsafe, so the guard starts its own
//! program as `guarded --guard PID [--tie TIE] -- COMMAND`. That process ties itself to the guard,
//! and then becomes the command. If it cannot tie itself, the command never runs.
//!
//! `docs/internals/protocol` has the rules that labels such as W1 name, and a glossary.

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
use crate::program_note::ProgramCheck;
use crate::sandbox::Sandbox;

/// How a process of a server is started.
pub struct Launch {
    /// A program and its arguments.
    pub command: Vec<OsString>,
    /// Further environment variables. A sandboxed process does not get them.
    pub variables: Vec<(&'static str, String)>,
    /// The process's standard output and standard error. Without a sandbox, the process writes to
    /// them directly, and may rely on blocking writes.
    pub output: [OwnedFd; 2],
    /// The wall around a guest.
    pub sandbox: Option<Sandbox>,
    /// What a guest's program must pass before each start.
    pub check: Option<ProgramCheck>,
}

impl Launch {
    /// Runs `command` without a sandbox.
    pub fn new(command: Vec<OsString>, output: [OwnedFd; 2]) -> Launch {
        Launch { command, variables: Vec::new(), output, sandbox: None, check: None }
    }

    /// Starts the command without a sandbox, in a process group of its own. `more` is one more
    /// environment variable.
    pub(crate) fn spawn(&self, tie: Tie, more: Option<(&str, String)>) -> io::Result<Process> {
        let mut command = tied(&self.command, tie);
        // Only the guard may tell systemd that the server is ready.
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
    // The default is left out, because a user's program that calls `guard::run` may not know the
    // flag `--tie`.
    if !matches!(tie, Tie::Guest) {
        command.args(["--tie", &tie.to_string()]);
    }
    command.arg("--").args(words);
    command
}

/// What binds a process to its guard.
#[derive(Clone, Copy, Debug, Default)]
pub enum Tie {
    /// The trusted host agent gets SIGTERM when the guard exits, so that it can sync its files.
    Host,
    /// A guest gets SIGKILL, because a compromised one could ignore any other signal.
    #[default]
    Guest,
    /// A sandboxed process gets SIGKILL too. It also has its own session and limits, and inherits
    /// only the three standard descriptors (W1).
    Sandboxed {
        /// The most bytes that the process may map (RLIMIT_AS).
        address_space: u64,
        /// The greatest length to which the process may write a file (RLIMIT_FSIZE).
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

/// Replaces this process with the command of a server's process, which ends when the guard exits.
/// `guard` is the pid of the guard, which must be the parent. Returns only on failure.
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

/// Takes from this process what a sandboxed `program` must not inherit, and sets its limits (W1).
fn confine(address_space: u64, file: u64, program: &Path) -> io::Result<()> {
    // A new session has no controlling terminal, so the process cannot reach the operator's.
    setsid()?;
    // The guard may have inherited descriptors that do not close on exec.
    // The list is read whole before any is closed, because reading it takes a descriptor too.
    let names: Vec<_> = fs::read_dir("/proc/self/fd")?.flatten().map(|fd| fd.file_name()).collect();
    let numbers = names.iter().filter_map(|name| name.to_str()?.parse::<i32>().ok());
    numbers.filter(|fd| *fd > 2).for_each(|fd| _ = close(fd));
    // A kernel that runs out of memory is to kill the guest, and not the trusted processes. Some
    // containers forbid this setting, so a failure is ignored.
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    for (resource, wanted) in [
        // A core file would hold the guest's keys, and take space on the host's disk.
        (Resource::RLIMIT_CORE, 0),
        (Resource::RLIMIT_NOFILE, OPEN_FILES),
        (Resource::RLIMIT_FSIZE, file),
        (Resource::RLIMIT_AS, address_space),
    ] {
        // Raising the hard limit needs a privilege. Setting both limits keeps the process from
        // raising its soft one.
        let limit = wanted.min(getrlimit(resource)?.1);
        setrlimit(resource, limit, limit)?;
    }
    jail::enter(program).map_err(io::Error::other)
}
