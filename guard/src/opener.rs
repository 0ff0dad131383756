//! Opens the files and sockets that a guest needs, from a fixed list of [`Request`]s (W4).
//!
//! The *guest* is the process of a server that an attacker may control. In a sandbox it can open
//! nothing, so the trusted *guard* does that for it. A request names a purpose, and never a path or
//! an address. So whatever a guest asks for, it gets only its own files and connections to the
//! cluster's guests. A guest without a sandbox runs this code itself.
//!
//! The *read file* and the *write file* are the memory that a guest shares with its host, and the
//! *doorbell* is the socket on which the two wake each other.
//!
//! `docs/internals/protocol` has the rules that labels such as W4 name, and a glossary.

use std::fs::{File, OpenOptions};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, connect, listen, socket,
};
use shared_registers::bell;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;

use crate::Level;
use crate::places::Places;
use crate::read_file::open_regular;

/// All that a sandboxed guest can ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request {
    /// `cluster.toml`, read-only.
    Configuration,
    /// The guest's own key file, read-only.
    Keys,
    /// The read file, read-only.
    ReadFile,
    /// The write file.
    WriteFile,
    /// The file for snapshots. The answer's size is the disk limit.
    Disk,
    /// A listener on the guest's payload address. Fails with EAGAIN until its name is resolved.
    Listener,
    /// A connection to the host agent's doorbell.
    Doorbell,
    /// The guest's own `/proc/PID/status`. The answer's size is the memory limit.
    Memory,
    /// No descriptor. The answer's size is the time between an idle guest's signs of life (*ticks*)
    /// in milliseconds, or 0 (L3).
    Tick,
    /// A connection to another guest, which may still be under way.
    Link(ServerId),
    /// A relay's end of its machine's port (X2).
    Port,
    /// No descriptor. The answer's size is the most memory that any later guest gets (U15).
    Ceiling,
}

/// The byte of a request other than a link is its index here. A guard may start the guest of a
/// later release, so new requests go at the end.
const NUMBERED: [Request; 11] = {
    use Request::*;
    [
        Configuration,
        Keys,
        ReadFile,
        WriteFile,
        Disk,
        Listener,
        Doorbell,
        Memory,
        Tick,
        Port,
        Ceiling,
    ]
};
/// A link's byte is this plus the server's id.
const LINKS: u8 = 128;

impl Request {
    /// The request's byte on the control socket. It is found by searching the decoder, so that the
    /// two cannot disagree.
    pub fn to_byte(self) -> u8 {
        (0..=u8::MAX).find(|byte| Request::from_byte(*byte) == Some(self)).unwrap_or(u8::MAX)
    }

    pub(crate) fn from_byte(byte: u8) -> Option<Request> {
        let link = byte.checked_sub(LINKS).map(|to| Request::Link(ServerId(to.into())));
        link.or(NUMBERED.get(usize::from(byte)).copied())
    }
}

/// The answer to a [`Request`].
#[derive(Debug, Default)]
pub struct Opened {
    /// The descriptor, if the request asks for one. A socket is non-blocking.
    pub fd: Option<OwnedFd>,
    /// The size of a file, unless the request says otherwise.
    pub size: u64,
    /// The device and the inode of a file. They show whether it was replaced.
    pub inode: (u64, u64),
}

impl Opened {
    pub(crate) fn file(file: File) -> io::Result<Opened> {
        let data = file.metadata()?;
        Ok(Opened { fd: Some(file.into()), size: data.len(), inode: (data.dev(), data.ino()) })
    }

    pub(crate) fn socket(socket: impl Into<OwnedFd>) -> Opened {
        Opened { fd: Some(socket.into()), ..Opened::default() }
    }
}

/// The files and the addresses of one guest.
pub struct Opener {
    paths: Paths,
    me: ServerId,
    places: Places,
}

impl Opener {
    /// Starts threads that resolve names. Block signals first if one thread is to get them all.
    pub fn new(
        paths: &Paths,
        cluster: &Cluster,
        me: ServerId,
        log: impl FnMut(Level, &str) + Send + 'static,
    ) -> Opener {
        Opener { paths: paths.clone(), me, places: Places::look_up(paths, cluster, me, log) }
    }

    /// Opens a new descriptor for `request`. Never waits for another process, so a dead peer cannot
    /// hold up the guard. The requests for the disk, the limits, the tick and the port fail here,
    /// because only the sandbox's broker can answer them.
    pub fn open(&self, request: Request) -> io::Result<Opened> {
        let paths = &self.paths;
        let me = self.me;
        let address = |id| self.places.of(id).ok_or(Errno::EAGAIN);
        match request {
            Request::Configuration => Opened::file(open_regular(&paths.cluster_toml())?),
            Request::Keys => Opened::file(open_regular(&paths.guest_keys(me))?),
            Request::ReadFile => Opened::file(File::open(paths.read_file(me))?),
            Request::WriteFile => {
                Opened::file(OpenOptions::new().read(true).write(true).open(paths.write_file(me))?)
            }
            Request::Listener => {
                let listener = TcpListener::bind(address(me)?)?;
                // The standard library's queue is too short when all processes that share a
                // client's key connect at once. A second `listen` lengthens it.
                listen(&listener, Backlog::MAXCONN)?;
                listener.set_nonblocking(true)?;
                Ok(Opened::socket(listener))
            }
            Request::Doorbell => bell::connect(&paths.bell(me)).map(Opened::socket),
            Request::Link(to) if to != me => dial(address(to)?).map(Opened::socket),
            _ => Err(Errno::EINVAL.into()),
        }
    }
}

/// Begins to connect, without waiting. Until the connection is made, the socket neither reads nor
/// writes. If connecting fails, reads and writes fail too, which is how the guest learns of it.
fn dial(address: SocketAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let fd = socket(family, SockType::Stream, flags, None)?;
    match connect(fd.as_raw_fd(), &SockaddrStorage::from(address)) {
        Ok(()) | Err(Errno::EINPROGRESS) => Ok(fd),
        Err(error) => Err(error.into()),
    }
}
