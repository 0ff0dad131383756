//! A child process that decodes what a guest has written (W9). At most one read-only file and some
//! questions go in. Numbers and bytes come out, and the parent trusts neither.
//!
//! The child is a new run of this program, so its memory has nothing of the parent's. It gets a
//! guest's limits (W1) and a guest's lock (W2) before it reads the first question.

mod channel;
mod last_words;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, process, thread};

use caps::CapSet;
use guard::launch::Tie;
use guard::process::Process;
use guard::sandbox::{check_kernel, drop_rights, lock};
use nix::unistd::{getpid, getsid};

use crate::limits::{DECODED_PER_SECOND, DECODER_MEMORY, DECODER_PATIENCE_MS};
pub use channel::Channel;
use last_words::LastWords;

/// Makes a process a decoder. It holds the parent's id and the [`Tie`].
const VARIABLE: &str = "DIFATO_DECODER";
/// This path names the running program, even if its file has been replaced.
pub(crate) const OWN_PROGRAM: &str = "/proc/self/exe";

/// Why a decoder has not answered.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the process that decodes {subject} {what}")]
pub struct Failure {
    subject: String,
    what: String,
}

impl Failure {
    fn at_start(subject: &str, error: &io::Error) -> Failure {
        let what = format!("cannot be started from {OWN_PROGRAM}: {error}");
        Failure { subject: subject.to_owned(), what }
    }

    fn at_work(subject: &str, error: &io::Error) -> Failure {
        let what = match error.kind() {
            ErrorKind::TimedOut => "has not answered in time",
            ErrorKind::InvalidData => "has given an impossible answer",
            _ => "has crashed, or has run out of memory",
        };
        Failure { subject: subject.to_owned(), what: what.to_owned() }
    }
}

/// The bounds of one question.
#[derive(Clone, Copy)]
pub struct Budget {
    time: Duration,
    answer_bytes: u64,
}

impl Budget {
    /// For an answer of at most `answer_bytes`, for which the decoder reads up to `input_bytes`.
    pub fn new(input_bytes: u64, answer_bytes: u64) -> Budget {
        let time = Duration::from_millis(DECODER_PATIENCE_MS)
            + Duration::from_secs(input_bytes / DECODED_PER_SECOND);
        Budget { time, answer_bytes }
    }
}

/// The parent's end. Dropping it kills the process.
pub struct Decoder {
    /// Closed first, which also ends a process that a container's root has no right to kill.
    channel: Channel,
    process: Option<Process>,
    /// What it decodes, for errors.
    subject: String,
    is_locked: bool,
    /// After a failure, the channel is in the middle of an answer.
    failure: Option<Failure>,
    /// What a user's program writes to its standard error. Our own decoders write nothing there.
    last_words: Option<LastWords>,
}

impl Decoder {
    /// Runs this program. What `configure` sets must lead it to [`enter`] and [`serve`]. It may use
    /// `memory` bytes more than a decoder needs for one part. It ends with the calling thread.
    pub fn start(
        subject: &str,
        configure: impl FnOnce(&mut Command) -> &mut Command,
        file: Option<&File>,
        memory: u64,
    ) -> Result<Decoder, Failure> {
        let mut command = Command::new(OWN_PROGRAM);
        tie(configure(command.env_clear()), memory).stderr(Stdio::null());
        let spawned = Decoder::spawn(subject, command, file);
        let mut decoder = spawned.map_err(|error| Failure::at_start(subject, &error))?;
        decoder.await_lock().map(|()| decoder)
    }

    /// As [`Self::start`], for the `command` that runs a user's program. The error is the cause.
    pub(crate) fn start_program(mut command: Command, memory: u64) -> Result<Decoder, String> {
        let spawn = || {
            let (last_words, stderr) = LastWords::listen()?;
            tie(command.env_clear(), memory).stderr(stderr);
            let decoder = Decoder::spawn("the state", command, None)?;
            io::Result::Ok(Decoder { last_words: Some(last_words), ..decoder })
        };
        let mut decoder = spawn().map_err(|error| match error.kind() {
            // The caller has just read the file, so what is missing is the loader that it names.
            ErrorKind::NotFound => "it needs another C library; link it statically".to_owned(),
            ErrorKind::PermissionDenied => format!("{error}; is its disk mounted with noexec?"),
            _ => error.to_string(),
        })?;
        match decoder.await_lock() {
            Ok(()) => Ok(decoder),
            Err(failure) => Err(decoder.cause(&failure)),
        }
    }

