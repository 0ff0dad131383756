//! Catches the signals that are meant for a command, and tells who sent them.

use std::fs;

use anyhow::{Context, Result};
use nix::libc::SI_KERNEL;
use nix::sys::signal::SigSet;
use nix::sys::signal::Signal::{self, SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use tokio::io::unix::AsyncFd;

const PASSED_ON: [Signal; 7] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGALRM];

/// A signal that has arrived.
#[derive(Clone, Copy)]
pub(crate) struct Caught {
    pub(crate) signal: Signal,
    /// A key such as Ctrl-C caused it, so the terminal has sent it to the whole process group.
    pub(crate) typed: bool,
}

/// The source of caught signals.
pub(crate) struct Signals {
    source: AsyncFd<SignalFd>,
    /// Whether the user has typed Ctrl-C.
    interrupted: bool,
}

impl Signals {
    /// Must be called within a runtime, before a second thread starts. Signals that this process
    /// was told to ignore, as by `nohup`, stay ignored.
    pub(crate) fn catch() -> Result<Signals> {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = ignored.and_then(|hex| u128::from_str_radix(hex.trim(), 16).ok());
        let wanted = |signal: &Signal| ignored.unwrap_or(0) & (1 << (*signal as u32 - 1)) == 0;
        let set: SigSet = PASSED_ON.into_iter().filter(wanted).collect();
        let source = set
            .thread_block()
            .and_then(|()| SignalFd::with_flags(&set, SfdFlags::all()))
            .context("cannot listen for signals")?;
        #[allow(deprecated, reason = "the successor is unsafe, and a `SignalFd` stays open")]
        let source = AsyncFd::new(source)?;
        Ok(Signals { source, interrupted: false })
    }

    /// Waits for a signal. Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Caught {
        loop {
            let mut ready = self.source.readable().await.expect("the runtime is running");
            let Ok(Some(info)) = ready.get_inner().read_signal() else {
                ready.clear_ready();
                continue;
            };
            let signal = Signal::try_from(info.ssi_signo as i32).expect("it is in `PASSED_ON`");
            let typed = info.ssi_code == SI_KERNEL && matches!(signal, SIGINT | SIGQUIT);
            self.interrupted |= typed && signal == SIGINT;
            return Caught { signal, typed };
        }
    }

    /// Ends this process by SIGINT if Ctrl-C has led to the exit code `code`. Only then does a
    /// shell leave the loop or script that has called it.
    pub(crate) fn die_if_interrupted(&self, code: u8) {
        if self.interrupted && code == exit_code(SIGINT as i32) {
            let unblocked = SigSet::from(SIGINT).thread_unblock();
            let _ = unblocked.and_then(|()| nix::sys::signal::raise(SIGINT));
        }
    }
}

/// What a shell reports for a process that this signal has ended.
pub(crate) fn exit_code(signal: i32) -> u8 {
    (128 + signal) as u8
}
