//! Hands a backup to the operator's command, which runs as another user.
//!
//! systemd starts `difato server ship-backup` for each connection to [`SOCKET`]. It gets the
//! command and one descriptor that can only read the backup. It answers with any failure.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, PipeReader, Read, Seek, Write};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;
use std::{env, fmt, thread};

use anyhow::{Context, Result, anyhow, bail, ensure};
use cluster_folder::daily::settings::MAX_COMMAND_BYTES;
use cluster_folder::files::open_regular;
use nix::sys::memfd::{MFdFlags, memfd_create};
use rustix::cmsg_space;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

use super::leftovers::{self, Search};
use crate::remote::ssh::one_line;

pub(super) const SOCKET: &str = "/run/difato-backup-ship.socket";
/// The unit names the folders in it whose files it discards, with colons between them.
const PRIVATE_FOLDERS: &str = "DIFATO_PRIVATE_FOLDERS";
/// How long the output may stay open after the command. ssh can leave a process behind that has it.
const OUTPUT_WAIT: Duration = Duration::from_secs(2);
/// JSON takes up to six bytes for one.
const MAX_MESSAGE_BYTES: u64 = 8 * MAX_COMMAND_BYTES as u64;

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) command: String,
    /// A name for the copy. No other backup of this cluster has it.
    pub(super) name: String,
}

#[derive(Serialize, Deserialize)]
enum Answer {
    Done,
    Failed(String),
    LeftOnHost(String),
}

/// The command has succeeded, but its copy has not left the host.
#[derive(Debug)]
pub(super) struct LeftOnHost(pub(super) String);

impl fmt::Display for LeftOnHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for LeftOnHost {}

/// Returns when the command has ended. Its unit bounds that time.
pub(super) fn send(socket: &Path, request: &Request, backup: &Path) -> Result<()> {
    let mut file = open_regular(backup)?;
    let stream = UnixStream::connect(socket).with_context(|| {
        format!("cannot connect to {}, which only the unit difato-backup can use", socket.display())
    })?;
    send_file(&stream, &file)?;
    serde_json::to_writer(&stream, request)?;
    stream.shutdown(Shutdown::Write)?;
    let answer = serde_json::from_reader(stream.take(MAX_MESSAGE_BYTES))
        .map_err(|_| anyhow!("the command has run out of time or memory, or was stopped"))?;
    let line = |why: String| one_line(why.as_bytes()).unwrap_or_default();
    match answer {
        Answer::Done => {}
        Answer::Failed(why) => bail!(line(why)),
        Answer::LeftOnHost(why) => bail!(LeftOnHost(line(why))),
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
    let answer = run(&request, file).unwrap_or_else(|why| Answer::Failed(format!("{why:#}")));
    Ok(serde_json::to_writer(&stream, &answer)?)
}

fn run(request: &Request, backup: File) -> Result<Answer> {
    let private = env::var_os(PRIVATE_FOLDERS).map(|list| env::split_paths(&list).collect());
    let new = File::from(memfd_create("now", MFdFlags::MFD_CLOEXEC)?);
    let search = Search::begin(env::current_dir()?, private.unwrap_or_default(), &backup, &new)?;
    let (printed, output) = io::pipe()?;
    let binary_output = pass_on_text(printed);
    // A pipeline must fail if any of its commands does.
    let status = Command::new("bash")
        .args(["-e", "-o", "pipefail", "-c", r#"eval "$DIFATO_SHIP""#])
        .env("DIFATO_SHIP", &request.command)
        .env("DIFATO_BACKUP_NAME", &request.name)
        .stdin(backup)
        .stdout(output)
        .status()
        .context("cannot run bash")?;
    let has_printed_backup =
        binary_output.recv_timeout(OUTPUT_WAIT).is_ok() && !leftovers::may_echo(&request.command);
    ensure!(status.success(), "the command has ended with {status}");
    let lost_in = |place| {
        Some(format!(
            "the command has written its copy to {place}; let it write to another machine or a \
             mounted share"
        ))
    };
    let why = if has_printed_backup {
        lost_in("its standard output, which is discarded")
    } else if leftovers::only_discards(&request.command) {
        lost_in("/dev/null")
    } else {
        search.end(&request.command)
    };
    Ok(why.map_or(Answer::Done, Answer::LeftOnHost))
}

/// Copies a command's output to the log as long as it is text. The result gets one message if it is
/// not, and is closed when the output ends.
fn pass_on_text(mut printed: PipeReader) -> mpsc::Receiver<()> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut chunk = [0; 4096];
        while let Ok(length @ 1..) = printed.read(&mut chunk) {
            if leftovers::is_binary(&chunk[..length]) {
                let _ = sender.send(());
                let _ = io::copy(&mut printed, &mut io::sink());
                return;
            }
            let _ = io::stdout().write_all(&chunk[..length]);
        }
    });
    receiver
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
