//! Writes lines to stdout and stderr. A closed pipe never causes a panic.
//!
//! Ordinary commands block until their output is read. Server processes must never block. They use
//! [`eprint_nonblocking`] and [`print_nonblocking`], which drop lines that do not fit, as their
//! [`log`] does.

use std::fmt::Write as _;
use std::fs::{File, Permissions};
use std::io;
use std::io::{BufWriter, ErrorKind, IsTerminal, StdoutLock, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use guest_replica::log;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::dup2_stdout;
use serde_json::Value;
use shared_registers::lines::Lines;

use crate::error::{OutputClosed, bad_input};

/// Buffered stdout that the caller flushes.
pub struct Output(BufWriter<StdoutLock<'static>>);

impl Default for Output {
    fn default() -> Output {
        Output::new()
    }
}

impl Output {
    /// Locks stdout.
    pub fn new() -> Output {
        Output(BufWriter::new(io::stdout().lock()))
    }

    /// Writes one line, which reaches the reader at the next [`flush`](Self::flush).
    pub fn line(&mut self, text: &str) -> Result<()> {
        closed(self.0.write_all(text.as_bytes()).and_then(|()| self.0.write_all(b"\n")))
    }

    /// Writes bytes as they are.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<()> {
        closed(self.0.write_all(bytes))
    }

    /// Writes out the buffered lines.
    pub fn flush(&mut self) -> Result<()> {
        closed(self.0.flush())
    }
}

/// Prints some text and a line break at once.
pub fn print(text: &str) -> Result<()> {
    let mut output = Output::new();
    output.line(text)?;
    output.flush()
}

/// One line of JSON. It also escapes the control characters that JSON would allow.
pub fn json_line(value: &Value) -> String {
    value.to_string().chars().fold(String::new(), |mut line, character| {
        if character.is_control() {
            let _ = write!(line, "\\u{:04x}", u32::from(character));
        } else {
            line.push(character);
        }
        line
    })
}

/// Prints a warning or an error on stderr. Write errors are ignored.
pub fn eprint(what: &str) {
    if let Some(held) = &mut *held_lines() {
        return held.push(what.to_owned());
    }
    // One write, so that the lines of several processes do not mix.
    let _ = io::stderr().write_all(format!("difato: {what}\n").as_bytes());
}

/// The lines of [`eprint`] that wait for the end of a [`HeldWarnings`].
static HELD_LINES: Mutex<Option<Vec<String>>> = Mutex::new(None);

fn held_lines() -> MutexGuard<'static, Option<Vec<String>>> {
    HELD_LINES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Holds all warnings back until it is dropped, for a command that learns its most urgent line
/// late, or that must not wait for its terminal.
pub struct HeldWarnings(());

impl HeldWarnings {
    /// Only one may exist at a time.
    pub fn begin() -> HeldWarnings {
        *held_lines() = Some(Vec::new());
        HeldWarnings(())
    }

    /// Prints the warnings that stderr takes now, and drops the others.
    pub fn release_without_waiting(self) {
        let held = held_lines().take();
        held.iter().flatten().for_each(|line| eprint_nonblocking(line));
    }

    /// Prints the `first` line, if there is one, and then the warnings.
    pub(crate) fn release_after(self, first: Option<&str>) {
        if let Some((held, first)) = held_lines().as_mut().zip(first) {
            held.insert(0, first.to_owned());
        }
    }
}

impl Drop for HeldWarnings {
    fn drop(&mut self) {
        let held = held_lines().take();
        held.iter().flatten().for_each(|line| eprint(line));
    }
}

/// Sends all that is printed to stderr instead. Returns the real stdout, for [`restore`].
pub fn divert_to_stderr() -> Result<OwnedFd> {
    let stdout = io::stdout().as_fd().try_clone_to_owned().context("cannot share stdout")?;
    dup2_stdout(io::stderr()).context("cannot redirect stdout")?;
    Ok(stdout)
}

/// Ends [`divert_to_stderr`].
pub fn restore(stdout: OwnedFd) -> Result<()> {
    dup2_stdout(stdout).context("cannot restore stdout")
}

/// `None` if no file descriptor was available. All lines are dropped in that case.
static STDOUT_LINES: LazyLock<Option<Mutex<Lines>>> =
    LazyLock::new(|| Lines::new(io::stdout()).ok().map(Mutex::new));

/// Prints a warning or an error on stderr without blocking. For server processes.
pub fn eprint_nonblocking(what: &str) {
    log::line(&format!("difato: {what}"));
}

/// Prints a line on stdout without blocking. For server processes.
pub fn print_nonblocking(what: &str) {
    if let Some(lines) = &*STDOUT_LINES {
        lines.lock().unwrap_or_else(PoisonError::into_inner).write(what);
    }
}

/// Completes when the reader closes stdout, so that an idle command notices before its next write.
pub async fn reader_gone() {
    let (gone, told) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let stdout = io::stdout();
        // With no events requested, poll reports only errors, such as a pipe without a reader.
        let mut stdout = [PollFd::new(stdout.as_fd(), PollFlags::empty())];
        while poll(&mut stdout, PollTimeout::NONE) == Err(Errno::EINTR) {}
        let closed = |flags: PollFlags| flags.intersects(PollFlags::POLLERR | PollFlags::POLLHUP);
        if stdout[0].revents().is_some_and(closed) {
            let _ = gone.send(());
        } else {
            // This stdout cannot report a closed reader, so the future never completes.
            std::mem::forget(gone);
        }
    });
    if told.await.is_err() {
        std::future::pending::<()>().await;
    }
}

fn closed(done: io::Result<()>) -> Result<()> {
    match done {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {
            Err(anyhow::Error::new(OutputClosed))
        }
        done => done.context("cannot write to stdout"),
    }
}

/// Stdout, unless it is a terminal. `command` completes the advice.
pub(crate) fn for_bundle(command: &str) -> Result<BufWriter<File>> {
    if io::stdout().is_terminal() {
        return Err(bad_input(format!(
            "a bundle holds keys and is not for a terminal; add `| ssh MACHINE {command} -`"
        )));
    }
    make_private()?;
    Ok(BufWriter::new(stdout_file()?))
}

/// Gives mode 0600 to the file into which stdout is redirected, if there is one. The shell has
/// created that file with its own umask, which usually lets all users read it. A command calls
/// this before it prints a key, and before it gives up the rights of root.
pub fn make_private() -> Result<()> {
    let file = stdout_file()?;
    let metadata = || file.metadata().context("cannot examine stdout");
    if !metadata()?.is_file() {
        return Ok(());
    }
    // Only the resulting mode counts. Another user's file may be private already, and some file
    // systems ignore the change without an error.
    let _ = file.set_permissions(Permissions::from_mode(0o600));
    if metadata()?.permissions().mode() & 0o077 != 0 {
        return Err(bad_input(
            "nothing was written, because other users can open the file that takes the output, \
             and its mode cannot be changed; create the file with `umask 077`, or use a pipe",
        ));
    }
    Ok(())
}

/// A second descriptor of stdout, without a buffer.
pub(crate) fn stdout_file() -> Result<File> {
    Ok(io::stdout().as_fd().try_clone_to_owned().context("cannot open stdout")?.into())
}
