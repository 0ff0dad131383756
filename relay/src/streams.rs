//! The connections of one end (X4). Frames and the readiness of sockets go in. Bytes for the
//! sockets and frames for the port come out.
//!
//! A sender needs credit for each byte. So the port can always be read, and a socket that is slow
//! holds up no other.

use std::collections::{BTreeMap, VecDeque};
use std::io::{ErrorKind, Read, Write};

use bytes::{Buf, BytesMut};

use crate::frame::{Frame, Id, Party, Violation};
use crate::limits::{
    CONGESTED, FIRST_WINDOW, LINGER_S, MAX_DATA, MAX_UNSENT, MAX_WINDOW, PLACES, RESERVED_PLACES,
    WINDOW_POOL,
};

/// Lower numbers name no connection. One end begins here, and the other one above.
pub const FIRST_ID: Id = 4;

struct Stream<S> {
    socket: S,
    /// What may still be sent to the other end.
    credit: usize,
    /// What the other end may have under way: `unwritten`, `written`, and its credit.
    window: usize,
    /// Bytes that wait for the socket.
    unwritten: BytesMut,
    /// Bytes that the socket has taken since the last credit.
    written: usize,
    /// Whether a large frame has come since the last credit.
    is_busy: bool,
    is_readable: bool,
    is_queued: bool,
    /// The other end has closed it.
    is_closed: bool,
    /// The second at which it is dropped, once the socket or the other end has closed it.
    ends_at: Option<u64>,
}

impl<S: Write> Stream<S> {
    /// Returns how many bytes are done with. A broken socket takes all; reading shows its end.
    fn write(&mut self, bytes: &[u8]) -> usize {
        let count = match self.socket.write(bytes) {
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            Err(_) => bytes.len(),
        };
        self.written += count;
        count
    }
}

/// All connections of one end. Their sockets never block.
pub struct Streams<S> {
    all: BTreeMap<Id, Stream<S>>,
    /// Those that are to be read, in turn.
    queue: VecDeque<Id>,
    /// Frames that wait for the port.
    pub unsent: BytesMut,
    next_id: Id,
    /// What the windows may still grow by.
    pool: usize,
    second: u64,
    buffer: Vec<u8>,
}

impl<S: Read + Write> Streams<S> {
    /// An end whose own connections begin with `first_id`.
    pub fn new(first_id: Id) -> Streams<S> {
        let (all, queue, unsent) = Default::default();
        let buffer = vec![0; MAX_DATA];
        Streams { all, queue, unsent, next_id: first_id, pool: WINDOW_POOL, second: 0, buffer }
    }

    /// The id that [`Streams::open`] would give, if there is room.
    pub fn next_id(&self) -> Option<Id> {
        let has_room = self.all.len() < PLACES - RESERVED_PLACES && !self.is_congested();
        has_room.then_some(self.next_id)
    }

    /// Adds a connection, and tells the other end.
    pub fn open(&mut self, socket: S, party: Party) {
        Frame::Open(self.next_id, party).encode(&mut self.unsent);
        self.insert(self.next_id, socket);
        self.next_id += 2;
    }

    fn insert(&mut self, id: Id, socket: S) {
        let stream = Stream {
            socket,
            credit: FIRST_WINDOW,
            window: FIRST_WINDOW,
            unwritten: BytesMut::new(),
            written: 0,
            is_busy: false,
            is_readable: false,
            is_queued: false,
            is_closed: false,
            ends_at: None,
        };
        self.all.insert(id, stream);
    }

    fn remove(&mut self, id: Id) {
        let Some(stream) = self.all.remove(&id) else { return };
        self.pool += stream.window - FIRST_WINDOW;
        if stream.is_queued {
            self.queue.retain(|queued| *queued != id);
        }
        if !stream.is_closed {
            Frame::Close(id).encode(&mut self.unsent);
        }
    }

    /// Takes a frame of the other end. `connect` makes the socket of a new connection.
    pub fn receive(
        &mut self,
        frame: Frame<'_>,
        connect: impl FnOnce(Id, Party) -> Option<S>,
    ) -> Result<(), Violation> {
        if self.unsent.len() > MAX_UNSENT {
            return Err("it sends without reading");
        }
        match frame {
            Frame::Open(id, party) => {
                if id < FIRST_ID || id % 2 == self.next_id % 2 || self.all.contains_key(&id) {
                    return Err("a new connection has a wrong number");
                }
                match (self.all.len() < PLACES).then(|| connect(id, party)).flatten() {
                    Some(socket) => self.insert(id, socket),
                    None => Frame::Close(id).encode(&mut self.unsent),
                }
            }
            Frame::Data(id, bytes) => self.deliver(id, bytes)?,
            Frame::Credit(id, more) => {
                self.update(id, |it| it.credit = it.credit.saturating_add(more as usize));
            }
            Frame::Close(id) => {
                self.update(id, |it| it.is_closed = true);
                self.on_hang_up(id);
                self.settle(id);
            }
            Frame::Ping | Frame::Exit(_) => {}
        }
        Ok(())
    }

