//! `CLOCK_BOOTTIME`, which goes on during a suspend. The clocks of `std` and tokio do not.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::sys::timerfd::{self, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::time::ClockId;
use shared_registers::ids::Micros;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The time of `CLOCK_BOOTTIME`, by which leases are valid.
pub fn boot_time() -> Duration {
    ClockId::CLOCK_BOOTTIME.now().expect("Linux has CLOCK_BOOTTIME").into()
}

pub(crate) fn micros(time: Duration) -> Micros {
    Micros(u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
}

/// A timer on that clock.
pub(crate) struct Alarm {
    timer: TimerFd,
    ready: AsyncFd<OwnedFd>,
}

impl Alarm {
    pub(crate) fn new() -> io::Result<Alarm> {
        let flags = TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK;
        let timer = TimerFd::new(timerfd::ClockId::CLOCK_BOOTTIME, flags)?;
        #[allow(deprecated, reason = "the successor is unsafe, and an `OwnedFd` stays open")]
        let ready = AsyncFd::with_interest(timer.as_fd().try_clone_to_owned()?, Interest::READABLE);
        Ok(Alarm { timer, ready: ready? })
    }

    /// Replaces the time at which it rings.
    pub(crate) fn set(&self, at: Micros) {
        let at = Expiration::OneShot(Duration::from_micros(at.0.max(1)).into());
        self.timer.set(at, TimerSetTimeFlags::TFD_TIMER_ABSTIME).expect("the time is valid");
    }

    /// Waits until it rings. Fails when the runtime shuts down.
    pub(crate) async fn rung(&self) -> io::Result<()> {
        self.ready.readable().await.map(|mut ready| ready.clear_ready())
    }
}
