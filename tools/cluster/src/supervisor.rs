//! Runs the processes of a cluster as children, for `cluster up`, `demo` and `bench`.
//!
//! A cluster's folder goes in. Log files and a [`Death`] for each unexpected exit come out.
//!
//! Each child runs this executable with the subcommand of its role, unless a guest was given
//! another program. It appends its output to its own file in `DIR/logs`, if that is writable. Each
//! child has its own process group, so Ctrl-C reaches only the supervisor, which decides when to
//! stop the children. A child also exits when the supervisor exits for any reason
//! (`--supervised-by`).
//!
//! Nothing restarts automatically. A server that died stays down, so that a person can investigate.

mod log;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use guard::process::{Process, terminate};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::Signal;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;

use crate::error::bad_input;
use crate::output;
use crate::shell::quote_path;
use log::Log;

/// How long a process may take to stop before it is killed. A host agent first syncs its files, and
/// may have to write all its rings to a busy disk.
const STOP_MS: u64 = 60_000;

/// Which process of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The trusted one.
    HostAgent,
    /// The one that may be compromised.
    GuestReplica,
}

impl Role {
    fn subcommand(self) -> &'static str {
        match self {
            Role::HostAgent => "host-agent",
            Role::GuestReplica => "guest-replica",
        }
    }

    fn log(self, paths: &Paths, id: ServerId) -> PathBuf {
        paths.logs().join(match self {
            Role::HostAgent => format!("host-{id}.log"),
            Role::GuestReplica => format!("guest-{id}.log"),
        })
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::HostAgent => "host agent",
            Role::GuestReplica => "guest replica",
        })
    }
}

/// A process that runs, or that was not yet found dead.
pub struct ServerProcess {
    /// Which process of its server.
    pub role: Role,
    /// Which server.
    pub id: ServerId,
    child: Process,
    log: Log,
}

impl ServerProcess {
    fn start(dir: &Path, program: &Program, role: Role, id: ServerId) -> Result<ServerProcess> {
        let path = role.log(&Paths::new(dir), id);
        let (log, [stdout, stderr], opened) = Log::open(&path);
        if let Err(error) = opened {
            let path = path.display();
            output::eprint_nonblocking(&format!(
                "cannot write {path}: {error}; the log of {role} {id} is discarded"
            ));
        }
        let mut command = program.command(dir, role, id);
        command.stdin(Stdio::null()).stdout(stdout).stderr(stderr).process_group(0);
        let child = Process::spawn(&mut command)
            .with_context(|| format!("cannot start {role} {id} ({})", program.path.display()))?;
        Ok(ServerProcess { role, id, child, log })
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.pid()
    }

    fn died(&self, status: ExitStatus) -> Death {
        Death {
            role: self.role,
            id: self.id,
            pid: self.pid(),
            status,
            log: self.log.path().to_owned(),
            last_line: self.log.last_line(),
        }
    }
}

/// The unexpected exit of a process.
pub struct Death {
    role: Role,
    id: ServerId,
    pid: u32,
    status: ExitStatus,
    log: PathBuf,
    last_line: Option<String>,
}

impl Death {
    /// The server that the process belonged to.
    pub fn id(&self) -> ServerId {
        self.id
    }

    /// Whether the process gave up by itself, and was not killed.
    pub(crate) fn has_exit_code(&self) -> bool {
        self.status.code().is_some()
    }

    /// The event of `cluster up --json`.
    pub fn to_json(&self) -> serde_json::Value {
        serde_json::json!({
            "event": "exited", "server": self.id.0, "process": self.role.subcommand(),
            "pid": self.pid, "code": self.status.code(), "signal": self.status.signal(),
        })
    }

    /// The error message of the process, if it exited because of bad input.
    pub fn bad_input(&self) -> Option<String> {
        let said = self.last_line.as_deref().unwrap_or("exited without an error message");
        let said = said.strip_prefix("difato: ").unwrap_or(said);
        (self.status.code() == Some(2)).then(|| with_process_name(self.role, self.id, said))
    }
}

/// Prefixes a message with the name of the process, unless it already starts with that name.
fn with_process_name(role: Role, id: ServerId, said: &str) -> String {
    let who = format!("{role} {id}");
    if said.starts_with(&who) { said.to_owned() } else { format!("{who}: {said}") }
}

