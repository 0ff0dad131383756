//! The hidden subcommands `watchdog` and `watched`. Instructions go in through one pipe, and the
//! [`Ending`] comes out through another.
//!
//! The watchdog blocks all signals, and writes nothing that could make it wait.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, ErrorKind};
use std::os::fd::{AsFd, RawFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use cluster_tools::error::Exit;
use coordination_client::calls::boot_time;
use guard::process::{ParentError, exit_with_parent};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill, killpg};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::{Pid, close, getpgid, getpgrp, getppid, setsid};
use serde::de::DeserializeOwned;

use super::outsider::Outsider;
use super::signals::exit_code;
use super::tree::Tree;
use super::{Ending, Instruction, Rules, THIS_PROGRAM, write_line};
use crate::watchdog::args::{WatchdogArgs, WatchedArgs};

/// How often the watchdog looks whether an [`Outsider`] has exited.
const OUTSIDER_POLL: Duration = Duration::from_millis(50);

/// Runs `difato watchdog`.
pub fn run(args: &WatchdogArgs) -> Result<()> {
    SigSet::all().thread_block()?;
    prctl::set_name(c"lease-watchdog")?;
    let mut input = BufReader::new(inherited(args.input, File::options().read(true))?);
    let mut output = inherited(args.output, File::options().write(true))?;
    let (rules, outsider): (Rules, Option<Outsider>) =
        read_line(&mut input).context("the watchdog got no deadline")?;
    let tree = Tree::adopt_orphans()?;
    let exits = SignalFd::with_flags(&Signal::SIGCHLD.into(), SfdFlags::all())?;
    let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?;
    let mut ending = Ending::default();
    let mut events = Events { input: Some(input), exits, timer };
    if let Some(outsider) = outsider {
        let caller = getppid();
        let exited = follow_outsider(outsider, rules.deadline, &mut events);
        ending.survivors = outsider.kill(caller);
        ending.code = exited?.then_some(0);
    } else if boot_time() + rules.grace < rules.deadline {
        let command = Command::new(THIS_PROGRAM)
            .args(["watched", "--guard", &Pid::this().to_string(), "--"])
            .args(&args.command)
            .spawn()
            .context("cannot start the command")?;
        let mut watch = Watch { command, callers_group: getpgrp(), rules, events };
        ending = watch.run(&tree).inspect_err(|_| _ = tree.kill())?;
    }
    // The caller may be gone.
    let _ = write_line(&mut output, &ending);
    Ok(())
}

/// Returns `true` when the process has exited, and `false` when it is time to kill it.
fn follow_outsider(
    outsider: Outsider,
    mut deadline: Duration,
    events: &mut Events,
) -> Result<bool> {
    setsid()?;
    while outsider.runs() && boot_time() < deadline {
        match events.sleep_until(deadline.min(boot_time() + OUTSIDER_POLL))? {
            Some(Instruction::Extend(later)) => deadline = later,
            Some(Instruction::Signal(number)) => _ = outsider.signal(number.try_into().ok()),
            Some(Instruction::Stop) => break,
            Some(Instruction::Typed(_)) | None => {}
        }
    }
    Ok(!outsider.runs())
}

/// Runs `difato watched`, which turns into the command. The kernel kills it if the watchdog dies.
pub fn become_command(args: &WatchedArgs) -> Result<()> {
    exit_with_parent(args.guard, Signal::SIGKILL).map_err(|error| match error {
        ParentError::Gone(_) => anyhow!("the watchdog has exited"),
        other => other.into(),
    })?;
    SigSet::empty().thread_set_mask()?;
    let (program, arguments) = args.command.split_first().expect("clap requires a command");
    let error = Command::new(program).args(arguments).exec();
    let code = if error.kind() == ErrorKind::NotFound { 127 } else { 126 };
    let is_script = code == 127 && program.as_encoded_bytes().contains(&b' ');
    let hint = if is_script { "; to run a shell command, put `sh -c` before it" } else { "" };
    Err(Exit::with(code, format!("cannot run {program:?}: {error}{hint}")))
}

/// Takes over an inherited pipe, so that the command does not inherit it too.
fn inherited(fd: RawFd, options: &OpenOptions) -> Result<File> {
    let pipe = options.open(format!("/proc/self/fd/{fd}")).context("the watchdog has no pipe")?;
    close(fd)?;
    Ok(pipe)
}

