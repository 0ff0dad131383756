//! Creates a cluster from a [`Builder`] with `difato cluster init`. The resulting [`Cluster`]
//! starts, stops and queries individual processes.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use client::StatusError;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use protocol::messages::Status;
use shared_registers::cluster::Cluster as Description;

use super::command::CommandLine;
use super::folder::{Folder, addresses};
use super::permit::Permit;
use super::{path, until};

/// Room for all records of a test.
const RING_BYTES: u64 = 16 << 20;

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
    f: usize,
    application: &'static str,
    settings: Vec<(&'static str, String)>,
    clients: u32,
    guest: Option<Program>,
}

/// Builds a guest command from a cluster folder and a server id, to replace `difato guest-replica`.
pub type Program = fn(&Path, u16) -> Command;

impl Builder {
    /// Three servers and four clients. `program` is the path of `difato`, which only the tests of
    /// its own package know.
    pub fn new(program: &'static str) -> Builder {
        let settings = vec![("ring_bytes", RING_BYTES.to_string())];
        Builder { program, f: 1, application: "echo-sized", settings, clients: 4, guest: None }
    }

    /// Sets the number of clients.
    pub fn clients(mut self, clients: u32) -> Builder {
        self.clients = clients;
        self
    }

    /// Sets the guest program.
    pub fn guest(mut self, program: Program) -> Builder {
        self.guest = Some(program);
        self
    }

    /// `2f + 1` servers.
    pub fn f(mut self, f: usize) -> Builder {
        self.f = f;
        self
    }

    /// Sets the application.
    pub fn application(mut self, name: &'static str) -> Builder {
        self.application = name;
        if name == "coordination" {
            // A ring must hold eight of its largest requests.
            self.settings[0].1 = (2 * RING_BYTES).to_string();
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
        let (f, clients) = (self.f.to_string(), self.clients.to_string());
        let [trusted, payload] = addresses(2 * self.f + 1).map(|list| list.join(","));
        let init = ["cluster", "init", path(&folder.dir), "--f", &f, "--clients", &clients];
        let said = CommandLine::new(self.program, init)
            .args(["--application", self.application])
            .args(["--trusted", &trusted, "--payload", &payload])
            .run();
        assert_eq!(said.code, Some(0), "{said}");
        for (key, value) in &self.settings {
            folder.set(key, value);
        }
        folder
    }

    /// Starts the cluster and waits until it serves and all hosts are connected.
    pub fn start(self) -> Cluster {
        let permit = Permit::wait();
        let guest = self.guest;
        let folder = self.init();
        let description = folder.description();
        fs::create_dir(folder.paths().logs()).unwrap();
        let processes = BTreeMap::new();
        let mut cluster = Cluster { folder, description, processes, guest, _permit: permit };
        for role in [Role::Host, Role::Guest] {
            for id in cluster.ids() {
                cluster.start(role, id);
            }
        }
        let peers = cluster.n() as u64 - 1;
        until("all servers serve and all hosts are connected", || {
            let connected = |said: &Result<Status, _>| {
                said.as_ref().is_ok_and(|status| counter(status, "host_link_ups") >= peers)
            };
            cluster.query_status().iter().all(connected)
        });
        cluster
    }
}

/// The value of a counter.
pub fn counter(status: &Status, name: &str) -> u64 {
    let found = status.counters.iter().find(|(n, _)| n == name);
    found.unwrap_or_else(|| panic!("no counter {name}")).1
}

/// The processes of a cluster. All are killed on drop.
pub struct Cluster {
    /// Its folder.
    pub folder: Folder,
    /// The contents of `cluster.toml` at startup.
    pub description: Description,
    processes: BTreeMap<(Role, u16), Child>,
    guest: Option<Program>,
    _permit: Permit,
}

impl Cluster {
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
        let log = OpenOptions::new().create(true).append(true).open(log).unwrap();
        let child = self
            .command(role, id)
            // If the tests are killed, the orphaned group's SIGHUP wakes a stopped process, so none
            // is left behind.
            .process_group(0)
            // The log should end with the error, not with a backtrace.
            .env_remove("RUST_BACKTRACE")
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        self.processes.insert((role, id), child);
    }

