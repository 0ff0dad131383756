//! Listens and accepts on TCP ports and on Unix sockets, so that the rest need not tell them apart.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use socket2::{Domain, SockAddr, SockRef, TcpKeepalive, Type};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};

use super::address::PeerAddress;
use crate::limits::{BACKLOG, TCP_KEEPALIVE};

/// A connection of either kind, with or without TLS.
pub(super) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// A connection that was just accepted.
pub(super) enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Stream {
    pub(super) async fn readable(&self) -> io::Result<()> {
        match self {
            Stream::Tcp(stream) => stream.readable().await,
            Stream::Unix(stream) => stream.readable().await,
        }
    }

    pub(super) fn into_transport(self) -> Box<dyn Transport> {
        match self {
            Stream::Tcp(stream) => Box::new(stream),
            Stream::Unix(stream) => Box::new(stream),
        }
    }
}

pub(super) enum Socket {
    Tcp(TcpListener),
    Unix { listener: UnixListener, _file: SocketFile },
}

/// Removes the file of a Unix socket when the front end stops.
pub(super) struct SocketFile {
    path: PathBuf,
    inode: u64,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Somebody may have replaced it, to start the next front end early.
        if fs::symlink_metadata(&self.path).is_ok_and(|file| file.ino() == self.inode) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl Socket {
    /// Also returns the real port.
    pub(super) fn on_port(address: SocketAddr) -> io::Result<(Socket, u16)> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let port = socket.local_addr()?.port();
        Ok((Socket::Tcp(socket.listen(BACKLOG)?), port))
    }

    /// Replaces a socket that a killed process has left, but no other file.
    pub(super) fn on_path(path: &Path) -> io::Result<Socket> {
        if let Ok(file) = fs::symlink_metadata(path) {
            if !file.file_type().is_socket() {
                return Err(io::Error::other("that file exists, and is not a socket"));
            }
            if is_served(path)? {
                return Err(io::Error::other("another program listens on that socket"));
            }
            fs::remove_file(path)?;
        }
        let listener = UnixListener::bind(path)?;
        let inode = fs::symlink_metadata(path)?.ino();
        Ok(Socket::Unix { listener, _file: SocketFile { path: path.into(), inode } })
    }

    pub(super) async fn accept(&self) -> io::Result<(Stream, PeerAddress)> {
        match self {
            Socket::Tcp(listener) => {
                let (stream, address) = listener.accept().await?;
                // These fail only on a connection that has ended, which its first read shows.
                let _ = stream.set_nodelay(true);
                let probes = TcpKeepalive::new().with_time(TCP_KEEPALIVE);
                let _ =
                    SockRef::from(&stream).set_tcp_keepalive(&probes.with_interval(TCP_KEEPALIVE));
                // A listener on `[::]` sees a caller with IPv4 as `::ffff:10.0.0.5`.
                let address = SocketAddr::new(address.ip().to_canonical(), address.port());
                Ok((Stream::Tcp(stream), PeerAddress::Tcp(address)))
            }
            Socket::Unix { listener, .. } => {
                let (stream, _) = listener.accept().await?;
                let uid = stream.peer_cred().ok().map(|peer| peer.uid());
                Ok((Stream::Unix(stream), PeerAddress::Socket { uid }))
            }
        }
    }
}

/// Does not block, because a stopped process would never accept the connection.
fn is_served(path: &Path) -> io::Result<bool> {
    let probe = socket2::Socket::new(Domain::UNIX, Type::STREAM, None)?;
    probe.set_nonblocking(true)?;
    match probe.connect(&SockAddr::unix(path)?) {
        Err(why) if why.kind() == ErrorKind::ConnectionRefused => Ok(false),
        Err(why) if why.kind() != ErrorKind::WouldBlock => Err(why),
        _ => Ok(true),
    }
}