impl fmt::Display for Death {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} (pid {}) ", self.role, self.id, self.pid)?;
        match (self.status.code(), self.status.signal()) {
            (Some(code), _) => write!(f, "ended with exit code {code}")?,
            (_, Some(number)) => match Signal::try_from(number) {
                Ok(signal) => write!(f, "was killed by signal {number} ({signal})")?,
                Err(_) => write!(f, "was killed by signal {number}")?,
            },
            _ => write!(f, "ended")?,
        }
        write!(f, "; its log is {}", self.log.display())?;
        match &self.last_line {
            Some(line) => write!(f, ", last line: {line}"),
            None => write!(f, ", which is empty"),
        }
    }
}

/// What a process runs.
#[derive(Clone)]
pub struct Program {
    /// It must know the subcommand of the role, unless it is standalone.
    pub path: PathBuf,
    /// The fault that a deliberately faulty guest should show.
    pub fault: Option<String>,
    /// Whether the program is a user's guest, which takes only the folder and the server id.
    pub standalone: bool,
}

impl Program {
    fn command(&self, dir: &Path, role: Role, id: ServerId) -> Command {
        let (id, parent) = (id.to_string(), std::process::id().to_string());
        if self.standalone {
            // `guarded` ties the process to this one, and then becomes the program.
            let mut command = Command::new("/proc/self/exe");
            command.args(["guarded", "--guard", &parent, "--"]).arg(&self.path);
            // The folder must not look like a flag.
            command.arg(Path::new(".").join(dir)).arg(id);
            return command;
        }
        let mut command = Command::new(&self.path);
        command.envs(self.fault.as_ref().map(|fault| (guest_replica::FAULT_VARIABLE, fault)));
        command.arg(role.subcommand()).arg("--dir").arg(dir);
        command.args(["--id", &id, "--supervised-by", &parent]);
        command
    }
}

/// Guests that run another program than this one, by server.
pub type Programs = BTreeMap<ServerId, Program>;

/// All processes of a cluster on this machine. Dropping the supervisor kills them.
pub struct Supervisor {
    /// This field is first, so that the processes are killed before the lock is released.
    processes: Vec<ServerProcess>,
    dir: PathBuf,
    this_program: Program,
    programs: Programs,
    _lock: Flock<File>,
}

impl Supervisor {
    /// Starts a host agent and a guest replica for every server. To be called on the main thread:
    /// a child ends with the *thread* that started it.
    pub fn start(dir: &Path, cluster: &Cluster, programs: &Programs) -> Result<Supervisor> {
        let path = std::env::current_exe().context("cannot find the path of this executable")?;
        let this_program = Program { path, fault: None, standalone: false };
        let paths = Paths::new(dir);
        let lock = lock(&paths)?;
        let mut folder = DirBuilder::new();
        folder.mode(0o700).recursive(true);
        // If this fails, opening each log fails too, and that is reported.
        let _ = folder.create(paths.logs());
        let (processes, dir, programs) = (Vec::new(), dir.to_owned(), programs.clone());
        let mut this = Supervisor { processes, dir, this_program, programs, _lock: lock };
        for role in [Role::HostAgent, Role::GuestReplica] {
            for id in ServerId::all(cluster.n()) {
                // On an error, dropping `this` kills the processes that already run.
                this.start_again(role, id)?;
            }
        }
        Ok(this)
    }

    /// Starts a process, which must not be running. Call this on the main thread, like
    /// [`Self::start`].
    pub fn start_again(&mut self, role: Role, id: ServerId) -> Result<()> {
        let program = match role {
            Role::HostAgent => &self.this_program,
            Role::GuestReplica => self.programs.get(&id).unwrap_or(&self.this_program),
        };
        self.processes.push(ServerProcess::start(&self.dir, program, role, id)?);
        Ok(())
    }

    /// The running processes.
    pub fn processes(&self) -> &[ServerProcess] {
        &self.processes
    }

    /// The pids of the running processes of one role, by server.
    pub fn pids(&self, role: Role) -> Vec<u32> {
        let of_role = self.processes.iter().filter(|process| process.role == role);
        of_role.map(ServerProcess::pid).collect()
    }

    /// Whether this process of the server runs.
    pub fn runs(&self, role: Role, id: ServerId) -> bool {
        self.processes.iter().any(|process| (process.role, process.id) == (role, id))
    }

