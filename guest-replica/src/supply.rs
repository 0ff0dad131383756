//! Where a guest gets its files and sockets. A [`Request`] goes in, and a descriptor comes out.
//!
//! A sandboxed guest asks its guard (W4). One without a wall opens them itself, with the same code.

use std::cell::{Cell, OnceCell};
use std::fs::File;
use std::io::{self, ErrorKind, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::rc::Rc;

use guard::Level;
use guard::opener::{Opened, Opener, Request};
use guard::sandbox::ANSWER_WORDS;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use relay::Inside;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;

use crate::limits::GUARD_PATIENCE_MS;
use crate::machine::init::Devices;

/// The source of a guest's descriptors.
pub(crate) enum Supply {
    /// The opener is made at the first request. Its threads must start after signals are blocked.
    Own(Box<(Paths, Cluster, ServerId)>, OnceCell<Opener>),
    Guard(Control),
    Machine(Rc<Devices>),
    /// Its own files, and connections through a relay.
    Relayed(Rc<Supply>, Rc<Inside>),
}

impl Supply {
    pub(crate) fn own(paths: &Paths, cluster: &Cluster, me: ServerId) -> Supply {
        Supply::Own(Box::new((paths.clone(), cluster.clone(), me)), OnceCell::new())
    }

    pub(crate) fn open(&self, request: Request) -> io::Result<Opened> {
        let log = |level, line: &str| match level {
            Level::Info => tracing::info!("{line}"),
            Level::Warn => tracing::warn!("{line}"),
        };
        match self {
            Supply::Own(of, opener) => {
                opener.get_or_init(|| Opener::new(&of.0, &of.1, of.2, log)).open(request)
            }
            Supply::Guard(control) => control.ask(request),
            Supply::Machine(devices) => devices.open(request),
            Supply::Relayed(own, relay) => match request {
                Request::Link(to) => {
                    Ok(Opened { fd: Some(relay.dial(to.0)?), ..Opened::default() })
                }
                _ => own.open(request),
            },
        }
    }

    /// A socket, or a file whose size does not matter.
    pub(crate) fn descriptor<T: From<OwnedFd>>(&self, request: Request) -> io::Result<T> {
        Ok(self.open(request)?.fd.ok_or_else(no_descriptor)?.into())
    }

    /// A file and its size.
    pub(crate) fn file(&self, request: Request) -> io::Result<(File, Opened)> {
        let mut opened = self.open(request)?;
        Ok((opened.fd.take().ok_or_else(no_descriptor)?.into(), opened))
    }
}

/// The kernel drops a descriptor that the receiver has no room for.
fn no_descriptor() -> io::Error {
    nix::errno::Errno::EMFILE.into()
}

/// The guest's end of the control socket.
pub(crate) struct Control {
    socket: UnixStream,
    /// The request whose answer has not come in time.
    unanswered: Cell<Option<Request>>,
}

impl Control {
    /// The guard passes the socket as standard input.
    pub(crate) fn of_this_process() -> io::Result<Control> {
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        socket.peer_addr()?;
        Ok(Control { socket, unanswered: Cell::new(None) })
    }

    pub(crate) fn tell(&self, bytes: &[u8]) -> io::Result<()> {
        (&self.socket).write_all(bytes)
    }

    /// A guest that serves goes on while its guard is suspended. It then gets no connections. It
    /// waits for files, which it needs only after its guard has started a host agent.
    fn ask(&self, request: Request) -> io::Result<Opened> {
        let can_fail = matches!(request, Request::Link(_) | Request::Doorbell);
        let patience = |ms: u8| if can_fail { ms.into() } else { PollTimeout::NONE };
        if let Some(earlier) = self.unanswered.get() {
            let answer = self.receive(patience(0))?;
            if earlier == request {
                return answer;
            }
        }
        self.tell(&[request.to_byte()])?;
        self.unanswered.set(Some(request));
        self.receive(patience(GUARD_PATIENCE_MS))?
    }

    /// The inner result is the guard's answer.
    fn receive(&self, patience: PollTimeout) -> io::Result<io::Result<Opened>> {
        if poll(&mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)], patience)? == 0 {
            return Err(ErrorKind::TimedOut.into());
        }
        let mut words = [[0; 8]; ANSWER_WORDS];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut rights = RecvAncillaryBuffer::new(&mut space);
        let bytes = &mut [IoSliceMut::new(words.as_flattened_mut())];
        if recvmsg(&self.socket, bytes, &mut rights, RecvFlags::WAITALL)?.bytes < 8 * ANSWER_WORDS {
            return Err(io::Error::other("the guard has closed the control socket"));
        }
        self.unanswered.set(None);
        let fd = rights.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut fds) => fds.next(),
            _ => None,
        });
        Ok(match words.map(u64::from_le_bytes) {
            [0, size, device, inode] => Ok(Opened { fd, size, inode: (device, inode) }),
            [errno, ..] => Err(io::Error::from_raw_os_error(errno as i32)),
        })
    }
}
