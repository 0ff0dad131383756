//! Runs all servers of a cluster as children, for `cluster up`, `demo` and `bench`.
//!
//! A cluster's folder goes in. Log files and a [`Death`] for each unexpected exit come out.
//!
//! Each server is the [`Server`] that `difato server run` runs. Its processes run this executable
//! with the subcommand of their role, unless a guest was given another program. Each appends its
//! output to its own file in `DIR/logs`, if that is writable. Each has its own process group, so
//! Ctrl-C reaches only the supervisor, which decides when to stop the children. A child also exits
//! when the supervisor exits for any reason.
//!
//! A process that died stays down, unless the owner calls [`Supervisor::supervise`].

mod death;
mod log;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_folder::{Folder, Lock};
pub use death::Death;
use death::with_process_name;
use guard::Level;
use guard::launch::Launch;
use guard::limits::HOST_STOP;
use guard::machine::Machine;
use guard::process::terminate;
use guard::program_note::ProgramCheck;
use guard::sandbox::{Sandbox, check_kernel};
pub use guard::server::Role;
use guard::server::{Exit, Server};
use guard::settings::Settings;
use log::Log;
use nix::sys::signal::Signal;
use shared_registers::cluster::{Cluster, Paths, Wall};
use shared_registers::ids::ServerId;

use crate::error::bad_input;
use crate::local::machine;
use crate::output;

const ROLES: [Role; 2] = [Role::HostAgent, Role::GuestReplica];

fn subcommand(role: Role) -> &'static str {
    match role {
        Role::HostAgent => "host-agent",
        Role::GuestReplica => "guest-replica",
    }
}

/// A process that runs, or that was not yet found dead.
pub struct ServerProcess {
    /// Which process of its server.
    pub role: Role,
    /// Which server.
    pub id: ServerId,
    pid: u32,
}

impl ServerProcess {
    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.pid
    }
}

/// What a guest runs.
#[derive(Clone)]
pub struct Program {
    /// It must know the subcommand `guest-replica`, unless it is standalone or names another.
    pub path: PathBuf,
    /// The fault that a deliberately faulty guest should show.
    pub fault: Option<String>,
    /// Whether the program is a user's guest, which takes only the folder and the server id.
    pub standalone: bool,
    /// A subcommand that can run in the sandbox. Without one, only a standalone guest has a wall.
    pub subcommand: Option<&'static str>,
}

impl Program {
    fn this(role: Role) -> Result<Program> {
        let path = std::env::current_exe().context("cannot find the path of this executable")?;
        Ok(Program { path, fault: None, standalone: false, subcommand: Some(subcommand(role)) })
    }

    fn can_lock(&self) -> bool {
        self.standalone || self.subcommand.is_some()
    }

    fn launch(&self, dir: &Path, id: ServerId, log: &Log) -> Result<Launch> {
        let (path, id) = (OsString::from(&self.path), OsString::from(id.to_string()));
        // The folder must not look like a flag.
        let is_flag = dir.as_os_str().as_encoded_bytes().starts_with(b"-");
        let dir = Path::new(if is_flag || self.standalone { "." } else { "" }).join(dir);
        let command = if self.standalone {
            vec![path, dir.into(), id]
        } else {
            let subcommand = self.subcommand.unwrap_or(subcommand(Role::GuestReplica));
            vec![path, subcommand.into(), "--dir".into(), dir.into(), "--id".into(), id]
        };
        let mut launch = Launch::new(command, log.output().context("cannot open a log")?);
        launch.variables.extend(self.fault.clone().map(|it| (guest_replica::FAULT_VARIABLE, it)));
        Ok(launch)
    }
}

/// Guests that run another program than this one, by server.
pub type Programs = BTreeMap<ServerId, Program>;

/// A server and its logs.
struct Member {
    server: Server,
    /// By role.
    logs: [Log; 2],
    sandbox: Option<Sandbox>,
    /// What the guest runs, if not this program.
    program: Option<Program>,
    /// What the guest's program must pass before each start (J11).
    check: Option<ProgramCheck>,
    is_given_up: bool,
}

impl Member {
    fn deaths(&mut self, exits: &[Exit]) -> Vec<Death> {
        let id = self.server.id();
        let death = |exit: &Exit| {
            let log = &mut self.logs[exit.role as usize];
            let death = Death::new(id, exit, log);
            log.begin_run();
            death
        };
        exits.iter().map(death).collect()
    }
}

/// All processes of a cluster on this machine. Dropping the supervisor kills them.
pub struct Supervisor {
    /// This field is first, so that the processes are killed before the lock is released.
    members: Vec<Member>,
    dir: PathBuf,
    wall: Wall,
    machine: Option<Machine>,
    _lock: Lock,
}

