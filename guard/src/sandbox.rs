//! The sandbox (W1 to W6): a guest that can name no path, address or other process.
//!
//! The guest's program runs twice, with `--sandbox STEP` and a control socket as standard input.
//! First it [prepares](Step::Prepare), and tells the size of the stored state. Then it
//! [serves](Step::Serve), within limits that suit this size.
//!
//! | module | runs in | job |
//! |---|---|---|
//! | `filter`, `lock` | the guest, before it serves | shuts the guest in |
//! | `broker` | the guard | answers the guest's requests, and copies its log |
//! | `sizes` | the guard | chooses the limits on memory and disk |

mod broker;
mod filter;
mod lock;
mod sizes;

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::str::FromStr;
use std::time::Duration;

use shared_registers::cluster::{Cluster, ConfigError, Paths};
use shared_registers::ids::ServerId;

use crate::error::GuardError;
use crate::launch::{Launch, Tie, tied};
use crate::limits::{ALLOCATOR, PREPARE_TIMEOUT, RELAY_MEMORY};
use crate::machine::run::Run;
use crate::machine::{self, IMAGE_VARIABLE, Machine};
use crate::process::Process;
use crate::{Level, Log};
pub use broker::ANSWER_WORDS;
use broker::{Broker, Grants};
pub use lock::{check_kernel, drop_rights, lock, lock_with_holes};
pub(crate) use sizes::Limits;
pub use sizes::{default_guest_memory, machine_memory};

/// The exit code of a guest whose registers are stale, or whose limits are too low (W5).
pub const REPLACE_ME: u8 = 75;
/// The first byte of a program that prepares. The size of the state follows as a `u64`.
pub const HELLO: u8 = 1;

/// What the guest's program is to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Check the configuration and convert old snapshots. Then lock, and measure the state.
    Prepare,
    /// Lock, and be the guest.
    Serve,
}

impl FromStr for Step {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Step, &'static str> {
        match text {
            "prepare" => Ok(Step::Prepare),
            "serve" => Ok(Step::Serve),
            _ => Err("only a guard may give --sandbox"),
        }
    }
}

/// The sandbox of one server.
#[derive(Clone)]
pub struct Sandbox {
    /// The cluster's folder.
    pub paths: Paths,
    /// Its configuration. Each start reads it again, as the guest does.
    pub cluster: Cluster,
    /// The server.
    pub me: ServerId,
    /// The guest's memory, without the register files. `None` gives it a share of the machine.
    pub memory: Option<u64>,
    /// The guest's disk, likewise.
    pub disk: Option<u64>,
    /// How many servers share the machine.
    pub servers: u64,
    /// Put before each line of the guest's log, so that it cannot pass for another's.
    pub label: String,
}

/// What the guard holds of a sandboxed process. Dropping it copies the rest of the log.
pub(crate) struct Walled {
    /// The machine whose relay the process is. Declared first, so that it ends before its log.
    pub(crate) machine: Option<Run>,
    sandbox: Sandbox,
    broker: Broker,
    /// The disk counts as filled from this length on.
    disk_full: u64,
    largest_offer: u64,
}

impl Walled {
    /// U15: the disk that the free space would give a new guest now.
    pub(crate) fn disk_offer(&self) -> u64 {
        sizes::room_for_disk(&self.sandbox).min(self.largest_offer)
    }

    /// What the guest has done that no correct guest does.
    pub(crate) fn offence(&self) -> Option<&'static str> {
        let enlarged =
            || self.sandbox.write_file_has_grown().then_some("it has enlarged its write file");
        let filled =
            || (self.sandbox.disk_bytes() >= self.disk_full).then_some("it has filled its disk");
        self.broker.offence().or_else(enlarged).or_else(filled)
    }
}

