//! Supervises the processes of one server: starts them, restarts them, and replaces the guest.
//!
//! A server has a trusted *host agent*, and a *guest* that an attacker may control. A guest is
//! replaced by killing it and starting its program anew, which removes an intruder. A process
//! always ends before its successor starts, because both would use the same files. The caller
//! drives a [`Server`] by polling [`Server::exits`] and [`Server::supervise`].
//!
//! `difato guard` has a [`Server`] without a host agent, `difato server run` a whole one, and
//! `difato cluster up` one for each id. Use it on the main thread, because a child ends with the
//! *thread* that started it.
//!
//! `docs/internals/protocol` has the rules that labels such as W5 name, and a glossary.

use std::time::Duration;

use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;
use shared_registers::words::explain_bus_errors;

use crate::error::GuardError;
use crate::launch::Launch;
use crate::machine::Machine;
use crate::machine::run::Ended;
use crate::notice::Cause;
use crate::observer::Observer;
use crate::process::Process;
use crate::program_note::ProgramCheck;
use crate::replacement::Turns;
use crate::report::Report;
use crate::slot::Slot;
pub use crate::slot::{Exit, Role};
use crate::started::Signs;
use crate::{Level, Log};

/// One server. Dropping it kills its processes.
pub struct Server {
    me: ServerId,
    /// The host agent, if there is one, and then the guest.
    slots: Vec<Slot>,
    observer: Observer,
    /// What the server's files looked like before the start. `None` once both processes have
    /// changed them.
    before: Option<Signs>,
    /// Tells local commands which wall the guest has. `None` for a server without a host agent.
    report: Option<Report>,
}

impl Server {
    /// Starts nothing yet. The guest is replaced once per `rejuvenate`.
    pub fn new(
        (paths, cluster, me): (&Paths, &Cluster, ServerId),
        host: Option<Launch>,
        guest: Launch,
        rejuvenate: Option<Duration>,
    ) -> Result<Server, GuardError> {
        explain_bus_errors().map_err(GuardError::system("handle SIGBUS"))?;
        let observer = Observer::new((paths, cluster, me), rejuvenate)?;
        let report = host.is_some().then(|| Report::claim(paths, me)).transpose()?;
        let host = host.map(|host| Slot::new(Role::HostAgent, host, None));
        let tick = observer.core.turns.as_ref().map(Turns::tick);
        let guest = Slot::new(Role::GuestReplica, guest, tick);
        let slots = host.into_iter().chain([guest]).collect();
        let before = Signs::read(paths, me);
        Ok(Server { me, slots, observer, before: Some(before), report })
    }

    /// The server's id.
    pub fn id(&self) -> ServerId {
        self.me
    }

    fn slot(&mut self, role: Role) -> Option<&mut Slot> {
        self.slots.iter_mut().find(|slot| slot.role == role)
    }

    fn guest(&mut self) -> &mut Slot {
        self.slot(Role::GuestReplica).expect("every server has a guest")
    }

    /// How the guest is started from now on.
    pub fn guest_launch(&mut self) -> &mut Launch {
        &mut self.guest().launch
    }

    /// From now on, a guest whose launch has a sandbox runs in this virtual machine instead.
    pub fn set_machine(&mut self, machine: Option<Machine>) {
        self.guest().machine = machine;
    }

    /// Starts the process with this `role`. One that still runs is killed first.
    pub fn start(&mut self, role: Role, log: &mut Log<'_>) -> Result<(), GuardError> {
        self.kill(role);
        self.observer.on_start(role);
        self.slot(role).map_or(Ok(()), |slot| slot.start(log))?;
        if role == Role::GuestReplica {
            let wall = self.guest().wall();
            self.report.iter().for_each(|report| report.set(wall));
        }
        Ok(())
    }

    /// Kills a process and returns its id. It stays down until it is [started](Self::start).
    pub fn kill(&mut self, role: Role) -> Option<u32> {
        self.slot(role)?.kill()
    }

