//! Supervises one process of a server through all its runs: starts it, notices its exit, and knows
//! when the next start is due.
//!
//! A server has one slot for its trusted *host agent*, and one for its *guest*, which an attacker
//! may control. A slot never holds two processes: a start first kills the last one. Restarts use
//! exponential backoff, so a process that keeps crashing cannot keep the host busy.
//!
//! `docs/internals/protocol` has the rules that labels such as X1 name, and a glossary.

use std::fmt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use protocol::limits::TICK_VARIABLE;
use shared_registers::cluster::Wall;

use crate::Log;
use crate::error::GuardError;
use crate::launch::{Launch, Tie};
use crate::limits::{EXCUSED_PAUSE, LONGEST_PAUSE, PAUSE, SETTLED};
use crate::machine::Machine;
use crate::machine::run::Ended;
use crate::process::Process;
use crate::program_note::ProgramCheck;
use crate::sandbox::{REPLACE_ME, Walled};

/// Which process of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The trusted process, which keeps the server's copy of the replicated logs.
    HostAgent,
    /// The process that serves clients, and may be compromised.
    GuestReplica,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::HostAgent => "host agent",
            Role::GuestReplica => "guest replica",
        })
    }
}

/// How a process ended by itself.
#[non_exhaustive]
pub struct Exit {
    /// Which process.
    pub role: Role,
    /// Its process id.
    pub pid: u32,
    /// Its exit code or signal.
    pub status: ExitStatus,
    /// How long the process ran.
    pub lived: Duration,
    /// The time until its next start is due.
    pub pause: Duration,
}

/// A process whose exit the guard has not yet seen. Dropping it kills its whole group.
struct Run {
    /// Declared first, so that the process ends before `walled` copies the rest of its log.
    process: Process,
    walled: Option<Walled>,
    began: Instant,
}

/// The place of one process in a server, which outlasts the process's restarts.
pub(crate) struct Slot {
    pub(crate) role: Role,
    pub(crate) launch: Launch,
    /// The virtual machine for the guest, if it gets one. The slot's process is then only the relay
    /// that carries the machine's connections.
    pub(crate) machine: Option<Machine>,
    /// How often an idle guest is to write a record, so that the other guards see it is alive.
    tick: Option<Duration>,
    run: Option<Run>,
    /// When the next start is due, after an exit.
    due: Option<Instant>,
    /// The next restart delay.
    pause: Duration,
}

impl Slot {
    pub(crate) fn new(role: Role, launch: Launch, tick: Option<Duration>) -> Slot {
        Slot { role, launch, machine: None, tick, run: None, due: None, pause: PAUSE }
    }

    pub(crate) fn process(&self) -> Option<&Process> {
        self.run.as_ref().map(|run| &run.process)
    }

    pub(crate) fn walled(&self) -> Option<&Walled> {
        self.run.as_ref()?.walled.as_ref()
    }

    pub(crate) fn process_mut(&mut self) -> Option<&mut Process> {
        self.run.as_mut().map(|run| &mut run.process)
    }

    /// Kills a process that still runs, and starts a new one. The child dies with the *thread* that
    /// calls this. If the start fails, the next one is due after a delay.
    pub(crate) fn start(&mut self, log: &mut Log<'_>) -> Result<(), GuardError> {
        self.kill();
        let checked = self.launch.check.as_mut().map_or(Ok(()), ProgramCheck::run);
        checked.inspect_err(|_| _ = self.delay(Duration::ZERO))?;
        let started = match (self.launch.sandbox.clone(), self.role) {
            (Some(sandbox), _) => {
                (sandbox.start((&self.launch, self.machine.as_ref()), self.tick, log))
                    .map(|(process, walled)| (process, Some(walled)))
            }
            (None, role) => {
                let tie = if role == Role::HostAgent { Tie::Host } else { Tie::Guest };
                let tick = self.tick.map(|tick| (TICK_VARIABLE, tick.as_millis().to_string()));
                let process = self.launch.spawn(tie, tick);
                process.map(|child| (child, None)).map_err(GuardError::system("start a process"))
            }
        };
        let (process, walled) = started.inspect_err(|_| _ = self.delay(Duration::ZERO))?;
        self.run = Some(Run { process, walled, began: Instant::now() });
        Ok(())
    }

    /// Kills the process, and returns its id. No start is due afterwards.
    pub(crate) fn kill(&mut self) -> Option<u32> {
        self.due = None;
        self.run.take().map(|run| run.process.pid())
    }

    pub(crate) fn is_due(&self) -> bool {
        self.due.is_some_and(|due| Instant::now() >= due)
    }

    /// Makes the next start due after a delay, which grows while processes are short-lived.
    fn delay(&mut self, lived: Duration) -> Duration {
        let pause = if lived > SETTLED { PAUSE } else { self.pause };
        self.due = Some(Instant::now() + pause);
        self.pause = (pause * 2).min(LONGEST_PAUSE);
        pause
    }

    /// The wall behind which this slot starts its process.
    pub(crate) fn wall(&self) -> Wall {
        match (&self.launch.sandbox, &self.machine) {
            (None, _) => Wall::None,
            (_, None) => Wall::Sandbox,
            (_, Some(Machine { is_emulated: true, .. })) => Wall::Emulator,
            (_, Some(_)) => Wall::Vm,
        }
    }

    /// Starts a virtual machine once its host agent is there, and reports the end of either.
    pub(crate) fn tend_machine(&mut self) -> Option<Ended> {
        let run = self.run.as_mut()?;
        let ended = run.walled.as_mut()?.machine.as_mut()?.tend()?;
        // A relay must not outlive its QEMU (X1). It gets a moment to exit by itself, because it
        // passes on the guest's exit code (X5).
        if ended == Ended::Qemu {
            run.process.end_within(Duration::from_secs(1));
        }
        Some(ended)
    }

    /// Kills a sandboxed guest that has done what no correct one does, and returns what that was.
    pub(crate) fn stop_offender(&mut self) -> Option<&'static str> {
        let run = self.run.as_ref()?;
        let offence = run.walled.as_ref()?.offence()?;
        let began = run.began;
        self.kill();
        self.delay(began.elapsed());
        Some(offence)
    }

    /// Returns how the process has exited, if it has. The exit's pause is zero for a sandboxed
    /// guest that asks to be replaced, because that is no failure (W5).
    pub(crate) fn take_exit(&mut self) -> Option<Exit> {
        let run = self.run.as_mut()?;
        let status = run.process.ended()?;
        let lived = run.began.elapsed();
        let asks_for_successor = run.walled.is_some() && status.code() == Some(REPLACE_ME.into());
        // The process has ended, but the children that it has left must be killed too.
        let pid = self.kill()?;
        let delay = self.delay(lived);
        // The delay grows in any case, so a guest that keeps asking has to wait like any other.
        let is_excused = asks_for_successor && delay <= EXCUSED_PAUSE;
        let pause = if is_excused { Duration::ZERO } else { delay };
        Some(Exit { role: self.role, pid, status, lived, pause })
    }
}
