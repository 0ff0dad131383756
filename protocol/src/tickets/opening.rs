//! Runs a [`Handshake`] over a stream socket. The socket goes in, and a [`Link`] comes out.

use std::io::{ErrorKind, Read, Write};
use std::sync::Arc;

use shared_registers::channel::{Channel, NONCE_BYTES, Party};
use shared_registers::crypto::MacKey;
use shared_registers::ids::Micros;
use shared_registers::link::{Link, LinkError};

use super::{Endpoint, Handshake, Progress, Question, Succession};

/// A socket whose handshake is under way.
pub struct Opening<S> {
    socket: S,
    handshake: Handshake,
    out: Vec<u8>,
}

impl<S: Read + Write> Opening<S> {
    /// See [`Handshake::accept`].
    pub fn accept(socket: S, endpoint: Endpoint, nonce: ([u8; NONCE_BYTES], Micros)) -> Self {
        Opening { socket, handshake: Handshake::accept(endpoint, nonce), out: Vec::new() }
    }

    /// See [`Handshake::dial`].
    pub fn dial(
        socket: S,
        endpoint: Endpoint,
        peer: Party,
        nonce: ([u8; NONCE_BYTES], Micros),
    ) -> Self {
        let mut out = Vec::new();
        Opening { socket, handshake: Handshake::dial(endpoint, peer, nonce, &mut out), out }
    }

    /// See [`Handshake::set_succession`].
    pub fn set_succession(&mut self, succession: Option<Arc<Succession>>) {
        self.handshake.set_succession(succession);
    }

    /// The socket, to poll it.
    pub fn socket(&self) -> &S {
        &self.socket
    }

    /// See [`Handshake::question`].
    pub fn question(&self) -> Option<Question> {
        self.handshake.question()
    }

    /// Whether bytes wait to be written.
    pub fn wants_write(&self) -> bool {
        !self.out.is_empty()
    }

    /// Writes what waits, and reads once.
    ///
    /// # Errors
    ///
    /// The connection must be closed.
    pub fn advance(&mut self) -> Result<Progress, LinkError> {
        self.flush()?;
        let mut bytes = vec![0; self.handshake.wanted()];
        match transferred(self.socket.read(&mut bytes))? {
            Some(count) => Ok(self.handshake.receive(&bytes[..count])?),
            None => Ok(Progress::Incomplete),
        }
    }

    /// See [`Handshake::use_key`].
    ///
    /// # Errors
    ///
    /// The connection must be closed.
    pub fn use_key(&mut self, key: &MacKey) -> Result<Progress, LinkError> {
        let progress = self.handshake.use_key(key, &mut self.out)?;
        self.flush().map(|()| progress)
    }

    /// Runs the whole handshake of a client or the operator, for as long as `wait` says. It is
    /// called before each read. See [`Handshake::use_lasting_key`].
    ///
    /// # Errors
    ///
    /// The handshake has failed or timed out.
    pub fn complete(
        mut self,
        lasting_key: &MacKey,
        mut wait: impl FnMut() -> bool,
    ) -> Result<Link<S>, LinkError> {
        while wait() {
            let mut progress = self.advance()?;
            if let Progress::NeedsKey(_) = progress {
                progress = self.handshake.use_lasting_key(lasting_key, &mut self.out)?;
                self.flush()?;
            }
            match progress {
                Progress::Open(opened) => return Ok(self.into_link(opened.channel)),
                Progress::NoHost(_) | Progress::Moved(_) => return Err(LinkError::Closed),
                _ => {}
            }
        }
        Err(LinkError::Io(ErrorKind::TimedOut.into()))
    }

    fn flush(&mut self) -> Result<(), LinkError> {
        if self.wants_write() {
            let count = transferred(self.socket.write(&self.out))?;
            self.out.drain(..count.unwrap_or(0));
        }
        Ok(())
    }

    /// Continues with the channel of [`Progress::Open`].
    pub fn into_link(self, channel: Channel) -> Link<S> {
        Link::new(self.socket, channel, self.out)
    }

    /// Gives up the handshake.
    pub fn into_socket(self) -> S {
        self.socket
    }
}

/// The bytes that a read or a write has moved, or `None` if it must be repeated later.
fn transferred(result: std::io::Result<usize>) -> Result<Option<usize>, LinkError> {
    match result {
        Ok(0) => Err(LinkError::Closed),
        Ok(count) => Ok(Some(count)),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}
