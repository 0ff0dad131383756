//! The end in the machine (X3). A thread runs it, and hands the guest a Unix socket for each
//! connection.

use std::fs::File;
use std::io::{self, ErrorKind, PipeWriter, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::epoll::{Epoll, EpollCreateFlags};
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::frame::{Frame, Party};
use crate::limits::BACKLOG;
use crate::pump::{Pump, Sockets};
use crate::streams::FIRST_ID;

/// The guest's handle. Its descriptor is readable while a connection waits.
pub struct Inside {
    exchange: Exchange<IpAddr, u16>,
    exit: PipeWriter,
}

impl Inside {
    /// Waits until the other end listens, and starts the thread. The `port` must block.
    pub fn start(mut port: File) -> io::Result<Inside> {
        port.write_all(&[1])?;
        port.read_exact(&mut [0])?;
        fcntl(&port, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let ((exchange, theirs), (mut exited, exit)) = (Exchange::pair()?, io::pipe()?);
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let mut pump = Pump::new(epoll, port, theirs, FIRST_ID + 1);
        // After an error this end is silent, and the machine is replaced for that.
        thread::Builder::new().name("relay".into()).spawn(move || -> io::Result<()> {
            let mut code = [0];
            pump.run(&exited)?;
            exited.read_exact(&mut code)?;
            Frame::Exit(code[0]).encode(&mut pump.streams.unsent);
            fcntl(&pump.port, FcntlArg::F_SETFL(OFlag::empty()))?;
            pump.port.write_all(&pump.streams.unsent)?;
            // Closing the port could lose those bytes.
            io::copy(&mut pump.port, &mut io::sink()).map(drop)
        })?;
        Ok(Inside { exchange, exit })
    }

    /// The next connection, and where it comes from. Neither this call nor the socket blocks.
    pub fn accept(&self) -> io::Result<(OwnedFd, IpAddr)> {
        self.exchange.take()
    }

    /// Begins to connect to another guest. If that fails, the socket is closed.
    pub fn dial(&self, server: u16) -> io::Result<OwnedFd> {
        self.exchange.offer(server)
    }

    /// Makes the other end exit with this code.
    pub fn exit(&self, code: u8) -> io::Result<()> {
        (&self.exit).write_all(&[code])
    }
}

impl AsFd for Inside {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.exchange.as_fd()
    }
}

/// Passes sockets between two threads. Each queue has a descriptor that counts its sockets.
struct Exchange<In, Out> {
    incoming: (Receiver<(OwnedFd, In)>, Arc<EventFd>),
    outgoing: (SyncSender<(OwnedFd, Out)>, Arc<EventFd>),
}

impl<In, Out> Exchange<In, Out> {
    fn pair() -> io::Result<(Exchange<In, Out>, Exchange<Out, In>)> {
        let flags = EfdFlags::EFD_SEMAPHORE | EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC;
        let counter = || EventFd::from_flags(flags).map(Arc::new);
        let ((to_us, ours), our_count) = (sync_channel(BACKLOG), counter()?);
        let ((to_them, theirs), their_count) = (sync_channel(BACKLOG), counter()?);
        let (incoming, outgoing) = ((ours, our_count.clone()), (to_them, their_count.clone()));
        let other = Exchange { incoming: (theirs, their_count), outgoing: (to_us, our_count) };
        Ok((Exchange { incoming, outgoing }, other))
    }

    fn take(&self) -> io::Result<(OwnedFd, In)> {
        let (queue, count) = &self.incoming;
        count.read()?;
        queue.try_recv().map_err(|_| ErrorKind::WouldBlock.into())
    }

    /// Makes a pair of sockets, and gives one to the other thread.
    fn offer(&self, party: Out) -> io::Result<OwnedFd> {
        let ((queue, count), (ours, theirs)) = (&self.outgoing, UnixStream::pair()?);
        ours.set_nonblocking(true)?;
        theirs.set_nonblocking(true)?;
        queue.try_send((theirs.into(), party)).map_err(|_| ErrorKind::ConnectionRefused)?;
        count.write(1)?;
        Ok(ours.into())
    }
}

impl<In, Out> AsFd for Exchange<In, Out> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.incoming.1.as_fd()
    }
}

impl Sockets for Exchange<u16, IpAddr> {
    fn arrival(&mut self) -> io::Result<(TcpStream, Party)> {
        self.take().map(|(socket, server)| (socket.into(), Party::Server(server)))
    }

    fn connect(&mut self, party: Party) -> Option<TcpStream> {
        let Party::Caller(from) = party else { return None };
        self.offer(from).ok().map(TcpStream::from)
    }
}