    fn command(&self, role: Role, id: u16) -> Command {
        if let (Role::Guest, Some(program)) = (role, self.guest) {
            return program(&self.folder.dir, id);
        }
        let mut command = Command::new(self.folder.program());
        command
            .args([role.subcommand(), "--dir", path(&self.folder.dir), "--id", &id.to_string()])
            .args(["--supervised-by", &std::process::id().to_string()]);
        command
    }

    /// Whether a process is tracked. It may have exited by itself.
    pub fn has(&self, role: Role, id: u16) -> bool {
        self.processes.contains_key(&(role, id))
    }

    /// The id of a tracked process.
    pub fn pid(&self, role: Role, id: u16) -> i32 {
        self.processes[&(role, id)].id() as i32
    }

    /// Suspends a process (SIGSTOP).
    pub fn pause(&self, role: Role, id: u16) {
        kill(Pid::from_raw(self.pid(role, id)), Signal::SIGSTOP).unwrap();
    }

    /// Resumes a process (SIGCONT).
    pub fn resume(&self, role: Role, id: u16) {
        kill(Pid::from_raw(self.pid(role, id)), Signal::SIGCONT).unwrap();
    }

    /// Kills a process at once (SIGKILL).
    pub fn kill(&mut self, role: Role, id: u16) {
        let mut child = self.processes.remove(&(role, id)).expect("a process that runs");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Kills all processes at once (SIGKILL).
    pub fn kill_all(&mut self) {
        for child in self.processes.values_mut() {
            child.kill().unwrap();
        }
        for (_, mut child) in std::mem::take(&mut self.processes) {
            child.wait().unwrap();
        }
    }

    /// Stops a process (SIGTERM).
    pub fn stop(&mut self, role: Role, id: u16) {
        let child = self.processes.get_mut(&(role, id)).expect("a process that runs");
        kill(Pid::from_raw(child.id() as i32), Signal::SIGTERM).unwrap();
        until("a process that was told to stop ends", || child.try_wait().unwrap().is_some());
        let status = child.wait().unwrap();
        self.processes.remove(&(role, id));
        assert!(status.success(), "{role:?} {id} stopped with {status}");
    }

    /// Reaps a process that exited by itself with code 2.
    pub fn reap(&mut self, role: Role, id: u16) {
        let mut child = self.processes.remove(&(role, id)).expect("a process that was started");
        until("a process ends", || child.try_wait().unwrap().is_some());
        assert_eq!(child.wait().unwrap().code(), Some(2), "{role:?} {id}");
    }

    /// Restarts a process and waits until its server answers.
    pub fn restart(&mut self, role: Role, id: u16) {
        self.start(role, id);
        until("a server answers again", || self.query_status()[usize::from(id)].is_ok());
    }

    /// Asserts that no process has exited unexpectedly.
    pub fn assert_all_run(&mut self) {
        for ((role, id), child) in &mut self.processes {
            let ended = child.try_wait().unwrap();
            assert!(ended.is_none(), "{role:?} {id} has died: {ended:?}");
        }
    }

    /// Queries the status of all servers.
    pub fn query_status(&self) -> Vec<Result<Status, StatusError>> {
        self.folder.query_status()
    }

    /// Queries the status of one server.
    pub fn status(&self, id: u16) -> Status {
        self.query_status()
            .swap_remove(usize::from(id))
            .unwrap_or_else(|e| panic!("server {id}: {e}"))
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
        until(&format!("server {id} has delivered order {order}"), || {
            let said = self.query_status().swap_remove(usize::from(id));
            said.is_ok_and(|status| status.delivered.0 >= order)
        });
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.processes.values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
