//! Waits at startup for the payload address and the host agent. Returns the listener and the mapped
//! registers.
//!
//! Both can be briefly unavailable: the previous guest is still exiting, the machine has just
//! booted, or the host agent is creating or repairing its files. The guest logs such a temporary
//! condition and waits. A permanent error stops the guest, unless the host agent is about to detect
//! it.

use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::time::Instant;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use protocol::counters::ProcessCounters;
use shared_registers::cluster::names;
use shared_registers::ids::Micros;
use shared_registers::limits::HUNG_SYNC_MS;

use super::Clock;
use crate::bell::Doorbell;
use crate::error::GuestError;
use crate::limits::{PORT_TIMEOUT, WAIT_LOG_EVERY, WAIT_STEP};
use crate::net::{BELL, Listener, Poll, STOP};
use crate::registers::{Registers, Unready, check_ready};
use crate::setup::Setup;

/// The last log line and its time. Used to suppress repeats.
#[derive(Default)]
struct LastLogged(Option<(String, Micros)>);

impl LastLogged {
    fn should_log(&mut self, now: Micros, what: &str) -> bool {
        let known = self.0.as_ref();
        let known =
            known.is_some_and(|(logged, at)| logged == what && now.since(*at) < WAIT_LOG_EVERY);
        if !known {
            self.0 = Some((what.to_owned(), now));
        }
        !known
    }
}

/// Sleeps. Returns whether the process must stop.
pub(super) fn pause(stop: impl AsFd, time: Micros) -> Result<bool, GuestError> {
    let time = PollTimeout::try_from(time.0 / 1000).unwrap_or(PollTimeout::MAX);
    match poll(&mut [PollFd::new(stop.as_fd(), PollFlags::POLLIN)], time) {
        Ok(0) | Err(Errno::EINTR) => Ok(false),
        Ok(_) => Ok(true),
        Err(error) => Err(GuestError::system("wait for events")(error.into())),
    }
}

/// Listens on the payload address as soon as possible. Returns `None` if stopped first.
pub(crate) fn listen(setup: &Setup, stop: impl AsFd) -> Result<Option<Listener>, GuestError> {
    let (clock, mut logged) = (Clock(Instant::now()), LastLogged::default());
    let address = names::to_text(&setup.cluster.servers[setup.me.index()].payload);
    let mut free_at = clock.now();
    loop {
        let error = match setup.listen() {
            Ok(listener) => return Ok(Some(listener)),
            Err(error) => error,
        };
        let now = clock.now();
        if error.kind() != ErrorKind::AddrInUse {
            free_at = now;
        }
        let waits = match error.kind() {
            // The name is not resolved yet. The resolver logs why.
            ErrorKind::WouldBlock => None,
            ErrorKind::AddrInUse if now.since(free_at) < PORT_TIMEOUT => {
                Some(format!("{address} is in use; waiting for the previous guest to exit"))
            }
            ErrorKind::AddrNotAvailable => Some(format!(
                "this machine does not have the address of {address} yet, which {} names as \
                 server {}'s payload address; waiting for it",
                setup.paths.cluster_toml().display(),
                setup.me
            )),
            _ => return Err(setup.cannot_listen(error)),
        };
        if let Some(waits) = waits.filter(|waits| logged.should_log(now, waits)) {
            tracing::warn!("{waits}");
        }
        if pause(&stop, WAIT_STEP)? {
            return Ok(None);
        }
    }
}

/// Waits until the host agent is running and has opened its files. Returns `None` if stopped first.
pub(super) fn for_host(
    setup: &Setup,
    poll: &mut Poll,
    clock: &Clock,
    counters: &mut ProcessCounters,
) -> Result<Option<Registers>, GuestError> {
    let (mut doorbell, mut logged, mut ready) =
        (Doorbell::new(setup), LastLogged::default(), Vec::new());
    loop {
        let now = clock.now();
        doorbell.reconnect(now, poll)?;
        let unready = if doorbell.is_answered() {
            match Registers::map(setup, &mut doorbell)? {
                Ok(mut registers) => {
                    registers.check_full();
                    registers.ring(now, counters);
                    tracing::info!("connected to the host agent");
                    return Ok(Some(registers));
                }
                Err(unready) => Some(unready),
            }
        } else {
            check_ready(setup)?
        };
        match unready {
            // The host agent has accepted this file, so waiting will not help.
            Some(Unready::Mismatch { path, source })
                if doorbell.confirms_readiness() && doorbell.is_answered() =>
            {
                return Err(GuestError::Layout { path, source });
            }
            unready => log_wait(setup, unready, &doorbell, now, &mut logged),
        }
        poll.wait(WAIT_STEP, &mut ready).map_err(GuestError::system("wait for events"))?;
        for (token, flags) in ready.drain(..) {
            match token {
                STOP => return Ok(None),
                BELL => {
                    doorbell.on_event(clock.now(), flags, counters);
                }
                _ => {}
            }
        }
    }
}

fn log_wait(
    setup: &Setup,
    unready: Option<Unready>,
    doorbell: &Doorbell,
    now: Micros,
    logged: &mut LastLogged,
) {
    let me = setup.me;
    let folder = setup.paths.registers(me);
    let folder = folder.display();
    let (text, mistake) = match unready {
        Some(Unready::Mismatch { path, source }) => {
            let misfit = GuestError::Layout { path, source };
            let text =
                format!("{misfit}. Waiting until host agent {me} refuses or replaces the file");
            (text, true)
        }
        _ if doorbell.is_connected() && !doorbell.is_answered() => {
            let text =
                format!("waiting for host agent {me} to check its register files in {folder}");
            let lasts = now >= Micros::from_ms(HUNG_SYNC_MS);
            (text + if lasts { "; if this goes on, check that disk" } else { "" }, false)
        }
        Some(Unready::Incomplete(path)) => {
            let path = path.display();
            let text =
                format!("waiting for host agent {me} to create or repair the register file {path}");
            // The host agent checks its files only at startup.
            let is_past_that = doorbell.confirms_readiness() && doorbell.is_answered();
            (text + if is_past_that { "; restart the host agent" } else { "" }, is_past_that)
        }
        None => (format!("waiting for host agent {me}, which is not running; start it"), false),
    };
    // Skip the first log line, because the host agent usually answers at once.
    if (!mistake && now < WAIT_STEP) || !logged.should_log(now, &text) {
        return;
    }
    match mistake {
        true => tracing::error!("{text}"),
        false => tracing::info!("{text}"),
    }
}