fn read_line<T: DeserializeOwned>(input: &mut BufReader<File>) -> Option<T> {
    serde_json::from_str(&input.lines().next()?.ok()?).ok()
}

struct Watch {
    command: Child,
    callers_group: Pid,
    rules: Rules,
    events: Events,
}

impl Watch {
    fn run(&mut self, tree: &Tree) -> Result<Ending> {
        // From here on, signals to the caller's process group do not reach this process.
        setsid()?;
        let mut ending = Ending { code: self.follow_command()?, ..Ending::default() };
        if ending.code.is_some() && self.rules.keep_children {
            return Ok(ending);
        }
        let kill_at = self.rules.deadline.min(boot_time() + self.rules.grace);
        if boot_time() < kill_at {
            // A suspended process must run to handle SIGTERM.
            let asked = tree.signal(&[Signal::SIGTERM, Signal::SIGCONT]).reached.len();
            ending.leftovers = if ending.code.is_some() { asked } else { 0 };
        }
        while self.reap()? && boot_time() < kill_at {
            self.events.sleep_until(kill_at)?;
        }
        Ok(ending.with_survivors(&tree.kill()))
    }

    /// Returns the command's exit code, or `None` when it is time to stop the command.
    fn follow_command(&mut self) -> Result<Option<u8>> {
        loop {
            self.reap()?;
            let stop_at = self.rules.deadline.saturating_sub(self.rules.grace);
            if boot_time() >= stop_at {
                return Ok(None);
            }
            if let Some(status) = self.command.try_wait()? {
                return Ok(status.code().map(|code| code as u8).or(status.signal().map(exit_code)));
            }
            match self.events.sleep_until(stop_at)? {
                Some(Instruction::Extend(deadline)) => self.rules.deadline = deadline,
                // A command that has changed its user may refuse the signal.
                Some(Instruction::Signal(number)) => _ = kill(self.pid(), number.try_into().ok()),
                Some(Instruction::Typed(number)) => self.pass_on_typed(number),
                Some(Instruction::Stop) => return Ok(None),
                None => {}
            }
        }
    }

    /// The terminal has signalled only the caller's group. A command such as `timeout` makes its
    /// own group, which would be in the foreground if a shell had started the command.
    fn pass_on_typed(&self, number: i32) {
        if let Some(group) = getpgid(Some(self.pid())).ok().filter(|of| *of != self.callers_group) {
            let _ = killpg(group, number.try_into().ok());
        }
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.command.id() as i32)
    }

    /// Reaps the children that have exited. Returns whether any child is left.
    fn reap(&mut self) -> Result<bool> {
        let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        loop {
            let exited = match waitid(Id::All, peek) {
                Err(Errno::ECHILD) => return Ok(false),
                Ok(WaitStatus::StillAlive) => return Ok(true),
                // `nix` does not name a child that a real-time signal has ended.
                other => other.ok().and_then(|status| status.pid()),
            };
            // This goes first, so that `command` keeps its exit code.
            self.command.try_wait()?;
            let _ = waitpid(exited, Some(WaitPidFlag::WNOHANG));
        }
    }
}

/// What wakes the watchdog.
struct Events {
    /// `None` once the caller is gone.
    input: Option<BufReader<File>>,
    exits: SignalFd,
    timer: TimerFd,
}

impl Events {
    /// Returns early when a child exits or an instruction arrives. The caller's exit means `Stop`.
    fn sleep_until(&mut self, time: Duration) -> Result<Option<Instruction>> {
        if self.input.as_ref().is_none_or(|input| input.buffer().is_empty()) {
            self.timer
                .set(Expiration::OneShot(time.into()), TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
            let input = self.input.as_ref().map(|input| input.get_ref().as_fd());
            let all = [self.exits.as_fd(), self.timer.as_fd()].into_iter().chain(input);
            let mut all: Vec<_> = all.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
            while poll(&mut all, PollTimeout::NONE) == Err(Errno::EINTR) {}
            self.exits.read_signal()?;
            if all.get(2).is_none_or(|input| input.any() == Some(false)) {
                return Ok(None);
            }
        }
        let instruction = self.input.as_mut().and_then(read_line);
        if instruction.is_none() {
            self.input = None;
        }
        Ok(instruction.or(Some(Instruction::Stop)))
    }
}