    /// The process with this `role`, if it runs or was not yet found dead.
    pub fn process(&self, role: Role) -> Option<&Process> {
        self.slots.iter().find(|slot| slot.role == role)?.process()
    }

    /// All processes that run or were not yet found dead, the host agent first.
    pub fn processes(&mut self) -> impl Iterator<Item = &mut Process> {
        self.slots.iter_mut().filter_map(Slot::process_mut)
    }

    /// Whether the host agent and the guest have started, and have their addresses.
    pub fn has_started(&mut self) -> bool {
        self.before.take_if(|before| before.have_changed(&self.observer.paths, self.me));
        self.before.is_none()
    }

    /// The processes that have exited since the last call. A guest that asks to be replaced is
    /// not among them, and is replaced at once (W5).
    pub fn exits(&mut self, log: &mut Log<'_>) -> Vec<Exit> {
        // The next host agent may make new files, and a virtual machine would not notice (X6).
        if self.guest().tend_machine() == Some(Ended::HostAgent) {
            self.replace(Cause::HostEnded, "its machine has lost the host agent", log);
        }
        let mut exits: Vec<_> = self.slots.iter_mut().filter_map(Slot::take_exit).collect();
        // Only a guest that asks to be replaced has no pause, and the guest's slot is the last.
        if exits.pop_if(|exit| exit.pause.is_zero()).is_some() {
            self.replace(Cause::Asked, "it has asked for that; see its log", log);
        } else if exits.iter().any(|exit| exit.role == Role::GuestReplica) {
            self.observer.cause = Cause::Exited;
        }
        exits
    }

    /// As [`Self::exits`], for a server that is stopping. It replaces no guest.
    pub fn last_exits(&mut self) -> Vec<Exit> {
        let exits = self.slots.iter_mut().filter_map(Slot::take_exit);
        exits.filter(|exit| !exit.pause.is_zero()).collect()
    }

    /// Restarts what has exited or hangs, and replaces the guest when that is due. Call this often,
    /// after [`Self::exits`]. Returns the processes that were restarted.
    pub fn supervise(&mut self, log: &mut Log<'_>) -> Vec<Role> {
        if self.guest().launch.check.is_some()
            && self.has_started()
            && let Some(Err(why)) = self.guest().launch.check.as_mut().map(ProgramCheck::note)
        {
            log(Level::Warn, &why.to_string());
        }
        let guest = self.slots.last().expect("every server has a guest");
        if let Some((cause, why)) = self.observer.reason(guest, log) {
            self.replace(cause, &why, log);
        }
        let host = self.process(Role::HostAgent).map(Process::pid);
        if host.is_some_and(|pid| self.observer.host_hangs(pid)) {
            log(Level::Warn, &format!("host agent {} hangs; restarting it", self.me));
            self.try_start(Role::HostAgent, log);
        }
        // An offender's successor waits for the restart delay, as after a crash. Otherwise an
        // intruder could cause restarts at will.
        if let Some(why) = self.guest().stop_offender() {
            self.observer.cause = Cause::Offence;
            log(Level::Warn, &format!("guest {} is replaced by a clean one: {why}", self.me));
        }
        let due = self.slots.iter().filter(|slot| slot.is_due());
        let mut due: Vec<_> = due.map(|slot| slot.role).collect();
        due.retain(|role| self.try_start(*role, log));
        due
    }

    fn replace(&mut self, cause: Cause, why: &str, log: &mut Log<'_>) {
        self.observer.cause = cause;
        log(Level::Info, &format!("guest {} is replaced by a clean one: {why}", self.me));
        self.try_start(Role::GuestReplica, log);
    }

    /// Returns whether the process has started. If not, its slot makes another try due.
    fn try_start(&mut self, role: Role, log: &mut Log<'_>) -> bool {
        let started = self.start(role, log);
        started.inspect_err(|error| log(Level::Warn, &format!("{error}; trying again"))).is_ok()
    }
}
