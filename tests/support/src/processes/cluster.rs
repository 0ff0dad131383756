//! Creates a cluster from a [`Builder`] with `difato cluster init`. The resulting [`Cluster`]
//! starts, stops and queries individual processes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use client::admin::StatusError;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use protocol::messages::Status;
use shared_registers::cluster::Cluster as Description;
use shared_registers::ids::ServerId;

use super::clients::runtime;
use super::command::{CommandLine, Process, children_of, runs};
use super::folder::{Folder, addresses};
use super::permit::Permit;
use super::{PATIENCE, POLL_INTERVAL, path, poll, resident, until};

/// Room for all records of a test.
const RING_BYTES: u64 = 16 << 20;

/// If this names a guest program, all ordinary guests run as that program, in the sandbox.
const SANDBOXED_GUEST: &str = "DIFATO_SANDBOXED_GUEST";

/// A process of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The host agent.
    Host,
    /// The guest.
    Guest,
}

impl Role {
    fn subcommand(self) -> &'static str {
        match self {
            Role::Host => "host-agent",
            Role::Guest => "guest-replica",
        }
    }
}

/// The settings for a new cluster.
pub struct Builder {
    program: &'static str,
    /// `None` leaves the choice to `cluster init`, here and in the next two fields.
    f: Option<usize>,
    application: Option<&'static str>,
    clients: Option<u32>,
    /// Whether the cluster gives up safety that most tests do not need. See [`Builder::new`].
    is_weak: bool,
    is_encrypted: bool,
    settings: Vec<(&'static str, String)>,
    guest: Option<Program>,
    old_limits: bool,
    /// The level at which the coordination service begins, unless it is the highest.
    level: Option<u32>,
    /// Further flags of `cluster init`.
    flags: Vec<String>,
}

/// Builds a command from a cluster folder and a server id, to replace a subcommand of `difato`.
pub type Program = fn(&Path, u16) -> Command;

impl Builder {
    /// Three servers and four clients of `echo-sized`. Spaces are plain, and only the coordination
    /// service has durability `disk`. `program` is the path of `difato`, which only the tests of
    /// its own package know.
    pub fn new(program: &'static str) -> Builder {
        Builder {
            f: Some(1),
            application: Some("echo-sized"),
            clients: Some(4),
            is_weak: true,
            settings: vec![("ring_bytes", RING_BYTES.to_string())],
            ..Builder::without_flags(program)
        }
    }

    /// What a user gets: `cluster init` has only addresses, and the flags that other methods add.
    pub fn without_flags(program: &'static str) -> Builder {
        Builder {
            program,
            f: None,
            application: None,
            clients: None,
            is_weak: false,
            is_encrypted: false,
            settings: Vec::new(),
            guest: None,
            old_limits: false,
            level: None,
            flags: Vec::new(),
        }
    }

    /// Adds a flag of `cluster init`, such as `--retain-messages=5`.
    pub fn flag(mut self, flag: &str) -> Builder {
        self.flags.push(flag.to_owned());
        self
    }

    /// Lets the coordination service begin at level 0, and with the small limits of release 0.2.
    pub fn old_limits(mut self) -> Builder {
        self.old_limits = true;
        self
    }

    /// Lets the coordination service begin at a lower level, as in an upgrade that is unfinished.
    pub fn level(mut self, level: u32) -> Builder {
        self.level = Some(level);
        self
    }

    /// Sets the capacity of the coordination service, such as `64MiB`.
    pub fn capacity(mut self, size: &str) -> Builder {
        self.flags.push(format!("--capacity={size}"));
        self
    }

    /// Encrypts the first spaces of the coordination service.
    pub fn encrypted(mut self) -> Builder {
        self.is_encrypted = true;
        self
    }

    /// Sets the number of clients.
    pub fn clients(mut self, clients: u32) -> Builder {
        self.clients = Some(clients);
        self
    }

    /// Sets the guest program.
    pub fn guest(mut self, program: Program) -> Builder {
        self.guest = Some(program);
        self
    }

    /// `2f + 1` servers.
    pub fn f(mut self, f: usize) -> Builder {
        self.f = Some(f);
        self
    }

