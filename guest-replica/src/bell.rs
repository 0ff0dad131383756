//! The connection to the host agent's doorbell. It sends and receives rings, and reconnects. A ring
//! is a byte that only means "check the registers".
//!
//! A process connects to the agent's Unix socket. A virtual machine opens a virtio console port
//! that leads to this socket. A port opens even if its other end is disconnected; only polling
//! shows that.
//!
//! The host agent rings on each new connection once it has opened its files. A guest that uses a
//! port misses this ring, because the port's other end connected long before.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use guard::opener::Request;
use nix::libc::O_NONBLOCK;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::epoll::EpollFlags;
use protocol::counters::ProcessCounters;
use shared_registers::ids::Micros;

use crate::error::GuestError;
use crate::limits::{BELL_RETRY, RING_READS, RINGS_READ, RINGS_UNREAD};
use crate::net::{BELL, Poll};
use crate::setup::Setup;
use crate::supply::Supply;

/// A doorbell connection that survives restarts of the host agent.
pub(crate) struct Doorbell {
    supply: Rc<Supply>,
    /// The path of the port, in a virtual machine.
    port: Option<PathBuf>,
    bell: Option<Bell>,
    /// The host agent has opened its files.
    answered: bool,
    retry_at: Micros,
}

impl Doorbell {
    pub(crate) fn new(setup: &Setup) -> Doorbell {
        let is_port = |path: &PathBuf| {
            !setup.is_sandboxed()
                && fs::metadata(path).is_ok_and(|it| it.file_type().is_char_device())
        };
        let port = Some(setup.paths.bell(setup.me)).filter(is_port);
        Doorbell {
            supply: setup.supply.clone(),
            port,
            bell: None,
            answered: false,
            retry_at: Micros(0),
        }
    }

    /// Whether the host agent is there and has opened its files.
    pub(crate) fn is_answered(&self) -> bool {
        self.answered
    }

    /// Whether the host agent is connected. It may still be opening its files.
    pub(crate) fn is_connected(&self) -> bool {
        self.bell.is_some()
    }

    /// When [`Self::reconnect`] has something to do next.
    pub(crate) fn next_deadline(&self) -> Option<Micros> {
        self.bell.is_none().then_some(self.retry_at)
    }

    /// Connects if a retry is due. Returns whether the host agent has just become ready.
    pub(crate) fn reconnect(&mut self, now: Micros, poll: &Poll) -> Result<bool, GuestError> {
        if self.bell.is_some() || now < self.retry_at {
            return Ok(false);
        }
        self.retry_at = now.plus(BELL_RETRY);
        let Ok(bell) = Bell::connect(&self.supply, self.port.as_deref()) else { return Ok(false) };
        poll.watch(&bell.stream, BELL, bell.flags())
            .map_err(GuestError::system("watch the host agent's doorbell"))?;
        self.answered = bell.port;
        self.bell = Some(bell);
        Ok(self.answered)
    }

    /// Handles an epoll event. Returns whether the host agent has just become ready.
    pub(crate) fn on_event(
        &mut self,
        now: Micros,
        flags: EpollFlags,
        counters: &mut ProcessCounters,
    ) -> bool {
        let heard = self.bell.as_mut().map(|bell| bell.on_event(flags));
        self.update_state(heard, now, counters)
    }

    /// Reads pending rings. Returns whether the host agent has just become ready.
    pub(crate) fn drain(&mut self, now: Micros, counters: &mut ProcessCounters) -> bool {
        let heard = self.bell.as_mut().map(Bell::drain);
        self.update_state(heard, now, counters)
    }

    fn update_state(
        &mut self,
        heard: Option<io::Result<bool>>,
        now: Micros,
        counters: &mut ProcessCounters,
    ) -> bool {
        match heard {
            Some(Ok(true)) => !std::mem::replace(&mut self.answered, true),
            Some(Err(_)) => {
                self.disconnect(now, counters);
                false
            }
            None | Some(Ok(false)) => false,
        }
    }

    /// Whether an answer proves that the host agent has opened its files. On a port it does not.
    pub(crate) fn confirms_readiness(&self) -> bool {
        self.bell.as_ref().is_some_and(|bell| !bell.port)
    }

    fn disconnect(&mut self, now: Micros, counters: &mut ProcessCounters) {
        if std::mem::take(&mut self.answered) {
            tracing::warn!("lost the connection to the host agent; waiting for it to come back");
            counters.bells_lost += 1;
        }
        self.bell = None;
        self.retry_at = now.plus(BELL_RETRY);
    }

    /// Rings the host agent.
    pub(crate) fn ring(&mut self, now: Micros, counters: &mut ProcessCounters) {
        let Some(bell) = &mut self.bell else { return };
        counters.bells_rung += 1;
        match bell.stream.write(&[1]) {
            Ok(_) => {}
            // If the buffer is full, the pending rings will wake the host agent.
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(_) => self.disconnect(now, counters),
        }
    }
}

/// A doorbell that is connected.
struct Bell {
    /// Non-blocking.
    stream: File,
    /// A port signals a ring only after the previous one was read. A socket signals every ring.
    port: bool,
    rings: u64,
}

impl Bell {
    fn connect(supply: &Supply, port: Option<&Path>) -> io::Result<Bell> {
        let stream = port.map_or_else(|| supply.descriptor(Request::Doorbell), open_port)?;
        Ok(Bell { stream, port: port.is_some(), rings: 0 })
    }

    /// The epoll events to watch for.
    fn flags(&self) -> EpollFlags {
        match self.port {
            true => EpollFlags::EPOLLIN,
            false => EpollFlags::EPOLLIN | EpollFlags::EPOLLET,
        }
    }

    /// Handles an epoll event. Rings carry no data, so a socket is drained only occasionally, to
    /// free its buffer. Returns whether there was a ring. Fails if the host is gone.
    fn on_event(&mut self, flags: EpollFlags) -> io::Result<bool> {
        self.rings += 1;
        let plain = !self.port && flags == EpollFlags::EPOLLIN;
        if plain && !self.rings.is_multiple_of(RINGS_UNREAD) { Ok(true) } else { self.drain() }
    }

    /// Reads pending rings, at most as many as the socket can hold. Returns whether there were any.
    /// Fails if the host is gone.
    fn drain(&mut self) -> io::Result<bool> {
        let mut any = false;
        for _ in 0..RING_READS {
            match self.stream.read(&mut [0; RINGS_READ]) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                // A socket needs another read to distinguish "closed" from "empty".
                Ok(_) if self.port => return Ok(true),
                Ok(_) => any = true,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(any),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(any)
    }
}

fn open_port(path: &Path) -> io::Result<File> {
    let port = OpenOptions::new().read(true).write(true).custom_flags(O_NONBLOCK).open(path)?;
    let mut asked = [PollFd::new(port.as_fd(), PollFlags::POLLIN)];
    poll(&mut asked, PollTimeout::ZERO)?;
    let alone = asked[0].revents().is_none_or(|said| said.contains(PollFlags::POLLHUP));
    if alone { Err(ErrorKind::NotConnected.into()) } else { Ok(port) }
}
