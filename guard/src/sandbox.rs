//! The sandbox: starts a guest that can name no path, address or other process (W1 to W6).
//!
//! The *guest* is the process of a server that an attacker may control. The protocol assumes that
//! the guest reaches its trusted host only through two shared files, the *registers*. The sandbox
//! enforces this by privilege separation. The guest locks itself with a seccomp filter, and from
//! then on has only the descriptors that the *guard*, this process, opens for it. The guest's
//! program is trusted until it locks, and gets no descriptor from the guard before that.
//!
//! The guest's program runs twice, with `--sandbox STEP` and a control socket as standard input.
//! First it [prepares](Step::Prepare), and tells the size of the stored state. Then it
//! [serves](Step::Serve), within limits that suit this size. Two runs are needed because a
//! process's limits are set before it starts, and the guard must not decode a guest's disk itself.
//!
//! | module | runs in | job |
//! |---|---|---|
//! | `filter`, `lock` | the guest, before it serves | shuts the guest in |
//! | `broker` | the guard | answers the guest's requests, and copies its log |
//! | `sizes` | the guard | chooses the limits on memory and disk |
//!
//! `docs/internals/protocol` has the rules that labels such as W6 name, and a glossary.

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
pub use lock::{check_kernel, drop_rights, lock};
pub(crate) use sizes::Limits;
pub use sizes::{default_guest_memory, machine_memory};

/// The exit code with which a guest asks for a successor, because its registers are stale or its
/// limits are too low. A locked guest cannot mend either by itself (W5).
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
    /// The cluster's configuration. Each start reads it again, as the guest does.
    pub cluster: Cluster,
    /// The server.
    pub me: ServerId,
    /// The guest's memory, without the register files. `None` gives it a share of the machine.
    pub memory: Option<u64>,
    /// The size of the guest's disk. `None` gives it a share of the free space.
    pub disk: Option<u64>,
    /// How many servers share the machine.
    pub servers: u64,
    /// Put before each line of the guest's log, so that it cannot pass for another's.
    pub label: String,
}

/// What the guard holds of a sandboxed process. Dropping it copies the rest of the log.
pub(crate) struct Walled {
    /// The virtual machine, if the sandboxed process is only its relay. Declared first, so that
    /// QEMU ends before the broker copies the rest of the log.
    pub(crate) machine: Option<Run>,
    sandbox: Sandbox,
    broker: Broker,
    /// The length at which the guest has filled its disk. `u64::MAX` if the length shows nothing,
    /// because the disk had its whole length from the start.
    disk_full: u64,
    /// The upper bound of [`Self::disk_offer`].
    largest_offer: u64,
}

impl Walled {
    /// The disk limit that the free space would give a new guest now. A guest that started on a
    /// full disk reports this, so that the commands do not judge it by its low limit (U15).
    pub(crate) fn disk_offer(&self) -> u64 {
        sizes::room_for_disk(&self.sandbox).min(self.largest_offer)
    }

    /// What the guest has done that no correct guest does, in words for the log (W4).
    pub(crate) fn offence(&self) -> Option<&'static str> {
        // The kernel has one length limit for all files of a process. That limit suits the disk, so
        // it does not keep the guest from enlarging its write file.
        let enlarged =
            || self.sandbox.write_file_has_grown().then_some("it has enlarged its write file");
        let filled =
            || (self.sandbox.disk_bytes() >= self.disk_full).then_some("it has filled its disk");
        self.broker.offence().or_else(enlarged).or_else(filled)
    }
}

impl Sandbox {
    /// Runs the guest's program to prepare, and then starts it to serve. With a `machine`, the
    /// process that serves is the machine's relay.
    ///
    /// If the preparation fails, the result is the process that prepared, which has ended. The
    /// caller then reports it and tries again, as after any other exit.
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
        let mut kvm_errors = None;
        if let Some(machine) = machine {
            let run = Run::new((machine, &self), launch, (limits, tick), &input);
            let (run, relays) = run.map_err(GuardError::system("prepare the machine"))?;
            kvm_errors = Some(run.kvm_errors.clone());
            walled.machine = Some(run);
            port = Some(relays);
            // The chosen limits went to the machine. The relay holds no state and writes no file.
            limits = Limits { memory: RELAY_MEMORY, ..Limits::default() };
        } else if self.disk_bytes() < limits.disk {
            walled.disk_full = limits.disk;
        }
        let (process, control) = self.spawn((launch, machine), "serve", Some(limits), &input)?;
        let grants = Grants { control, pid: process.pid(), limits, tick, port, kvm_errors };
        walled.broker = Broker::start(&self, launch, output, Some(grants))?;
        Ok((process, walled))
    }

    /// Starts one `step` of the guest's program, and returns the process and its control socket.
    /// The process inherits almost nothing, because the guard's variables and descriptors may hold
    /// secrets (W1).
    fn spawn(
        &self,
        (launch, machine): (&Launch, Option<&Machine>),
        step: &str,
        limits: Option<Limits>,
        log: &io::PipeWriter,
    ) -> Result<(Process, UnixStream), GuardError> {
        let geometry = self.cluster.geometry(self.me);
        let registers = geometry.read_file_bytes() + geometry.write_file_bytes();
        let (memory, disk) =
            limits.map_or((u64::MAX, u64::MAX), |limits| (limits.memory, limits.disk));
        // The mapped registers take address space, but do not count as the guest's memory.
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
        // A program that does not know machines ignores the image, and greets as for the sandbox.
        if control.read_exact(&mut hello).is_ok() && machine.is_some() && hello == [HELLO] {
            Err(ConfigError(format!("{program} is too old for the wall `vm`; build it again")))?;
        } else if hello != [machine.map_or(HELLO, |_| machine::HELLO)] {
            let advice = "see its log; your own program needs `launch_sandboxed` or --no-sandbox";
            Err(ConfigError(format!("{program} did not start in the sandbox; {advice}")))?;
        }
        loop {
            // This is checked before the wait, so that a locked program gets one whole timeout.
            let was_locked = lock::is_locked(process.pid());
            match control.read_exact(&mut size) {
                Ok(()) => return Ok(Some(u64::from_le_bytes(size))),
                // Until it locks, the program is trusted. It may be converting a large state.
                Err(error) if error.kind() == ErrorKind::WouldBlock && !was_locked => {}
                // The program has failed, or is too slow for one that reads a guest's data. It gets
                // a moment to exit by itself, so that the log shows its own exit code.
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
            // A failure is ignored, because the host agent's next start trims the file too.
            let _ = file.and_then(|file| file.set_len(size));
        }
    }
}