    /// Sets the application.
    pub fn application(mut self, name: &'static str) -> Builder {
        self.application = Some(name);
        if self.is_weak && name == "coordination" {
            // A ring must hold eight of its largest requests.
            self.settings[0].1 = (4 * RING_BYTES).to_string();
        }
        self
    }

    /// Sets a value in `cluster.toml`.
    pub fn set(mut self, key: &'static str, value: impl ToString) -> Builder {
        self.settings.push((key, value.to_string()));
        self
    }

    /// Creates the cluster's folder without starting any process.
    pub fn init(self) -> Folder {
        let temp = tempfile::Builder::new().prefix("difato-test-").tempdir().unwrap();
        let folder = Folder::existing(self.program, temp, "c");
        let [trusted, payload] = addresses(2 * self.f.unwrap_or(1) + 1).map(|list| list.join(","));
        let said = CommandLine::new(self.program, ["cluster", "init", path(&folder.dir)])
            .args(["--trusted", &trusted, "--payload", &payload])
            .args(self.init_flags().iter().map(String::as_str))
            .args(super::wall::flag().split_whitespace())
            .run();
        assert_eq!(said.code, Some(0), "{said}");
        if self.old_limits {
            folder.begin_with_small_limits();
        } else if let Some(level) = self.level {
            folder.begin_at_level(level);
        }
        for (key, value) in &self.settings {
            folder.set(key, value);
        }
        folder
    }

    fn init_flags(&self) -> Vec<String> {
        let mut flags = self.flags.clone();
        flags.extend(self.f.map(|f| format!("--f={f}")));
        flags.extend(self.clients.map(|clients| format!("--clients={clients}")));
        flags.extend(self.application.map(|name| format!("--application={name}")));
        if self.is_weak && self.application != Some("coordination") {
            flags.push("--durability=process".to_owned());
        } else if self.is_weak && !self.is_encrypted {
            flags.push("--plain".to_owned());
        }
        flags
    }

    /// Starts the cluster and waits until it serves and all hosts are connected.
    pub fn start(self) -> Cluster {
        let guest = self.guest;
        Cluster::new(self.init(), None, guest).serving()
    }
}

/// The value of a counter.
pub fn counter(status: &Status, name: &str) -> u64 {
    let found = status.counters.iter().find(|(n, _)| n == name);
    found.unwrap_or_else(|| panic!("no counter {name}")).1
}

/// A guest without its host cannot authenticate, and says nothing else.
fn is_verified(status: &Status) -> bool {
    status.counters.iter().all(|(name, _)| name != "unverified")
}

/// The processes of a cluster. All are killed on drop.
pub struct Cluster {
    /// Its folder.
    pub folder: Folder,
    /// The contents of `cluster.toml` at startup.
    pub description: Description,
    processes: BTreeMap<(Role, u16), Process>,
    guest: Option<Program>,
    /// Replaces `difato host-agent`. Only [`Cluster::idle`] sets it.
    host: Option<Program>,
    _permit: Permit,
}

impl Cluster {
    fn new(folder: Folder, host: Option<Program>, guest: Option<Program>) -> Cluster {
        fs::create_dir_all(folder.paths().logs()).unwrap();
        let (description, processes) = (folder.description(), BTreeMap::new());
        Cluster { folder, description, processes, guest, host, _permit: Permit::wait() }
    }

    /// A cluster of the given programs, for packages without `difato`. Nothing runs yet. On drop,
    /// its guests must stop without an error.
    pub fn idle(folder: Folder, host: Program, guest: Program) -> Cluster {
        Cluster::new(folder, Some(host), Some(guest))
    }

    /// Starts all processes, and waits until they serve and all hosts are connected.
    pub fn serving(mut self) -> Cluster {
        self.start_all(Role::Host);
        self.start_all(Role::Guest);
        for id in self.ids() {
            self.await_counter(id, "host_link_ups", self.n() as u64 - 1);
        }
        self
    }

    /// A server's address on the payload network.
    pub fn payload(&self, id: u16) -> SocketAddr {
        self.description.servers[usize::from(id)].payload
    }

