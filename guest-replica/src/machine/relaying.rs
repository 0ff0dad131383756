//! The relay's process (X2, X5). It is locked like a guest, and has no key and no register.

use std::io;
use std::net::{IpAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use guard::opener::Request;
use guard::sandbox::{drop_rights, lock};
use relay::{Network, Outside};
use shared_registers::ids::ServerId;

use crate::error::GuestError;
use crate::guest::waiting;
use crate::limits::MAX_CONNECTIONS;
use crate::net::{Listener, Socket, dial};
use crate::setup::{Setup, allow_connections};
use crate::supply::{Control, Supply};
use crate::{Options, signals};

const _: () = assert!(relay::limits::PLACES >= MAX_CONNECTIONS + 512, "the guest chooses (X4)");

/// Returns the exit code of the guest in the machine.
pub(crate) fn run(options: &Options, control: Control) -> Result<u8, GuestError> {
    let (stop, setup) = (signals()?, Setup::of_relay(options, control)?);
    allow_connections();
    drop_rights().map_err(GuestError::system("give up this process's rights"))?;
    let outside = Outside::new().map_err(GuestError::system("create an epoll instance"))?;
    lock(None).map_err(GuestError::system("lock this process into the sandbox"))?;
    let port = setup.supply.descriptor(Request::Port);
    carry(outside, &setup, port.map_err(GuestError::system("get the machine's port"))?, stop)
}

/// Waits for the guest, listens on its address, and relays until it ends.
pub(super) fn carry(
    outside: Outside,
    setup: &Setup,
    port: UnixStream,
    stop: impl AsFd,
) -> Result<u8, GuestError> {
    let failed = || GuestError::system("reach the guest's machine");
    if !Outside::await_boot(&port, &stop).map_err(failed())? {
        return Ok(0);
    }
    let Some(listener) = waiting::listen(setup, &stop)? else { return Ok(0) };
    outside.run(port, Payload { listener, supply: &setup.supply }, stop).map_err(failed())
}

/// The sockets get the time-outs that a guest would give them.
struct Payload<'a> {
    listener: Listener,
    supply: &'a Supply,
}

impl AsFd for Payload<'_> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}

impl Network for Payload<'_> {
    fn accept(&self) -> io::Result<(TcpStream, IpAddr)> {
        let (stream, from) = self.listener.accept()?;
        Ok((Socket::new(stream)?.into_stream(), from.ip()))
    }

    fn dial(&self, server: u16) -> io::Result<TcpStream> {
        dial(self.supply, ServerId(server)).map(Socket::into_stream)
    }
}
