//! The lines to and from a replica, over pipes, a Unix socket, or this process's stdin and stdout.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cluster_tools::error::bad_input;
use coordinator::limits::{MAX_LINE_BYTES, MAX_UNREAD_LINES};
use coordinator::{BadLine, FromReplica, ToReplica};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{dup2_stdin, dup2_stdout};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinHandle;

use super::log;
use crate::databases::args::CoordinatorArgs;

type Received = Result<FromReplica, BadLine>;

/// A socket that only this user can reach. Its file is removed on drop.
pub(super) struct Socket(UnixListener, PathBuf);

impl Socket {
    fn bind(path: &Path) -> io::Result<Socket> {
        // A coordinator that listens there would take a stream connection for its replica.
        let probe = || UnixDatagram::unbound()?.connect(path);
        if fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket())
            && probe().is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
        {
            fs::remove_file(path)?;
        }
        let before = umask(Mode::from_bits_truncate(0o177));
        let listener = UnixListener::bind(path);
        umask(before);
        Ok(Socket(listener?, path.into()))
    }

    async fn accept(self) -> io::Result<UnixStream> {
        Ok(self.0.accept().await?.0)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.1);
    }
}

/// Where the replica is.
pub(super) enum Endpoint {
    Standard,
    Pipes(pipe::Receiver, pipe::Sender),
    Listening(Socket),
    Connected(UnixStream),
}

impl Endpoint {
    /// With `--socket` and no command, this waits until the replica connects.
    pub(super) async fn open(args: &CoordinatorArgs) -> Result<Endpoint> {
        let Some(path) = &args.socket else { return Ok(Endpoint::Standard) };
        let socket = Socket::bind(path).map_err(|error| {
            bad_input(format!("cannot listen on {path:?}: {error}; give another --socket"))
        })?;
        log(args, "listening", &format!("Unix socket {path:?}"));
        if args.command.is_empty() {
            return Ok(Endpoint::Connected(socket.accept().await?));
        }
        Ok(Endpoint::Listening(socket))
    }

    /// The process that has connected.
    pub(super) fn peer(&self) -> Option<i32> {
        let Endpoint::Connected(stream) = self else { return None };
        stream.peer_cred().ok()?.pid().filter(|pid| *pid > 1)
    }

    async fn serve(self, lines: Receiver<String>, received: Sender<Received>) -> io::Result<()> {
        let mut stream = match self {
            Endpoint::Standard => {
                return relay((tokio::io::stdin(), tokio::io::stdout()), lines, received).await;
            }
            Endpoint::Pipes(from, to) => return relay((from, to), lines, received).await,
            Endpoint::Listening(socket) => socket.accept().await?,
            Endpoint::Connected(stream) => stream,
        };
        relay(stream.split(), lines, received).await
    }
}

/// Returns when either direction ends.
async fn relay(
    (from, mut to): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    mut lines: Receiver<String>,
    received: Sender<Received>,
) -> io::Result<()> {
    let read = async {
        let (mut from, mut line) = (BufReader::new(from), Vec::new());
        while (&mut from).take(MAX_LINE_BYTES as u64 + 1).read_until(b'\n', &mut line).await? > 0 {
            if let Some(message) = FromReplica::parse(&line).transpose() {
                received.send(message).await.map_err(io::Error::other)?;
            }
            line.clear();
        }
        io::Result::Ok(())
    };
    let write = async {
        while let Some(line) = lines.recv().await {
            to.write_all(line.as_bytes()).await?;
            to.flush().await?;
        }
        io::Result::Ok(())
    };
    tokio::select! {
        ended = read => ended,
        ended = write => ended,
    }
}

/// A task does the I/O, so a replica that hangs does not hold up its coordinator.
pub(super) struct Connection {
    lines: Sender<String>,
    received: Receiver<Received>,
    task: JoinHandle<io::Result<()>>,
    standard: bool,
}

impl Connection {
    pub(super) fn new(endpoint: Endpoint) -> Connection {
        let ((lines, to_send), (inbox, received)) = (channel(MAX_UNREAD_LINES), channel(1));
        let standard = matches!(endpoint, Endpoint::Standard);
        Connection { lines, received, task: tokio::spawn(endpoint.serve(to_send, inbox)), standard }
    }

    /// Returns `None` once the replica has closed the connection.
    pub(super) async fn next(&mut self) -> Option<Received> {
        self.received.recv().await
    }

    /// Returns `false` if too many lines are unread.
    pub(super) fn send(&self, message: &ToReplica) -> bool {
        !matches!(self.lines.try_send(format!("{message}\n")), Err(TrySendError::Full(_)))
    }

    pub(super) async fn close(self) {
        self.task.abort();
        let _ = self.task.await;
        if self.standard
            && let Ok(null) = File::options().read(true).write(true).open("/dev/null")
        {
            // If both are one socket, the thread that reads stdin would keep it open.
            let _ = nix::sys::socket::shutdown(1, nix::sys::socket::Shutdown::Write);
            let _ = (dup2_stdout(&null), dup2_stdin(&null));
        }
    }
}