    /// How many servers there are.
    pub fn n(&self) -> usize {
        self.description.n()
    }

    /// All servers.
    pub fn ids(&self) -> std::ops::Range<u16> {
        0..self.n() as u16
    }

    /// Starts a process that does not run.
    pub fn start(&mut self, role: Role, id: u16) {
        assert!(!self.processes.contains_key(&(role, id)), "{role:?} {id} runs");
        let log = self.folder.paths().logs().join(format!("{}-{id}.log", role.subcommand()));
        let process = Process::logged(self.command(role, id).stdin(Stdio::null()), &log);
        self.processes.insert((role, id), process);
    }

    /// Starts all hosts or all guests.
    pub fn start_all(&mut self, role: Role) {
        self.ids().for_each(|id| self.start(role, id));
    }

    fn command(&self, role: Role, id: u16) -> Command {
        if let Some(program) = if role == Role::Host { self.host } else { self.guest } {
            return program(&self.folder.dir, id);
        }
        if let Some(guest) = self.sandboxed_program(role) {
            let probe = Path::new(self.folder.program()).with_file_name("examples/sandbox-probe");
            let mut command = Command::new(probe);
            command.arg("guard").arg(guest).arg(&self.folder.dir).arg(id.to_string());
            return command;
        }
        let mut command = Command::new(self.folder.program());
        command
            .args([role.subcommand(), "--dir", path(&self.folder.dir), "--id", &id.to_string()])
            .args(["--supervised-by", &std::process::id().to_string()]);
        command
    }

    fn sandboxed_program(&self, role: Role) -> Option<OsString> {
        std::env::var_os(SANDBOXED_GUEST).filter(|_| role == Role::Guest && self.guest.is_none())
    }

    /// Whether a process is tracked. It may have exited by itself.
    pub fn has(&self, role: Role, id: u16) -> bool {
        self.processes.contains_key(&(role, id))
    }

    /// The id of a tracked process.
    pub fn pid(&self, role: Role, id: u16) -> i32 {
        let tracked = self.processes[&(role, id)].pid();
        if self.sandboxed_program(role).is_none() {
            return tracked;
        }
        let serving = || children_of(tracked).into_iter().find(|(_, it)| it.contains("serve"));
        poll("the guard starts its guest", PATIENCE, POLL_INTERVAL, serving).0
    }

    /// Suspends a process (SIGSTOP).
    pub fn pause(&self, role: Role, id: u16) {
        kill(Pid::from_raw(self.pid(role, id)), Signal::SIGSTOP).unwrap();
    }

    /// Resumes a process (SIGCONT).
    pub fn resume(&self, role: Role, id: u16) {
        kill(Pid::from_raw(self.pid(role, id)), Signal::SIGCONT).unwrap();
    }

    /// Kills a process at once (SIGKILL), and waits until it has ended.
    pub fn kill(&mut self, role: Role, id: u16) {
        let process = self.take(role, id);
        let guests = self.guests_of(role, &process);
        drop(process);
        await_end(&guests);
    }

    /// The sandboxed processes of a guard. They outlive it for a moment, with their port and files.
    fn guests_of(&self, role: Role, process: &Process) -> Vec<i32> {
        if self.sandboxed_program(role).is_none() {
            return Vec::new();
        }
        children_of(process.pid()).into_iter().map(|(pid, _)| pid).collect()
    }

    fn take(&mut self, role: Role, id: u16) -> Process {
        self.processes.remove(&(role, id)).expect("a process that was started")
    }

    /// Kills all processes at once (SIGKILL), and waits until they have ended.
    pub fn kill_all(&mut self) {
        self.processes.retain(|_, process| process.ended().is_none());
        let mut guests = Vec::new();
        for ((role, _), process) in &self.processes {
            guests.extend(self.guests_of(*role, process));
        }
        self.processes.values().for_each(|process| process.signal(Signal::SIGKILL));
        self.processes.clear();
        await_end(&guests);
    }

    /// Stops a process (SIGTERM).
    pub fn stop(&mut self, role: Role, id: u16) {
        self.processes[&(role, id)].signal(Signal::SIGTERM);
        let status = self.take(role, id).wait();
        assert!(status.success(), "{role:?} {id} stopped with {status}");
    }