impl Supervisor {
    /// Starts a host agent and a guest replica for every server, with the wall of `server.toml`
    /// unless `wall` names one. To be called on the main thread: a child ends with the *thread*
    /// that started it.
    pub fn start(
        dir: &Path,
        cluster: &Cluster,
        programs: &Programs,
        wall: Option<Wall>,
    ) -> Result<Supervisor> {
        let paths = Paths::new(dir);
        Folder::keep_settings(dir);
        let mut this = Supervisor {
            members: Vec::new(),
            dir: dir.to_owned(),
            wall: Wall::None,
            machine: None,
            _lock: Folder::lock_processes(&paths)?,
        };
        let mut settings = Settings::default();
        settings.wall = wall;
        let settings = settings.or_file(&paths)?;
        let is_vm = settings.wall == Some(Wall::Vm);
        this.machine = is_vm.then(|| machine::for_trial(&paths)).transpose()?;
        let unwalled = programs.values().filter(|program| !program.can_lock()).count();
        let can_lock = unwalled < cluster.n() && settings.has_wall();
        if let Some(Err(why)) = can_lock.then(check_kernel) {
            return Err(bad_input(format!(
                "{why}; to run guests without a wall, give --no-sandbox to `cluster up` or `demo`"
            )));
        }
        this.wall = match &this.machine {
            Some(machine) if machine.is_emulated => Wall::Emulator,
            Some(_) => Wall::Vm,
            None => settings.wall.unwrap_or(Wall::None),
        };
        // If this fails, opening each log fails too, and that is reported.
        let _ = DirBuilder::new().mode(0o700).recursive(true).create(paths.logs());
        for id in ServerId::all(cluster.n()) {
            let logs = ROLES.map(|role| open_log(&paths, role, id));
            let host = Program::this(Role::HostAgent)?.launch(dir, id, &logs[0])?;
            let guest = Program::this(Role::GuestReplica)?.launch(dir, id, &logs[1])?;
            let mut server =
                Server::new((&paths, cluster, id), Some(host), guest, settings.rejuvenate)?;
            server.set_machine(this.machine.clone());
            let program = programs.get(&id).cloned();
            let own = program.as_ref().filter(|program| program.standalone);
            let check = ProgramCheck::new(&paths, cluster, id, own.map(|own| &*own.path));
            let shared = |sandbox| Sandbox { servers: cluster.n() as u64, ..sandbox };
            let sandbox = settings.sandbox(&paths, cluster, id).map(shared);
            this.members.push(Member {
                server,
                logs,
                sandbox,
                program,
                check: Some(check),
                is_given_up: false,
            });
        }
        for role in ROLES {
            // On an error, dropping `this` kills the processes that already run.
            ServerId::all(cluster.n()).try_for_each(|id| this.start_again(role, id))?;
        }
        Ok(this)
    }

    /// The wall around the guests that can have one.
    pub fn wall(&self) -> Wall {
        self.wall
    }

    /// What runs the guests, if they are virtual machines.
    pub fn machine(&self) -> Option<&Machine> {
        self.machine.as_ref()
    }

    pub(crate) fn has_machines(&self) -> bool {
        self.machine.is_some()
    }

    /// The time in which a new cluster must start.
    pub(crate) fn start_timeout(&self) -> Duration {
        Duration::from_secs(if self.has_machines() { 180 } else { 20 })
    }

    /// Chooses what the next [start](Self::start_again) of a guest runs. `None` is this program.
    /// The caller changes the program on purpose, so the server's note no longer counts.
    pub(crate) fn set_guest(&mut self, id: ServerId, program: Option<Program>) {
        let member = &mut self.members[id.index()];
        member.program = program;
        member.check = None;
    }

    /// Starts a process, which must not be running. Call this on the main thread, like
    /// [`Self::start`].
    pub fn start_again(&mut self, role: Role, id: ServerId) -> Result<()> {
        let has_machines = self.has_machines();
        let Member { server, logs, sandbox, program, check, .. } = &mut self.members[id.index()];
        if role == Role::GuestReplica {
            let program = program.clone().map_or_else(|| Program::this(role), Ok)?;
            let launch = server.guest_launch();
            *launch = program.launch(&self.dir, id, &logs[role as usize])?;
            launch.sandbox = sandbox.clone().filter(|_| has_machines || program.can_lock());
            launch.check = check.clone();
        }
        logs[role as usize].begin_run();
        server.start(role, &mut print).with_context(|| format!("cannot start {role} {id}"))
    }

    /// The running processes: the host agents, and then the guests.
    pub fn processes(&self) -> Vec<ServerProcess> {
        let of_role = |role| {
            self.members.iter().filter_map(move |Member { server, .. }| {
                Some(ServerProcess { role, id: server.id(), pid: server.process(role)?.pid() })
            })
        };
        ROLES.into_iter().flat_map(of_role).collect()
    }

