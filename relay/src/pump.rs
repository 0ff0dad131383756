//! The event loop of either end. It moves bytes between the port and the [`Streams`].

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use bytes::Buf;
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollEvent, EpollFlags};

use crate::frame::{Frame, Id, Party, Violation};
use crate::limits::{MAX_DATA, PER_TURN, SILENCE_S};
use crate::streams::Streams;

const PORT: Id = 0;
const ARRIVALS: Id = 1;
const STOP: Id = 2;
/// A machine's port gives at most this much in one read, however much it has.
const PAGE: usize = 4096;
const HANG_UP: EpollFlags =
    EpollFlags::EPOLLRDHUP.union(EpollFlags::EPOLLHUP).union(EpollFlags::EPOLLERR);

/// Where an end gets its sockets. They may be Unix sockets, and must not block.
pub(crate) trait Sockets: AsFd {
    /// The next connection that this end opens. The descriptor signals each new one.
    fn arrival(&mut self) -> io::Result<(TcpStream, Party)>;
    /// The socket for a connection that the other end opens.
    fn connect(&mut self, party: Party) -> Option<TcpStream>;
}

pub(crate) struct Pump<S> {
    epoll: Epoll,
    pub(crate) port: File,
    sockets: S,
    pub(crate) streams: Streams<TcpStream>,
    /// What was read from the port. It begins with a frame.
    received: Vec<u8>,
    filled: usize,
    has_arrivals: bool,
    waits_for_port: bool,
    silent_seconds: u64,
}

impl<S: Sockets> Pump<S> {
    /// The `port` must not block.
    pub(crate) fn new(epoll: Epoll, port: File, sockets: S, first_id: Id) -> Pump<S> {
        Pump {
            epoll,
            port,
            sockets,
            streams: Streams::new(first_id),
            received: vec![0; 4 * MAX_DATA],
            filled: 0,
            has_arrivals: false,
            waits_for_port: false,
            silent_seconds: 0,
        }
    }

    /// Returns the exit code that the other end sends, or 0 once `stop` is readable.
    pub(crate) fn run(&mut self, stop: impl AsFd) -> io::Result<u8> {
        let readable = EpollFlags::EPOLLIN;
        self.epoll.add(&self.port, EpollEvent::new(readable, PORT))?;
        self.epoll.add(&stop, EpollEvent::new(readable, STOP))?;
        self.epoll.add(&self.sockets, EpollEvent::new(readable | EpollFlags::EPOLLET, ARRIVALS))?;
        let (mut events, mut second) = ([EpollEvent::empty(); PER_TURN], Instant::now());
        loop {
            let can_open = self.has_arrivals && self.streams.next_id().is_some();
            let ms: u16 = if can_open || self.streams.can_read() { 0 } else { 1000 };
            let count = match self.epoll.wait(&mut events, ms) {
                Err(Errno::EINTR) => 0,
                count => count?,
            };
            for event in &events[..count] {
                if let Some(code) = self.on_event(event.data(), event.events())? {
                    return Ok(code);
                }
            }
            if second.elapsed() >= Duration::from_secs(1) {
                second = Instant::now();
                self.on_second()?;
            }
            self.open_arrivals();
            self.streams.read_sockets();
            self.write_port()?;
        }
    }

    fn on_event(&mut self, id: Id, flags: EpollFlags) -> io::Result<Option<u8>> {
        match id {
            STOP => return Ok(Some(0)),
            PORT => return self.read_port(),
            ARRIVALS => self.has_arrivals = true,
            _ if flags.intersects(HANG_UP) => self.streams.on_hang_up(id),
            _ if flags.contains(EpollFlags::EPOLLIN) => self.streams.on_readable(id),
            _ => {}
        }
        self.streams.on_writable(id);
        Ok(None)
    }

    fn on_second(&mut self) -> io::Result<()> {
        self.streams.on_second();
        // An error may have left some behind.
        self.has_arrivals = true;
        self.silent_seconds += 1;
        if self.silent_seconds > SILENCE_S {
            return Err(io::Error::other(format!("it was silent for {SILENCE_S} s")));
        }
        Ok(())
    }

    fn open_arrivals(&mut self) {
        for _ in 0..PER_TURN {
            let Some(id) = self.streams.next_id().filter(|_| self.has_arrivals) else { return };
            match self.sockets.arrival() {
                Ok((socket, party)) if watch(&self.epoll, &socket, id) => {
                    self.streams.open(socket, party);
                }
                Ok(_) => {}
                Err(error) => self.has_arrivals = error.kind() == ErrorKind::ConnectionAborted,
            }
        }
    }

    fn read_port(&mut self) -> io::Result<Option<u8>> {
        for _ in 0..PER_TURN {
            let count = match self.port.read(&mut self.received[self.filled..]) {
                Ok(0) => return Err(io::Error::other("it has ended")),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                count => count?,
            };
            self.filled += count;
            self.silent_seconds = 0;
            let code = self.take_frames().map_err(io::Error::other)?;
            if code.is_some() || count != PAGE {
                return Ok(code);
            }
        }
        Ok(None)
    }

    fn take_frames(&mut self) -> Result<Option<u8>, Violation> {
        let mut rest = &self.received[..self.filled];
        while let Some(frame) = Frame::take(&mut rest)? {
            if let Frame::Exit(code) = frame {
                return Ok(Some(code));
            }
            self.streams.receive(frame, |id, party| {
                self.sockets.connect(party).filter(|socket| watch(&self.epoll, socket, id))
            })?;
        }
        let taken = self.filled - rest.len();
        self.received.copy_within(taken..self.filled, 0);
        self.filled -= taken;
        Ok(None)
    }

    fn write_port(&mut self) -> io::Result<()> {
        let unsent = &mut self.streams.unsent;
        while !unsent.is_empty() {
            // If the other end is gone, reading shows that, after its last frames.
            let Ok(count @ 1..) = self.port.write(unsent) else { break };
            unsent.advance(count);
        }
        let waits = !unsent.is_empty();
        if std::mem::replace(&mut self.waits_for_port, waits) != waits {
            let mut flags = EpollFlags::EPOLLIN;
            flags.set(EpollFlags::EPOLLOUT, waits);
            self.epoll.modify(&self.port, &mut EpollEvent::new(flags, PORT))?;
        }
        Ok(())
    }
}

/// Returns whether the socket's events now come with this id.
fn watch(epoll: &Epoll, socket: &TcpStream, id: Id) -> bool {
    let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT | EpollFlags::EPOLLET | HANG_UP;
    epoll.add(socket, EpollEvent::new(flags, id)).is_ok()
}