    /// Stops all hosts or all guests that run.
    pub fn stop_all(&mut self, role: Role) {
        let running: Vec<_> = self.ids().filter(|id| self.has(role, *id)).collect();
        running.into_iter().for_each(|id| self.stop(role, id));
    }

    /// Reaps a process that exited by itself with code 2.
    pub fn reap(&mut self, role: Role, id: u16) {
        assert_eq!(self.take(role, id).wait().code(), Some(2), "{role:?} {id}");
    }

    /// The private memory (RssAnon) of each process that runs, in KiB.
    pub fn private_memory(&self) -> BTreeMap<(Role, u16), u64> {
        let kib = |process: &Process| resident::kib(&resident::status(process.pid()), "RssAnon:");
        self.processes.iter().filter_map(|(of, process)| Some((*of, kib(process)?))).collect()
    }

    /// Restarts a process and waits until its server answers.
    pub fn restart(&mut self, role: Role, id: u16) {
        self.start(role, id);
        self.await_status(id, "answers again", |_| true);
    }

    /// Asserts that no process has exited unexpectedly.
    pub fn assert_all_run(&mut self) {
        for ((role, id), child) in &mut self.processes {
            let ended = child.ended();
            assert!(ended.is_none(), "{role:?} {id} has died: {ended:?}");
        }
    }

    /// Queries the status of all servers.
    pub fn query_status(&self) -> Vec<Result<Status, StatusError>> {
        self.folder.query_status()
    }

    /// Queries the status of one server.
    pub fn status(&self, id: u16) -> Status {
        match self.query(id) {
            Ok(status) if is_verified(&status) => status,
            // A guest drops its connections when its host has recovered.
            Ok(_) | Err(StatusError::Ended) => self.await_status(id, "has its host", |_| true),
            Err(error) => panic!("server {id}: {error}"),
        }
    }

    fn query(&self, id: u16) -> Result<Status, StatusError> {
        let (cluster, keys) = (self.folder.description(), self.folder.operator_keys());
        runtime().block_on(client::admin::query_server(&cluster, &keys, ServerId(id), PATIENCE / 3))
    }

    /// Waits until a server answers with a status that is `wanted`, and returns it.
    pub fn await_status(&self, id: u16, what: &str, wanted: impl Fn(&Status) -> bool) -> Status {
        let what = format!("server {id} {what}");
        poll(&what, 2 * PATIENCE, POLL_INTERVAL, || {
            self.query(id).ok().filter(is_verified).filter(&wanted)
        })
    }

    /// Waits until a server's counter is at least `least`.
    pub fn await_counter(&self, id: u16, name: &str, least: u64) {
        self.await_status(id, &format!("counts {least} {name}"), |s| counter(s, name) >= least);
    }

    /// The value of one server's counter.
    pub fn counter(&self, id: u16, name: &str) -> u64 {
        counter(&self.status(id), name)
    }

    /// The sum of a counter over all servers.
    pub fn total(&self, name: &str) -> u64 {
        self.ids().map(|id| self.counter(id, name)).sum()
    }

    /// The highest term that a server is in.
    pub fn term(&self) -> u64 {
        let said = self.query_status();
        said.iter().flatten().map(|status| status.term.0).max().expect("a server that answers")
    }

    /// The sequencer of that term.
    pub fn sequencer(&self) -> u16 {
        (self.term() % self.n() as u64) as u16
    }

    /// The server that comes `steps` after the sequencer.
    pub fn after_sequencer(&self, steps: u16) -> u16 {
        (self.sequencer() + steps) % self.n() as u16
    }

    /// Waits until a server has delivered order number `order`.
    pub fn await_delivered(&self, id: u16, order: u64) {
        self.await_status(id, &format!("has delivered order {order}"), |s| s.delivered.0 >= order);
    }
}

fn await_end(guests: &[i32]) {
    until("the guests of a killed guard end", || !guests.iter().any(|pid| runs(*pid)));
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if self.host.is_some() && !std::thread::panicking() {
            self.stop_all(Role::Guest);
        }
        self.kill_all();
    }
}