    /// The pids of the running processes of one role, by server.
    pub fn pids(&self, role: Role) -> Vec<u32> {
        self.processes().iter().filter(|it| it.role == role).map(ServerProcess::pid).collect()
    }

    /// Whether this process of the server runs.
    pub fn runs(&self, role: Role, id: ServerId) -> bool {
        self.members[id.index()].server.process(role).is_some()
    }

    /// Whether both processes of the server have started. Others may answer at its addresses.
    pub(crate) fn has_started(&mut self, id: ServerId) -> bool {
        self.members[id.index()].server.has_started()
    }

    /// Sends a signal without waiting. After SIGKILL, call [`Self::kill`] before [`Self::deaths`],
    /// which would otherwise report this exit as unexpected.
    pub fn signal(&self, role: Role, id: ServerId, signal: Signal) -> Result<()> {
        let process = self.members[id.index()].server.process(role);
        let sent =
            process.with_context(|| format!("{role} {id} is no longer running"))?.signal(signal);
        sent.with_context(|| format!("cannot signal {role} {id}"))
    }

    /// Kills a process with SIGKILL, waits for it, and returns its pid. [`Self::deaths`] does not
    /// report this exit.
    pub fn kill(&mut self, role: Role, id: ServerId) -> Result<u32> {
        let pid = self.members[id.index()].server.kill(role);
        pid.with_context(|| format!("{role} {id} is no longer running"))
    }

    /// Kills what is left of a server, and never restarts it.
    pub(crate) fn give_up(&mut self, id: ServerId) {
        let Member { server, is_given_up, .. } = &mut self.members[id.index()];
        ROLES.into_iter().for_each(|role| _ = server.kill(role));
        *is_given_up = true;
    }

    /// Restarts what has died, and replaces guests. Call this often, after [`Self::deaths`].
    pub(crate) fn supervise(&mut self) {
        for Member { server, .. } in self.members.iter_mut().filter(|it| !it.is_given_up) {
            for role in server.supervise(&mut print) {
                output::eprint_nonblocking(&format!("{role} {} was restarted", server.id()));
            }
        }
    }

    /// The last log line of each running process, if it is a warning or an error.
    pub(crate) fn last_warnings(&self) -> Vec<String> {
        let complaint = |process: &ServerProcess| {
            let line = self.members[process.id.index()].logs[process.role as usize].last_line()?;
            let (_, what) = line.split_once(" ERROR ").or_else(|| line.split_once(" WARN "))?;
            Some(with_process_name(process.role, process.id, what.trim()))
        };
        self.processes().iter().filter_map(complaint).collect()
    }

    /// Keeps logs from filling the disk.
    pub(crate) fn trim_logs(&mut self) {
        self.members.iter_mut().flat_map(|member| &mut member.logs).for_each(Log::trim);
    }

    /// The processes that exited since the last call.
    pub fn deaths(&mut self) -> Vec<Death> {
        self.collect_deaths(|server| server.exits(&mut print))
    }

    fn collect_deaths(&mut self, exits: impl Fn(&mut Server) -> Vec<Exit>) -> Vec<Death> {
        let of_member = |member: &mut Member| {
            let exits = exits(&mut member.server);
            member.deaths(&exits)
        };
        self.members.iter_mut().flat_map(of_member).collect()
    }

    /// Stops all processes with SIGTERM, and with SIGKILL after [`HOST_STOP`]. Returns a message
    /// for each process that did not stop cleanly.
    pub fn stop(mut self) -> Vec<String> {
        let mut unclean = self.collect_deaths(Server::last_exits);
        terminate(
            self.members.iter_mut().flat_map(|it| it.server.processes()).collect(),
            HOST_STOP,
        );
        let stopped = self.collect_deaths(Server::last_exits);
        unclean.extend(stopped.into_iter().filter(|death| !death.is_clean_stop()));
        let late = self.processes().into_iter().map(|ServerProcess { role, id, .. }| {
            format!("{role} {id} did not stop within {} ms and was killed", HOST_STOP.as_millis())
        });
        unclean.iter().map(Death::to_string).chain(late).collect()
    }
}

/// Shows the guards' warnings and replacements. The commands report by themselves what serves.
fn print(level: Level, line: &str) {
    if level == Level::Warn || line.contains("is replaced") {
        output::eprint_nonblocking(line);
    }
}

fn open_log(paths: &Paths, role: Role, id: ServerId) -> Log {
    let name = if role == Role::HostAgent { "host" } else { "guest" };
    let path = paths.logs().join(format!("{name}-{id}.log"));
    let (log, opened) = Log::open(&path);
    if let Err(error) = opened {
        let path = path.display();
        output::eprint_nonblocking(&format!(
            "cannot write {path}: {error}; the log of {role} {id} is discarded"
        ));
    }
    log
}
