//! Runs a command as a user would. Arguments and stdin go in; stdout, stderr and the exit code come
//! out.

use std::fmt;
use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStdin, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill};
use nix::unistd::Pid;

use super::folder::print_end_of_log;
use super::{PATIENCE, POLL_INTERVAL, poll, print_reproduction_on_failure, until, wall};

/// The timeout for a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for a benchmark that starts its own clusters while other tests run.
const BENCH_TIMEOUT: Duration = Duration::from_secs(300);

/// A command's output and exit code.
pub struct CommandOutput {
    /// Its exit code, if it exited by itself.
    pub code: Option<i32>,
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
    command: String,
}

impl CommandOutput {
    /// Its output, line by line.
    pub fn lines(&self) -> Vec<&str> {
        self.stdout.lines().collect()
    }

    /// Asserts that the command succeeded, and returns its stdout.
    #[track_caller]
    pub fn done(self) -> String {
        assert_eq!(self.code, Some(0), "{self}");
        self.stdout
    }
}

impl fmt::Display for CommandOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CommandOutput { code, stdout, stderr, command } = self;
        write!(f, "{command}\nexit code {code:?}\nstdout:\n{stdout}\nstderr:\n{stderr}")
    }
}

/// A command that is not run yet.
pub struct CommandLine {
    command: Command,
    stdin: Vec<u8>,
}

impl From<Command> for CommandLine {
    fn from(command: Command) -> CommandLine {
        CommandLine { command, stdin: Vec::new() }
    }
}

impl CommandLine {
    /// A program with arguments.
    pub fn new<'a>(program: &str, args: impl IntoIterator<Item = &'a str>) -> CommandLine {
        print_reproduction_on_failure();
        let mut command = Command::new(program);
        command.args(args);
        CommandLine { command, stdin: Vec::new() }
    }

    /// With these arguments too.
    pub fn args<'a>(mut self, args: impl IntoIterator<Item = &'a str>) -> CommandLine {
        self.command.args(args);
        self
    }

    /// With this variable in its environment.
    pub fn env(mut self, name: &str, value: impl AsRef<Path>) -> CommandLine {
        self.command.env(name, value.as_ref());
        self
    }

    /// With this on its standard input.
    pub fn stdin(mut self, bytes: &[u8]) -> CommandLine {
        self.stdin = bytes.to_vec();
        self
    }

    /// Starts it.
    pub fn spawn(self) -> Running {
        let mut input = tempfile::tempfile().unwrap();
        input.write_all(&self.stdin).unwrap();
        input.rewind().unwrap();
        self.start(Stdio::from(input))
    }

    /// Starts it with an input that is written while it runs.
    pub fn spawn_fed(self) -> (Running, ChildStdin) {
        let mut running = self.start(Stdio::piped());
        let input = running.child.0.take_stdin().unwrap();
        (running, input)
    }

    fn start(mut self, input: Stdio) -> Running {
        let [output, errors] = std::array::from_fn(|_| tempfile::tempfile().unwrap());
        let command = self.command.stdin(input).stdout(output.try_clone().unwrap());
        let child = Process::spawn(command.stderr(errors.try_clone().unwrap()));
        Running { child, output, errors, command: format!("{command:?}") }
    }

    /// Runs it to its end.
    pub fn run(self) -> CommandOutput {
        self.spawn().wait()
    }

    /// Runs a benchmark to completion, with a longer timeout.
    pub fn measure(self) -> CommandOutput {
        self.spawn().wait_for(BENCH_TIMEOUT)
    }
}

/// A running command. It is killed on drop, and a failing test prints the end of its stderr.
pub struct Running {
    child: Process,
    output: File,
    errors: File,
    command: String,
}

impl Running {
    /// Its process id.
    pub fn pid(&self) -> i32 {
        self.child.pid()
    }

    /// Sends SIGSTOP, and waits until it has stopped or ended.
    pub fn suspend(&self) {
        self.child.suspend();
    }

    /// Its stdout so far.
    pub fn stdout(&self) -> String {
        read_output(&self.output)
    }

    /// Its stderr so far.
    pub fn stderr(&self) -> String {
        read_output(&self.errors)
    }

    /// Kills it (SIGKILL).
    pub fn kill(&mut self) {
        self.child.0.kill().unwrap();
    }

    /// Kills it and its children, as a power failure would, and waits until they have ended.
    pub fn kill_with_children(mut self) {
        // Otherwise it would react to the first death.
        self.child.suspend();
        let children = children_of(self.pid());
        for (child, _) in &children {
            // One child's death may have ended another already.
            let result = kill(Pid::from_raw(*child), Signal::SIGKILL);
            assert!(matches!(result, Ok(()) | Err(Errno::ESRCH)), "{result:?}");
        }
        self.kill();
        self.child.wait();
        until("its children end", || children.iter().all(|(child, _)| !runs(*child)));
    }

