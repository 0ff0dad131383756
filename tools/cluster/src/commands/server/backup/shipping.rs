//! Hands a backup to the operator's command, which runs as another user.
//!
//! systemd starts `difato server ship-backup` for each connection to [`SOCKET`]. It gets the
//! command and one descriptor that can only read the backup. It answers with any failure.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read, Seek};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, anyhow, bail, ensure};
use cluster_folder::daily::settings::MAX_COMMAND_BYTES;
use cluster_folder::files::open_regular;
use rustix::cmsg_space;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

use crate::remote::ssh::one_line;

pub(super) const SOCKET: &str = "/run/difato-backup-ship.socket";
/// JSON takes up to six bytes for one.
const MAX_MESSAGE_BYTES: u64 = 8 * MAX_COMMAND_BYTES as u64;

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) command: String,
    /// A name for the copy. No other backup of this cluster has it.
    pub(super) name: String,
}

/// Returns when the command has ended. Its unit bounds that time.
pub(super) fn send(socket: &Path, request: &Request, backup: &Path) -> Result<()> {
    let mut file = open_regular(backup)?;
    let stream = UnixStream::connect(socket).with_context(|| {
        format!("cannot connect to {}, which only the unit difato-backup can use", socket.display())
    })?;
    send_file(&stream, &file)?;
    serde_json::to_writer(&stream, request)?;
    stream.shutdown(Shutdown::Write)?;
    let failure: Option<String> = serde_json::from_reader(stream.take(MAX_MESSAGE_BYTES))
        .map_err(|_| anyhow!("the command has run out of time or memory, or was stopped"))?;
    if let Some(why) = failure {
        bail!(one_line(why.as_bytes()).unwrap_or_default());
    }
    // Both descriptors have the same position.
    let is_read = file.stream_position()? >= file.metadata()?.len();
    ensure!(is_read, "the command has not read the whole backup from its standard input");
    Ok(())
}

/// Runs `difato server ship-backup`. Its stdin is the connection.
pub(crate) fn serve() -> Result<()> {
    let stream = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let file = receive_file(&stream).context("only the unit difato-backup-ship runs this")?;
    let request: Request = serde_json::from_reader((&stream).take(MAX_MESSAGE_BYTES))?;
    // A pipeline must fail if any of its commands does.
    let ended = Command::new("bash")
        .args(["-e", "-o", "pipefail", "-c", r#"eval "$DIFATO_SHIP""#])
        .env("DIFATO_SHIP", &request.command)
        .env("DIFATO_BACKUP_NAME", &request.name)
        .stdin(file)
        .status();
    let failure = match ended {
        Ok(status) if status.success() => None,
        Ok(status) => Some(format!("the command has ended with {status}")),
        Err(error) => Some(format!("cannot run bash: {error}")),
    };
    Ok(serde_json::to_writer(&stream, &failure)?)
}

fn send_file(stream: &UnixStream, file: &File) -> io::Result<()> {
    let files = [file.as_fd()];
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    sendmsg(stream, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

fn receive_file(stream: &UnixStream) -> Result<File> {
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(stream, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let file = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    file.map(File::from).context("no backup has arrived")
}
