//! Frames on a socket that never blocks. A frame is a length (`u32`, little-endian) and its bytes.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};
use shared_registers::ids::Micros;

use super::control::Hello;
use crate::limits::{MAX_MESSAGE_BYTES, MAX_UNSENT_BYTES, READ_BYTES};
use crate::message::encode;

pub(super) fn put_frame(buffer: &mut BytesMut, frame: &[u8]) {
    buffer.put_u32_le(frame.len() as u32);
    buffer.put_slice(frame);
}

fn frame_length(buffer: &[u8]) -> Option<usize> {
    buffer.first_chunk().map(|length| u32::from_le_bytes(*length) as usize)
}

/// Removes the first frame, if it is complete.
pub(super) fn take_frame(buffer: &mut BytesMut) -> Option<Bytes> {
    let length = frame_length(buffer).filter(|length| buffer.len() - 4 >= *length)?;
    buffer.advance(4);
    Some(buffer.split_to(length).freeze())
}

pub(super) struct Link {
    socket: File,
    received: BytesMut,
    unsent: BytesMut,
    pub(super) closed: bool,
}

impl Link {
    fn new(socket: OwnedFd) -> Link {
        let (received, unsent) = Default::default();
        Link { socket: socket.into(), received, unsent, closed: false }
    }

    pub(super) fn unix(socket: UnixStream) -> io::Result<Link> {
        socket.set_nonblocking(true)?;
        Ok(Link::new(socket.into()))
    }

    pub(super) fn tcp(socket: TcpStream) -> io::Result<Link> {
        socket.set_nonblocking(true)?;
        socket.set_nodelay(true)?;
        Ok(Link::new(socket.into()))
    }

    pub(super) fn dial(port: u16, hello: &Hello) -> io::Result<Link> {
        let mut link = Link::tcp(TcpStream::connect((Ipv4Addr::LOCALHOST, port))?)?;
        link.send(&encode(hello));
        link.flush();
        Ok(link)
    }

    /// Queues a frame, or drops it if the other end does not keep up.
    pub(super) fn send(&mut self, frame: &[u8]) {
        if self.unsent.len() < MAX_UNSENT_BYTES && frame.len() <= MAX_MESSAGE_BYTES {
            put_frame(&mut self.unsent, frame);
        }
    }

    fn flush(&mut self) {
        if !self.unsent.is_empty() {
            match self.socket.write(&self.unsent) {
                Ok(count) => self.unsent.advance(count),
                Err(error) => self.fail(&error),
            }
        }
    }

    fn fill(&mut self) {
        let mut chunk = [0; 16 << 10];
        for _ in 0..READ_BYTES / chunk.len() {
            match self.socket.read(&mut chunk) {
                Ok(count) => {
                    self.received.put_slice(&chunk[..count]);
                    self.closed |= count == 0;
                    if count < chunk.len() {
                        return;
                    }
                }
                Err(error) => return self.fail(&error),
            }
        }
    }

    fn fail(&mut self, error: &io::Error) {
        self.closed |= !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted);
    }

    /// The next frame that has arrived.
    pub(super) fn receive(&mut self) -> Option<Bytes> {
        self.receive_up_to(MAX_MESSAGE_BYTES)
    }

    /// The same, but a frame of more than `limit` bytes closes the link.
    pub(super) fn receive_up_to(&mut self, limit: usize) -> Option<Bytes> {
        if frame_length(&self.received)? > limit {
            self.closed = true;
            return None;
        }
        take_frame(&mut self.received)
    }
}

/// Writes what is queued, waits for input until `deadline`, and reads it. Returns whether
/// `listener` has a connection. `ppoll` is used because an epoch can be shorter than a millisecond.
pub(super) fn exchange<'a>(
    links: impl IntoIterator<Item = &'a mut Link>,
    listener: Option<BorrowedFd<'_>>,
    deadline: Micros,
) -> io::Result<bool> {
    let mut links: Vec<&mut Link> = links.into_iter().filter(|link| !link.closed).collect();
    links.iter_mut().for_each(|link| link.flush());
    let mut watched = Vec::with_capacity(links.len() + 1);
    for link in &links {
        let mut events = PollFlags::POLLIN;
        events.set(PollFlags::POLLOUT, !link.unsent.is_empty());
        watched.push(PollFd::new(link.socket.as_fd(), events));
    }
    watched.extend(listener.map(|listener| PollFd::new(listener, PollFlags::POLLIN)));
    let timeout = Duration::from_micros(deadline.since(super::now()).0);
    match ppoll(&mut watched, Some(timeout.into()), None) {
        Ok(_) | Err(Errno::EINTR) => {}
        Err(error) => return Err(error.into()),
    }
    let ready: Vec<bool> = watched.into_iter().map(|fd| fd.any().unwrap_or(true)).collect();
    links.iter_mut().zip(&ready).filter(|(_, ready)| **ready).for_each(|(link, _)| link.fill());
    Ok(ready.get(links.len()) == Some(&true))
}