    /// Sends a signal without waiting. After SIGKILL, call [`Self::kill`] before [`Self::deaths`],
    /// which would otherwise report this exit as unexpected.
    pub fn signal(&self, role: Role, id: ServerId, signal: Signal) -> Result<()> {
        let sent = self.processes[self.find(role, id)?].child.signal(signal);
        sent.with_context(|| format!("cannot signal {role} {id}"))
    }

    fn find(&self, role: Role, id: ServerId) -> Result<usize> {
        let found = self.processes.iter().position(|p| (p.role, p.id) == (role, id));
        found.with_context(|| format!("{role} {id} is no longer running"))
    }

    /// Kills a process with SIGKILL, waits for it, and returns its pid. [`Self::deaths`] does not
    /// report this exit.
    pub fn kill(&mut self, role: Role, id: ServerId) -> Result<u32> {
        let mut process = self.processes.remove(self.find(role, id)?);
        process.child.kill().with_context(|| format!("cannot kill {role} {id}"))?;
        Ok(process.pid())
    }

    /// The last log line of each running process, if it is a warning or an error.
    pub fn last_warnings(&self) -> Vec<String> {
        let complaint = |process: &ServerProcess| {
            let line = process.log.last_line()?;
            let (_, what) = line.split_once(" ERROR ").or_else(|| line.split_once(" WARN "))?;
            Some(with_process_name(process.role, process.id, what.trim()))
        };
        self.processes.iter().filter_map(complaint).collect()
    }

    /// Keeps logs from filling the disk.
    pub fn trim_logs(&mut self) {
        self.processes.iter_mut().for_each(|process| process.log.trim());
    }

    /// The processes that exited since the last call.
    pub fn deaths(&mut self) -> Vec<Death> {
        let mut deaths = Vec::new();
        self.processes.retain_mut(|process| {
            let ended = process.child.ended();
            deaths.extend(ended.map(|status| process.died(status)));
            ended.is_none()
        });
        deaths
    }

    /// Stops all processes with SIGTERM, and with SIGKILL after [`STOP_MS`]. Returns a message for
    /// each process that did not stop cleanly.
    pub fn stop(mut self) -> Vec<String> {
        let mut unclean: Vec<String> = self.deaths().iter().map(Death::to_string).collect();
        let children = self.processes.iter_mut().map(|process| &mut process.child);
        terminate(children.collect(), Duration::from_millis(STOP_MS));
        let is_clean = |death: &Death| {
            death.status.success() || death.status.signal() == Some(Signal::SIGTERM as i32)
        };
        unclean.extend(self.deaths().iter().filter(|death| !is_clean(death)).map(Death::to_string));
        for process in &self.processes {
            let (role, id) = (process.role, process.id);
            unclean.push(format!("{role} {id} did not stop within {STOP_MS} ms and was killed"));
        }
        unclean
    }
}

/// Locks the cluster. Two sets of processes on the same files would corrupt each other's registers
/// before one of them found its port in use.
fn lock(paths: &Paths) -> Result<Flock<File>> {
    let path = paths.cluster_toml();
    let file = File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, error)| {
        let (dir, at) = (quote_path(paths.dir()), path.display());
        bad_input(match error {
            Errno::EWOULDBLOCK => {
                format!("another `difato cluster up {dir}` is running; stop it first")
            }
            _ => format!("cannot lock {at}: {error}; keep it on a local file system"),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_death_says_who_how_and_where_to_look() {
        let death = |raw, last_line: Option<&str>| Death {
            role: Role::GuestReplica,
            id: ServerId(1),
            pid: 7,
            status: ExitStatus::from_raw(raw),
            log: "d/logs/guest-1.log".into(),
            last_line: last_line.map(str::to_owned),
        };
        let killed = death(9, Some("hello"));
        assert_eq!(
            killed.to_string(),
            "guest replica 1 (pid 7) was killed by signal 9 (SIGKILL); its log is \
             d/logs/guest-1.log, last line: hello"
        );
        assert_eq!(killed.bad_input(), None);
        let refused = death(2 << 8, Some("difato: port 1 is taken"));
        assert!(refused.to_string().contains("exit code 2"));
        assert_eq!(refused.bad_input().unwrap(), "guest replica 1: port 1 is taken");
    }
}
