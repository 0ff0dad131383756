//! Turns a WebSocket's bytes into messages and back, and counts what arrives against the budget.
//!
//! tungstenite does the protocol on two buffers in memory. The socket stays with our own code,
//! because the bytes of an unfinished message must count as soon as they are read.

use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tungstenite::protocol::frame::{Frame, FrameHeader};
use tungstenite::protocol::{CloseFrame, Role, WebSocketConfig, WebSocketContext};
use tungstenite::{Error, Message};

use crate::errors::{Result, TOO_LARGE};
use crate::limits::{MAX_JSON_BYTES, WEBSOCKET_READ_BYTES};
use crate::locked;
use crate::methods::Method;
use crate::refusals::Limit;
use crate::server::admitted::{Admitted, Record};

/// The bytes of a caller's ping or pong besides its payload: two of header, and four of mask.
const CONTROL_HEAD_BYTES: usize = 6;

pub(super) enum Incoming {
    /// A message, or the error that ends the call.
    Request(Result<Bytes>),
    Nothing,
    /// The caller has closed the WebSocket, or has broken its protocol.
    Closed,
}

#[derive(Default)]
struct Buffers {
    input: BytesMut,
    output: Vec<u8>,
    /// The bytes of the present frame that tungstenite has not got yet.
    frame_left: usize,
}

/// A read never goes beyond the end of a frame. So after a message, tungstenite holds no bytes of
/// the next one, and can be replaced.
impl Read for Buffers {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.frame_left == 0 {
            let mut header = Cursor::new(&self.input[..]);
            self.frame_left = match FrameHeader::parse(&mut header) {
                Ok(Some((_, payload))) => {
                    header.position().saturating_add(payload).try_into().unwrap_or(usize::MAX)
                }
                Ok(None) => 0,
                // tungstenite finds the same fault, and reports it.
                Err(_) => usize::MAX,
            };
        }
        let count = self.input.len().min(out.len()).min(self.frame_left);
        self.frame_left -= count;
        self.input.copy_to_slice(&mut out[..count]);
        // To tungstenite, no bytes would mean the end of the connection.
        if count == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(count) }
    }
}

impl Write for Buffers {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) struct Frames {
    protocol: WebSocketContext,
    buffers: Buffers,
    record: Arc<Record>,
    is_urgent: bool,
    /// The call takes only the first message.
    has_one_request: bool,
    /// The bytes that were read since the last whole message. They count in the record.
    unfinished: usize,
    /// The call has got an error, so all further bytes are dropped.
    is_refused: bool,
    /// A part of a message has been sent, but not its end.
    is_within_answer: bool,
    close_code: CloseCode,
}

fn protocol(max_message_bytes: usize) -> WebSocketContext {
    let config = WebSocketConfig::default()
        .read_buffer_size(WEBSOCKET_READ_BYTES)
        .write_buffer_size(0)
        .max_frame_size(Some(max_message_bytes))
        .max_message_size(Some(max_message_bytes));
    WebSocketContext::new(Role::Server, Some(config))
}

impl Frames {
    pub(super) fn new(admitted: &Admitted) -> Frames {
        Frames {
            protocol: protocol(MAX_JSON_BYTES),
            buffers: Buffers::default(),
            record: Arc::clone(&admitted.record),
            is_urgent: admitted.is_urgent,
            has_one_request: matches!(admitted.method, Method::Single(_)),
            unfinished: 0,
            is_refused: false,
            is_within_answer: false,
            close_code: CloseCode::Normal,
        }
    }

    /// The buffer for the next read. Call [`Self::on_read`] afterwards.
    pub(super) fn input(&mut self) -> &mut BytesMut {
        self.buffers.input.reserve(WEBSOCKET_READ_BYTES);
        &mut self.buffers.input
    }

    pub(super) fn on_read(&mut self, count: usize) -> Result<()> {
        if self.is_refused {
            self.buffers.input.clear();
            return Ok(());
        }
        self.unfinished += count;
        self.charge(count)
    }

    pub(super) fn next_incoming(&mut self) -> Incoming {
        while !self.is_refused {
            match self.protocol.read(&mut self.buffers) {
                Ok(message @ (Message::Text(_) | Message::Binary(_))) => {
                    self.limit_what_follows(message.len());
                    return Incoming::Request(self.hand_over(message.into_data()));
                }
                Ok(Message::Close(_)) => return Incoming::Closed,
                Ok(control) => {
                    let bytes = self.unfinished.min(CONTROL_HEAD_BYTES + control.len());
                    self.unfinished -= bytes;
                    self.release(bytes);
                }
                Err(Error::Io(why)) if why.kind() == ErrorKind::WouldBlock => break,
                Err(Error::Capacity(_)) => {
                    (self.is_refused, self.close_code) = (true, CloseCode::Size);
                    let unfinished = std::mem::take(&mut self.unfinished);
                    self.release(unfinished);
                    return Incoming::Request(Err(Limit::Json.causes(TOO_LARGE)));
                }
                Err(_) => {
                    self.close_code = CloseCode::Protocol;
                    return Incoming::Closed;
                }
            }
        }
        Incoming::Nothing
    }

    /// Replaces tungstenite after a long message, because it would keep a buffer of that size, which
    /// no budget counts. After a call's only request, no time-out watches further messages, so those
    /// must be too short to hold memory.
    fn limit_what_follows(&mut self, message_bytes: usize) {
        if self.has_one_request {
            self.protocol = protocol(WEBSOCKET_READ_BYTES);
        } else if message_bytes > WEBSOCKET_READ_BYTES {
            self.protocol = protocol(MAX_JSON_BYTES);
        }
    }

    /// From here on the message itself counts, until the call has taken it. The rest of the last
    /// read is not counted again, because the cost of the connection covers that much.
    fn hand_over(&mut self, message: Bytes) -> Result<Bytes> {
        let unfinished = std::mem::take(&mut self.unfinished);
        self.release(unfinished);
        self.charge(message.len()).map(|()| message)
    }

    fn charge(&mut self, bytes: usize) -> Result<()> {
        let share = &self.record.front.budget.requests;
        let charged = locked(&self.record.received).add(bytes, share, self.is_urgent);
        self.is_refused |= charged.is_err();
        charged
    }

    pub(super) fn release(&self, bytes: usize) {
        locked(&self.record.received).remove(bytes);
    }

    /// Sends a piece of a message of text.
    pub(super) fn send(&mut self, piece: Bytes, is_last: bool) {
        let kind = if self.is_within_answer { Data::Continue } else { Data::Text };
        self.is_within_answer = !is_last;
        let frame = Frame::message(piece, OpCode::Data(kind), is_last);
        // The buffer takes everything, so this fails only after the caller has closed.
        let _ = self.protocol.write(&mut self.buffers, Message::Frame(frame));
    }

    pub(super) fn close(&mut self) {
        if self.is_within_answer {
            self.send(Bytes::new(), true);
        }
        let frame = CloseFrame { code: self.close_code, reason: "".into() };
        let _ = self.protocol.close(&mut self.buffers, Some(frame));
    }

    pub(super) fn unwritten_bytes(&self) -> usize {
        self.buffers.output.len()
    }

    pub(super) fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.buffers.output)
    }
}