impl Sandbox {
    /// Starts the guest. If its preparation fails, the result is that process, which has ended.
    pub(crate) fn start(
        mut self,
        (launch, machine): (&Launch, Option<&Machine>),
        tick: Option<Duration>,
        log: &mut Log<'_>,
    ) -> Result<(Process, Walled), GuardError> {
        self.cluster = Cluster::load(&self.paths)?;
        let pipe = || io::pipe().map_err(GuardError::system("start the guest"));
        let (output, input) = pipe()?;
        let (mut process, control) = self.spawn((launch, machine), "prepare", None, &input)?;
        let broker = Broker::start(&self, launch, output, None)?;
        let mut walled = Walled {
            machine: None,
            sandbox: self.clone(),
            broker,
            disk_full: u64::MAX,
            largest_offer: 0,
        };
        let Some(state) = self.measure((launch, machine), &mut process, control)? else {
            return Ok((process, walled));
        };
        drop(process);
        self.trim_write_file();
        let mut limits =
            Limits::choose(&self, (state, machine.is_some()), &mut |line| log(Level::Warn, line));
        walled.largest_offer = limits.largest_offer;
        let (output, input) = pipe()?;
        let mut port = None;
        if let Some(machine) = machine {
            let run = Run::new((machine, &self), launch, (limits, tick), &input);
            let (run, relays) = run.map_err(GuardError::system("prepare the machine"))?;
            walled.machine = Some(run);
            port = Some(relays);
            limits = Limits { memory: RELAY_MEMORY, ..Limits::default() };
        } else if self.disk_bytes() < limits.disk {
            walled.disk_full = limits.disk;
        }
        let (process, control) = self.spawn((launch, machine), "serve", Some(limits), &input)?;
        let grants = Grants { control, pid: process.pid(), limits, tick, port };
        walled.broker = Broker::start(&self, launch, output, Some(grants))?;
        Ok((process, walled))
    }

    /// W1. Returns the process and its control socket.
    fn spawn(
        &self,
        (launch, machine): (&Launch, Option<&Machine>),
        step: &str,
        limits: Option<Limits>,
        log: &io::PipeWriter,
    ) -> Result<(Process, UnixStream), GuardError> {
        let geometry = self.cluster.geometry(self.me);
        let registers = geometry.read_file_bytes() + geometry.write_file_bytes();
        let (memory, disk) = limits.map_or((u64::MAX, u64::MAX), |it| (it.memory, it.disk));
        let tie = Tie::Sandboxed { address_space: memory.saturating_add(registers), file: disk };
        let spawn = || -> io::Result<_> {
            let (control, theirs) = UnixStream::pair()?;
            let mut command = tied(&launch.command, tie);
            command.args(["--sandbox", step]).env_clear().envs(ALLOCATOR);
            command.envs(std::env::var_os("DIFATO_LOG").map(|level| ("DIFATO_LOG", level)));
            command.envs(machine.map(|machine| (IMAGE_VARIABLE, &machine.image)));
            command.stdin(OwnedFd::from(theirs)).stdout(log.try_clone()?).stderr(log.try_clone()?);
            Ok((Process::spawn_session(&mut command)?, control))
        };
        spawn().map_err(GuardError::system("start the guest"))
    }

    /// Waits for the size of the stored state. Returns `None` if the program has failed.
    fn measure(
        &self,
        (launch, machine): (&Launch, Option<&Machine>),
        process: &mut Process,
        mut control: UnixStream,
    ) -> Result<Option<u64>, GuardError> {
        control.set_read_timeout(Some(PREPARE_TIMEOUT)).map_err(GuardError::system("wait"))?;
        let mut hello = [0];
        let mut size = [0; 8];
        let program = launch.command[0].display();
        if control.read_exact(&mut hello).is_ok() && machine.is_some() && hello == [HELLO] {
            Err(ConfigError(format!("{program} is too old for the wall `vm`; build it again")))?;
        } else if hello != [machine.map_or(HELLO, |_| machine::HELLO)] {
            let advice = "see its log; your own program needs `launch_sandboxed` or --no-sandbox";
            Err(ConfigError(format!("{program} did not start in the sandbox; {advice}")))?;
        }
        loop {
            let was_locked = lock::is_locked(process.pid());
            match control.read_exact(&mut size) {
                Ok(()) => return Ok(Some(u64::from_le_bytes(size))),
                // Until it locks, the program is trusted. It may be converting a large state.
                Err(error) if error.kind() == ErrorKind::WouldBlock && !was_locked => {}
                Err(_) => {
                    process.end_within(Duration::from_secs(1));
                    return Ok(None);
                }
            }
        }
    }

    fn disk_bytes(&self) -> u64 {
        fs::metadata(self.paths.snapshot_disk(self.me)).map_or(0, |disk| disk.len())
    }

    fn write_file_has_grown(&self) -> bool {
        let size = self.cluster.geometry(self.me).write_file_bytes();
        fs::metadata(self.paths.write_file(self.me)).is_ok_and(|file| file.len() > size)
    }

    /// Frees the space that an earlier guest has added to the write file.
    fn trim_write_file(&self) {
        if self.write_file_has_grown() {
            let file = OpenOptions::new().write(true).open(self.paths.write_file(self.me));
            let size = self.cluster.geometry(self.me).write_file_bytes();
            // The host agent's next start does the same.
            let _ = file.and_then(|file| file.set_len(size));
        }
    }
}