    /// Sends a signal and waits for the command to exit.
    pub fn stop(self, signal: Signal) -> CommandOutput {
        self.child.signal(signal);
        self.wait()
    }

    /// Whether the command has exited.
    pub fn has_ended(&mut self) -> bool {
        self.child.ended().is_some()
    }

    /// Waits until it ends.
    pub fn wait(self) -> CommandOutput {
        self.wait_for(wall::stretch(COMMAND_TIMEOUT))
    }

    fn wait_for(mut self, patience: Duration) -> CommandOutput {
        let start = Instant::now();
        while !self.has_ended() {
            let said = (self.stdout(), self.stderr());
            let late = start.elapsed() > patience;
            assert!(!late, "did not exit within {patience:?}: {} {said:?}", self.command);
            std::thread::sleep(Duration::from_millis(5));
        }
        let code = self.child.wait().code();
        let command = std::mem::take(&mut self.command);
        CommandOutput { code, stdout: self.stdout(), stderr: self.stderr(), command }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if std::thread::panicking() {
            print_end_of_log(&self.command, &self.stderr());
        }
    }
}

/// A child process whose failures are panics. It is killed on drop.
pub struct Process(guard::process::Process);

impl Process {
    /// Starts a command.
    pub fn spawn(command: &mut Command) -> Process {
        Process(guard::process::Process::spawn(command).unwrap())
    }

    /// Starts a process of a cluster, and appends its output to `log`.
    pub fn logged(command: &mut Command, log: &Path) -> Process {
        let log = File::options().create(true).append(true).open(log).unwrap();
        // The log should end with the error, not with a backtrace.
        command.env_remove("RUST_BACKTRACE").stdout(log.try_clone().unwrap()).stderr(log);
        // A test executable inherits this mask, so that its main thread leaves SIGTERM to the
        // server.
        let is_test_program =
            std::env::current_exe().is_ok_and(|this| this == command.get_program());
        let blocked: SigSet = is_test_program.then_some(Signal::SIGTERM).into_iter().collect();
        let before = blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK).unwrap();
        // If the tests are killed, the orphaned group's SIGHUP wakes a stopped process.
        let process = Process::spawn(command.process_group(0));
        before.thread_set_mask().unwrap();
        process
    }

    /// Its process id.
    pub fn pid(&self) -> i32 {
        self.0.pid() as i32
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        self.0.signal(signal).unwrap();
    }

    /// Sends SIGSTOP, and waits until the process has stopped or ended.
    pub fn suspend(&self) {
        self.signal(Signal::SIGSTOP);
        until("a process stops", || stat(self.pid()).is_none_or(|it| it.is_stopped || !it.runs));
    }

    /// Closes the pipe to its standard input.
    pub fn close_input(&mut self) {
        drop(self.0.take_stdin());
    }

    /// Its exit status, if it has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.0.ended()
    }

    /// Waits until it exits.
    pub fn wait(&mut self) -> ExitStatus {
        poll("a process ends", PATIENCE, POLL_INTERVAL, || self.ended())
    }
}

fn read_output(file: &File) -> String {
    // Reopen the file, because our handle shares its offset with the child's.
    let mut reopened =
        File::open(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file)))
            .expect("a temporary file of ours");
    let mut bytes = Vec::new();
    reopened.read_to_end(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Whether a process is running. A zombie is not.
pub fn runs(pid: i32) -> bool {
    stat(pid).is_some_and(|it| it.runs)
}

/// The id and arguments of each running child of `parent`.
pub fn children_of(parent: i32) -> Vec<(i32, String)> {
    let all = fs::read_dir("/proc").unwrap().flatten();
    let pids = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let children = pids.filter(|pid| stat(*pid).is_some_and(|it| it.parent == parent && it.runs));
    let arguments = |pid: i32| {
        let bytes = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&bytes).replace('\0', " ")
    };
    children.map(|pid| (pid, arguments(pid))).collect()
}

struct Stat {
    parent: i32,
    runs: bool,
    is_stopped: bool,
}

fn stat(pid: i32) -> Option<Stat> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name before it may hold anything.
    let (_, rest) = text.rsplit_once(')')?;
    let fields = Vec::from_iter(rest.split_whitespace());
    let (state, parent) = (*fields.first()?, fields.get(1)?.parse().ok()?);
    let threads: u32 = fields.get(17)?.parse().ok()?;
    // The state is that of the first thread. Any other keeps the process's files open.
    let runs = !matches!(state, "Z" | "X") || threads > 1;
    Some(Stat { parent, runs, is_stopped: state == "T" })
}