    fn deliver(&mut self, id: Id, bytes: &[u8]) -> Result<(), Violation> {
        // It may have been closed while the bytes were under way.
        let Some(stream) = self.all.get_mut(&id) else { return Ok(()) };
        if stream.unwritten.len() + stream.written + bytes.len() > stream.window {
            return Err("it sends more than its credit");
        }
        stream.is_busy |= bytes.len() >= FIRST_WINDOW / 2;
        let done = if stream.unwritten.is_empty() { stream.write(bytes) } else { 0 };
        stream.unwritten.extend_from_slice(&bytes[done..]);
        self.settle(id);
        Ok(())
    }

    /// After a write: gives credit, or drops a closed connection that has had its last byte.
    fn settle(&mut self, id: Id) {
        let Some(stream) = self.all.get_mut(&id) else { return };
        if stream.is_closed && stream.unwritten.is_empty() {
            self.remove(id);
        } else if stream.written >= stream.window / 2 {
            let window = match std::mem::take(&mut stream.is_busy) {
                true => MAX_WINDOW.min(stream.window + stream.window.min(self.pool)),
                false => FIRST_WINDOW.max(stream.window.div_ceil(2)),
            };
            let before = std::mem::replace(&mut stream.window, window);
            self.pool = self.pool + before - window;
            let credit = std::mem::take(&mut stream.written) + window - before;
            Frame::Credit(id, credit as u32).encode(&mut self.unsent);
        }
    }

    /// Changes a connection, and queues it if it can be read then.
    fn update(&mut self, id: Id, change: impl FnOnce(&mut Stream<S>)) {
        let Some(stream) = self.all.get_mut(&id) else { return };
        change(stream);
        if stream.is_readable && stream.credit > 0 && !stream.is_closed && !stream.is_queued {
            stream.is_queued = true;
            self.queue.push_back(id);
        }
    }

    /// The socket has new bytes.
    pub fn on_readable(&mut self, id: Id) {
        self.update(id, |it| it.is_readable = true);
    }

    /// The socket will get no more bytes.
    pub fn on_hang_up(&mut self, id: Id) {
        let deadline = self.second + LINGER_S;
        self.update(id, |it| it.ends_at = it.ends_at.or(Some(deadline)));
        self.on_readable(id);
    }

    /// The socket has room again.
    pub fn on_writable(&mut self, id: Id) {
        let Some(stream) = self.all.get_mut(&id).filter(|it| !it.unwritten.is_empty()) else {
            return;
        };
        let mut bytes = std::mem::take(&mut stream.unwritten);
        bytes.advance(stream.write(&bytes));
        // An idle connection keeps no buffer.
        if !bytes.is_empty() {
            stream.unwritten = bytes;
        }
        self.settle(id);
    }

    /// A second has passed.
    pub fn on_second(&mut self) {
        self.second += 1;
        let late = self.all.iter().filter(|(_, it)| it.ends_at.is_some_and(|at| at <= self.second));
        for id in Vec::from_iter(late.map(|(id, _)| *id)) {
            self.remove(id);
        }
        if !self.is_congested() {
            Frame::Ping.encode(&mut self.unsent);
        }
    }

    fn is_congested(&self) -> bool {
        self.unsent.len() >= CONGESTED
    }

    /// Whether [`Streams::read_sockets`] has work.
    pub fn can_read(&self) -> bool {
        !self.queue.is_empty() && !self.is_congested()
    }

    /// Reads the sockets in turn, until the port has enough to send.
    pub fn read_sockets(&mut self) {
        while !self.is_congested()
            && let Some(id) = self.queue.pop_front()
        {
            self.read_socket(id);
        }
    }

    fn read_socket(&mut self, id: Id) {
        let Some(stream) = self.all.get_mut(&id) else { return };
        stream.is_queued = false;
        let buffer = &mut self.buffer[..stream.credit.min(MAX_DATA)];
        match stream.socket.read(buffer) {
            Ok(count @ 1..) => {
                Frame::Data(id, &buffer[..count]).encode(&mut self.unsent);
                // The end of the stream brings no further event.
                stream.is_readable = count == buffer.len() || stream.ends_at.is_some();
                self.update(id, |it| it.credit -= count);
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => stream.is_readable = false,
            _ => self.remove(id),
        }
    }

    /// Whether all buffers and counts are within their bounds.
    pub fn is_bounded(&self) -> bool {
        let grown: usize = self.all.values().map(|it| it.window - FIRST_WINDOW).sum();
        grown + self.pool == WINDOW_POOL
            && self.all.values().all(|it| it.unwritten.len() <= it.window.min(MAX_WINDOW))
            && self.all.len() <= PLACES
            && self.queue.len() <= self.all.len()
    }
}

#[cfg(test)]
mod tests;