    fn await_lock(&mut self) -> Result<(), Failure> {
        // The process has read nothing of a guest yet, so this answer is true.
        self.is_locked = self.ask(Budget::new(0, 8), Channel::flag)?;
        if !self.is_locked && check_kernel().is_ok() {
            let what = "cannot lock itself, although this system has the sandbox".to_owned();
            return Err(Failure { subject: self.subject.clone(), what });
        }
        Ok(())
    }

    /// Ends a user's program after a failure. Returns its last words, or else what was seen of it.
    pub(crate) fn cause(&mut self, failure: &Failure) -> String {
        self.process = None;
        let said = self.last_words.take().and_then(LastWords::into_line);
        said.unwrap_or_else(|| format!("it {}", failure.what))
    }

    fn spawn(subject: &str, mut command: Command, file: Option<&File>) -> io::Result<Decoder> {
        let (ours, theirs) = UnixStream::pair()?;
        let file = file.map(File::try_clone).transpose()?;
        command.stdin(OwnedFd::from(theirs));
        command.stdout(file.map_or_else(Stdio::null, Stdio::from));
        Decoder::on(subject, ours, Some(Process::spawn(&mut command)?))
    }

    /// Runs `answer` in a thread of this process, **without** any wall. This is for a program that
    /// cannot run itself as a decoder.
    pub fn in_thread(
        subject: &str,
        file: Option<&File>,
        answer: impl FnOnce(&mut Channel, File) -> io::Result<()> + Send + 'static,
    ) -> Result<Decoder, Failure> {
        let start = || {
            let (ours, theirs) = UnixStream::pair()?;
            let file = file.map_or_else(|| File::open("/dev/null"), File::try_clone)?;
            thread::Builder::new().spawn(move || answer(&mut Channel::new(theirs)?, file))?;
            Decoder::on(subject, ours, None)
        };
        start().map_err(|error| Failure::at_start(subject, &error))
    }

    fn on(subject: &str, socket: UnixStream, process: Option<Process>) -> io::Result<Decoder> {
        let channel = Channel::timed(socket)?;
        let subject = subject.into();
        Ok(Decoder { process, channel, subject, is_locked: false, failure: None, last_words: None })
    }

    /// False where the system has no sandbox. The process has then only given up its rights.
    pub fn is_locked(&self) -> bool {
        self.is_locked
    }

    /// Lets `talk` send a question and read the answer. It gives [`ErrorKind::InvalidData`] for an
    /// answer that cannot be true. Any error ends the process, and is returned from then on.
    pub fn ask<T>(
        &mut self,
        budget: Budget,
        talk: impl FnOnce(&mut Channel) -> io::Result<T>,
    ) -> Result<T, Failure> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        self.channel.allow(budget);
        talk(&mut self.channel).map_err(|error| {
            self.process = None;
            self.failure.insert(Failure::at_work(&self.subject, &error)).clone()
        })
    }

    /// What has ended it, if anything.
    pub fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }
}

/// Tells the command's process that it is a decoder, which may use `memory` bytes more than it
/// needs for one part.
fn tie(command: &mut Command, memory: u64) -> &mut Command {
    let address_space = DECODER_MEMORY.saturating_add(memory);
    // It has no file that it could write to.
    let tie = Tie::Sandboxed { address_space, file: u64::MAX };
    command.env(VARIABLE, format!("{} {tie}", process::id()))
}

/// Whether [`Decoder::start`] has started this process. If so, it has a guest's limits afterwards,
/// and no descriptor but its own.
pub fn enter() -> bool {
    let parse = |text: String| {
        let (parent, tie) = text.split_once(' ')?;
        Some((parent.parse().ok()?, tie.parse().ok()?))
    };
    let Some((parent, tie)) = env::var(VARIABLE).ok().and_then(parse) else { return false };
    // The tie starts a session, and runs the program once more.
    if getsid(None) != Ok(getpid()) {
        let command = [OsString::from(OWN_PROGRAM)].into_iter().chain(env::args_os().skip(1));
        guard::become_command(parent, tie, &Vec::from_iter(command));
        process::exit(1);
    }
    true
}

/// Locks this process, and runs `answer` with the channel and the file. Call [`enter`] first.
pub fn serve(answer: impl FnOnce(&mut Channel, File) -> io::Result<()>) -> ! {
    let run = || {
        let mut channel = Channel::new(io::stdin().as_fd().try_clone_to_owned()?.into())?;
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        drop_rights()?;
        // Root stays root where there is no other user. Some units forbid this call.
        let _ = caps::clear(None, CapSet::Permitted);
        channel.send_flag(lock(None).is_ok())?;
        answer(&mut channel, file)
    };
    process::exit(run().is_err().into())
}
