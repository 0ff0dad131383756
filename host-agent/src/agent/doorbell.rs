//! The host's end of the doorbell, a Unix socket on which a host and its guest wake each other.
//!
//! All data passes through shared memory, which cannot wake a sleeping process. A *ring* is one
//! byte without a meaning. The connection also shows whether the guest's process exists (R8).
//!
//! The guest is untrusted, so nothing here blocks, and the work for each event is bounded.
//!
//! `docs/internals/protocol` has the rules that labels such as R8 name, and a glossary.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use nix::sys::epoll::{Epoll, EpollEvent, EpollFlags};
use shared_registers::bell;
use shared_registers::ids::Micros;

use super::error::{AgentError, system};
use super::{BELL, BELL_LISTENER};
use crate::limits::{BELL_BYTES, BELL_READS, RINGS_UNREAD};

/// The doorbell socket. Only the newest guest connection is kept.
pub(super) struct Bell {
    listener: UnixListener,
    guest: Option<UnixStream>,
    /// Whether a guest is connected, as last reported to the [`Host`](crate::Host).
    attended: bool,
    /// No further change of `attended` is reported before this time.
    quiet_until: Micros,
    /// How many rings have come from the guest.
    rings: u64,
}

impl Bell {
    pub(super) fn listen(path: &Path, epoll: &Epoll) -> Result<Bell, AgentError> {
        let listener = bell::listen(path).map_err(AgentError::file(path))?;
        let event = EpollEvent::new(EpollFlags::EPOLLIN, BELL_LISTENER);
        epoll.add(&listener, event).map_err(system("epoll"))?;
        Ok(Bell { listener, guest: None, attended: false, quiet_until: Micros(0), rings: 0 })
    }

    /// Accepts a guest in place of the previous one, and rings it because it may have missed work.
    pub(super) fn accept(&mut self, epoll: &Epoll) {
        let Ok((guest, _)) = self.listener.accept() else { return };
        // Edge-triggered: see `on_ring`.
        let event = EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLET, BELL);
        if guest.set_nonblocking(true).is_ok() && epoll.add(&guest, event).is_ok() {
            self.guest = Some(guest);
            self.ring();
        }
    }

    pub(super) fn ring(&mut self) {
        let written = self.guest.as_mut().map(|guest| guest.write(&[1]));
        // A full socket is no failure, because its unread bytes will wake the guest.
        let has_failed =
            matches!(written, Some(Err(error)) if error.kind() != ErrorKind::WouldBlock);
        if has_failed {
            self.guest = None;
        }
    }

    /// Handles a ring from the guest. The loop checks for frames anyway, and each ring causes an
    /// event even if it is not read. So the socket is drained only occasionally, to keep space in
    /// it.
    pub(super) fn on_ring(&mut self, flags: EpollFlags) {
        self.rings += 1;
        // Any other flag may be a hang-up, which only a read to the end confirms.
        if flags != EpollFlags::EPOLLIN || self.rings.is_multiple_of(RINGS_UNREAD) {
            self.drain();
        }
    }

    /// Whether a guest is connected, if that has changed since it was last reported (R8). Reports
    /// at most one change per `period`, in case the guest keeps reconnecting.
    pub(super) fn take_presence_change(&mut self, now: Micros, period: Micros) -> Option<bool> {
        let here = self.guest.is_some();
        (here != self.attended && now >= self.quiet_until).then(|| {
            self.attended = here;
            self.quiet_until = now.plus(period);
            here
        })
    }

    /// Discards pending rings. The reads are bounded, so an endless writer cannot stall the loop.
    pub(super) fn drain(&mut self) {
        for _ in 0..BELL_READS {
            match self.guest.as_mut().map(|guest| guest.read(&mut [0; BELL_BYTES])) {
                Some(Ok(1..)) => {}
                Some(Err(error)) if error.kind() == ErrorKind::WouldBlock => return,
                // The guest has closed its end, the socket has failed, or there is no guest.
                _ => return self.guest = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_that_fills_its_bell_is_read_for_so_long_and_no_longer() {
        let folder = tempfile::tempdir().unwrap();
        let listener = bell::listen(&folder.path().join("bell")).unwrap();
        let (guest, mut other) = UnixStream::pair().unwrap();
        guest.set_nonblocking(true).unwrap();
        other.set_nonblocking(true).unwrap();
        let attended = true;
        let quiet_until = Micros(0);
        let mut bell = Bell { listener, guest: Some(guest), attended, quiet_until, rings: 0 };
        let rings = other.write(&[1; 3 * BELL_READS * BELL_BYTES]).unwrap();
        assert!(rings > BELL_READS * BELL_BYTES, "the socket takes {rings} bytes");
        bell.drain();
        let left = bell.guest.as_mut().unwrap().read(&mut [0; 3 * BELL_READS * BELL_BYTES]);
        assert_eq!(left.unwrap(), rings - BELL_READS * BELL_BYTES);
        // A disconnect is noticed once all of the guest's bytes are read.
        drop(other);
        bell.drain();
        assert!(bell.guest.is_none());
    }
}
