//! The buffered, non-blocking byte stream of one connection, and the authenticated frames on it.
//!
//! One task serves all servers, so it must never wait for one that does not read. Outgoing frames
//! are therefore queued, and written as far as the socket takes them. Once [`MAX_QUEUED_BYTES`]
//! wait, further frames are dropped, so that such a server cannot exhaust the client's memory.
//!
//! Writing returns no error. A failure is stored, and the next read reports it, so that the owner
//! handles the loss of a connection in one place.
//!
//! `docs/internals/protocol` has the rules that labels such as E3 name, and a glossary.

use std::io::{self, ErrorKind, Write};
use std::net;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use protocol::messages::{self, ServerFrame, ToServer};
use protocol::queries::NamedAnswer;
use protocol::tickets::Expiry;
use shared_registers::channel::{Channel, ChannelError, Event};
use shared_registers::limits::LINK_SEND_BYTES;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::Incoming;
use crate::limits::MAX_QUEUED_BYTES;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum WireError {
    #[error("closed by the server")]
    Closed,
    #[error("{0}")]
    Io(String),
    #[error("{0}")]
    Channel(#[from] ChannelError),
}

/// A connection whose handshake is complete.
pub(super) struct Wire {
    pub(super) stream: Stream,
    pub(super) channel: Channel,
    /// When the handshake was completed.
    pub(super) since: Instant,
    /// When the connection's key expires (E3).
    pub(super) expiry: Expiry,
}

impl Wire {
    pub(super) fn is_broken(&self) -> bool {
        self.stream.broken.is_some()
    }

    /// Reads the next frame. An authentic frame that cannot be decoded is returned as garbage, and
    /// does not end the connection.
    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut [u8],
    ) -> Poll<Result<Incoming, WireError>> {
        loop {
            // A broken connection skips its buffered frames, so that the read below reports the
            // failure.
            if !self.is_broken()
                && let Some(Event::Frame(bytes)) = self.channel.next(&|_| None, &mut Vec::new())?
            {
                let count = bytes.len();
                if let Some(answer) = NamedAnswer::decode(bytes) {
                    return Poll::Ready(Ok(Incoming::Answer(answer, count)));
                }
                return Poll::Ready(Ok(match ServerFrame::decode(bytes) {
                    Ok(ServerFrame::Message(message)) => Incoming::Message(message, count),
                    Ok(ServerFrame::News(news)) => Incoming::News(news, count),
                    Ok(ServerFrame::Private) => Incoming::Private(count),
                    Err(_) => Incoming::Garbage(count),
                }));
            }
            let count = ready!(self.stream.poll_read(cx, scratch))?;
            self.channel.receive(&scratch[..count]);
        }
    }

    /// Queues a message. Returns whether there was room.
    pub(super) fn send(&mut self, message: &ToServer) -> bool {
        let sealed = self.queue(|out| messages::encode_into(message, out));
        // Other messages are resent after a time-out, but these two only on a new connection. So
        // dropping one must end the connection, or the subscription would stall.
        if !sealed && matches!(message, ToServer::Subscribe { .. } | ToServer::Credit { .. }) {
            self.stream.broken = Some("the server is not reading".to_owned());
        }
        sealed
    }

    /// Queues the frame that `encode` writes. Returns whether there was room.
    pub(super) fn queue(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> bool {
        let Stream { out, sent, .. } = &mut self.stream;
        out.len() - *sent < MAX_QUEUED_BYTES && self.channel.seal(out, encode)
    }
}

/// A socket and the bytes that wait for it.
pub(super) struct Stream {
    socket: TcpStream,
    pub(super) out: Vec<u8>,
    /// How many bytes at the start of `out` are written already.
    sent: usize,
    /// Why the connection can no longer be written to. The next read reports it.
    broken: Option<String>,
    /// The bytes that were read so far.
    pub(super) received: u64,
}

impl Stream {
    pub(super) fn new(socket: TcpStream, out: Vec<u8>) -> Stream {
        Stream { socket, out, sent: 0, broken: None, received: 0 }
    }

    /// Reads at least one byte, and returns their number.
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<Result<usize, WireError>> {
        if let Some(why) = self.broken.take() {
            return Poll::Ready(Err(WireError::Io(why)));
        }
        let mut buffer = ReadBuf::new(into);
        Poll::Ready(match ready!(Pin::new(&mut self.socket).poll_read(cx, &mut buffer)) {
            Ok(()) if buffer.filled().is_empty() => Err(WireError::Closed),
            Ok(()) => {
                self.received += buffer.filled().len() as u64;
                Ok(buffer.filled().len())
            }
            Err(error) => Err(read_error(&error)),
        })
    }

    /// Makes one last attempt to write the queued bytes. It bypasses tokio, whose runtime may be
    /// shutting down.
    pub(super) fn flush_at_exit(&mut self) {
        let rest = &self.out[self.sent..];
        if !rest.is_empty() {
            // Nobody is left to learn of a failure.
            let _ = SockRef::from(&self.socket)
                .try_clone()
                .map(net::TcpStream::from)
                .and_then(|mut socket| socket.write(rest));
        }
    }

    pub(super) fn flush(&mut self, cx: &mut Context<'_>) {
        if self.broken.is_some() {
            // Wake the task, so that it reads again and learns of the failure.
            cx.waker().wake_by_ref();
            return;
        }
        while self.sent < self.out.len() {
            match Pin::new(&mut self.socket).poll_write(cx, &self.out[self.sent..]) {
                Poll::Ready(Ok(count)) if count > 0 => self.sent += count,
                Poll::Ready(result) => {
                    let why = result.err().map(|error| os_error_text(&error));
                    self.broken = Some(why.unwrap_or_else(|| "write returned 0".to_owned()));
                    // Nothing else would poll this connection again.
                    cx.waker().wake_by_ref();
                    break;
                }
                Poll::Pending => break,
            }
        }
        if self.sent == self.out.len() {
            self.out.clear();
            self.sent = 0;
            // Release the memory that a large frame needed.
            self.out.shrink_to(LINK_SEND_BYTES);
        } else if self.sent > LINK_SEND_BYTES {
            // Under steady load the queue may never run empty. Drop the written bytes in large
            // steps, because each step moves the rest.
            self.out.drain(..std::mem::take(&mut self.sent));
        }
    }
}

fn read_error(error: &io::Error) -> WireError {
    match error.kind() {
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => WireError::Closed,
        _ => WireError::Io(os_error_text(error)),
    }
}

/// The operating system's error text, without the error number.
pub(super) fn os_error_text(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}
