//! The end on the host (X2, X5). After [`Outside::new`], it needs no call that the sandbox forbids.
//!
//! Three single bytes precede the frames. The guard sends one when it starts the machine, the
//! machine one when it has booted, and this end one when it listens.

use std::io::{self, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::epoll::{Epoll, EpollCreateFlags};

use crate::frame::Party;
use crate::limits::BOOT_S;
use crate::pump::{Pump, Sockets};
use crate::streams::FIRST_ID;

/// The payload network. Its descriptor is the listener. Nothing of it may block.
pub trait Network: AsFd {
    /// The next connection to the guest's address.
    fn accept(&self) -> io::Result<(TcpStream, IpAddr)>;
    /// Begins to connect to another guest.
    fn dial(&self, server: u16) -> io::Result<TcpStream>;
}

/// The end on the host.
pub struct Outside(Epoll);

impl Outside {
    /// Makes what a locked process cannot make.
    pub fn new() -> io::Result<Outside> {
        Ok(Outside(Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?))
    }

    /// Waits until the machine has booted. Returns false if `stop` is readable first.
    pub fn await_boot(port: &UnixStream, stop: impl AsFd) -> io::Result<bool> {
        Ok(await_byte(port, &stop, u64::MAX)? && await_byte(port, &stop, BOOT_S)?)
    }

    /// Relays until the guest ends, and returns its exit code. That is 0 once `stop` is readable.
    pub fn run(self, port: UnixStream, network: impl Network, stop: impl AsFd) -> io::Result<u8> {
        (&port).write_all(&[1])?;
        port.set_nonblocking(true)?;
        Pump::new(self.0, OwnedFd::from(port).into(), Tcp(network), FIRST_ID).run(stop)
    }
}

fn await_byte(mut port: &UnixStream, stop: impl AsFd, seconds: u64) -> io::Result<bool> {
    for _ in 0..seconds {
        let mut both = [stop.as_fd(), port.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        // After a signal, neither is readable.
        let _ = poll(&mut both, 1000u16);
        match both.map(|fd| fd.any() == Some(true)) {
            [true, _] => return Ok(false),
            [_, true] if port.read_exact(&mut [0]).is_ok() => return Ok(true),
            [_, true] => return Err(io::Error::other("it has ended while it booted")),
            _ => {}
        }
    }
    Err(io::Error::other(format!("it did not boot within {seconds} s")))
}

struct Tcp<N>(N);

impl<N: Network> AsFd for Tcp<N> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl<N: Network> Sockets for Tcp<N> {
    fn arrival(&mut self) -> io::Result<(TcpStream, Party)> {
        self.0.accept().map(|(socket, from)| (socket, Party::Caller(from)))
    }

    fn connect(&mut self, party: Party) -> Option<TcpStream> {
        let Party::Server(server) = party else { return None };
        self.0.dial(server).ok()
    }
}
