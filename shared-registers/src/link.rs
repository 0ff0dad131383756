//! Runs an authenticated [`Channel`] over a non-blocking stream socket, for the event loops of host
//! agents and guests.
//!
//! One thread serves many links, so no peer may block it or exhaust its memory. A read stops after
//! about `LINK_READ_BYTES`. Senders check [`Link::has_room`] first (backpressure), so at most
//! [`LINK_SEND_BYTES`] plus one frame wait to be sent.

use std::io::{self, ErrorKind, Read, Write};

use crate::channel::{Channel, ChannelError, Event};
use crate::crypto::MacKey;
use crate::limits::{LINK_READ_BYTES, LINK_SEND_BYTES};

pub use crate::channel::Party;

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The other end closed it.
    #[error("closed by the other end")]
    Closed,
    /// The socket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The other end does not authenticate.
    #[error(transparent)]
    Channel(#[from] ChannelError),
}

/// A non-blocking byte stream that speaks [`Channel`].
pub struct Link<S> {
    socket: S,
    channel: Channel,
    out: Vec<u8>,
    /// How many bytes at the front of `out` the socket has already taken.
    sent: usize,
}

impl<S: Read + Write> Link<S> {
    /// Wraps a connected, non-blocking socket. `hello` is what [`Channel::dial`] wrote, if this end
    /// dialed.
    pub fn new(socket: S, channel: Channel, hello: Vec<u8>) -> Link<S> {
        Link { socket, channel, out: hello, sent: 0 }
    }

    /// The socket, to poll it.
    pub fn socket(&self) -> &S {
        &self.socket
    }

    /// The other end, once it has proved who it is.
    pub fn peer(&self) -> Option<Party> {
        self.channel.peer()
    }

    /// Reads what the socket has, up to `LINK_READ_BYTES`, and hands each event to `each`.
    /// Returns how many bytes came. An error means that the link is to be dropped; events before it
    /// were handed over.
    pub fn read(
        &mut self,
        scratch: &mut [u8],
        keys: &dyn Fn(Party) -> Option<MacKey>,
        mut each: impl FnMut(Event<'_>),
    ) -> Result<usize, LinkError> {
        let mut total = 0;
        while total < LINK_READ_BYTES {
            let count = match self.socket.read(scratch) {
                Ok(0) => return Err(LinkError::Closed),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error.into()),
            };
            total += count;
            self.channel.receive(&scratch[..count]);
            while let Some(event) = self.channel.next(keys, &mut self.out)? {
                each(event);
            }
            // A short read has emptied the socket, so another system call would be wasted.
            if count < scratch.len() {
                break;
            }
        }
        Ok(total)
    }

    /// Whether a sender may add frames.
    pub fn has_room(&self) -> bool {
        self.queued() < LINK_SEND_BYTES
    }

    /// The bytes that wait to be written.
    pub fn queued(&self) -> usize {
        self.out.len() - self.sent
    }

    /// Whether bytes wait to be written.
    pub fn wants_write(&self) -> bool {
        self.sent < self.out.len()
    }

    /// The bytes that the link's buffers take, used or not.
    pub fn capacity(&self) -> usize {
        self.out.capacity() + self.channel.buffer.capacity()
    }

    /// Frees the unused part of the link's buffers.
    pub fn shrink(&mut self) {
        // Receiving nothing makes the channel discard the bytes that it has used.
        self.channel.receive(&[]);
        self.channel.buffer.shrink_to_fit();
        self.out.shrink_to_fit();
    }

    /// Queues a frame. `write` appends the frame's bytes to a buffer. Returns false, and queues
    /// nothing, if the channel is not open or the frame is over the limit.
    #[must_use]
    pub fn send(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> bool {
        self.channel.seal(&mut self.out, write)
    }

    /// Writes as many queued bytes as the socket accepts, and returns their number.
    pub fn flush(&mut self) -> Result<usize, LinkError> {
        let before = self.sent;
        while self.sent < self.out.len() {
            match self.socket.write(&self.out[self.sent..]) {
                Ok(0) => return Err(LinkError::Closed),
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        let written = self.sent - before;
        if self.sent == self.out.len() {
            self.out.clear();
            self.sent = 0;
            // Release the memory that one large frame needed.
            self.out.shrink_to(LINK_SEND_BYTES);
        } else if self.sent > LINK_SEND_BYTES {
            // A busy link may never empty its buffer, which would then grow without a bound.
            // Removing the sent bytes moves the rest, so that is done only now and then.
            self.out.drain(..std::mem::take(&mut self.sent));
        }
        Ok(written)
    }
}
