//! The broker of the sandbox: opens files and sockets for a locked guest, and copies its log (W3,
//! W4).
//!
//! The *guest* is the process of a server that an attacker may control. It cannot open anything, so
//! it asks the trusted *guard*, in which this thread runs. A request is one byte, which leaves
//! nothing to parse, and the answer carries a descriptor. No request is answered before the guest
//! has locked itself.
//!
//! The thread never waits for the guest. It reads only so much in a second, so a flood costs the
//! guard little and delays no replacement. What no correct guest does is noted as an *offence*, for
//! which the guard replaces the guest.
//!
//! `docs/internals/protocol` has the rules that labels such as W3 name, and a glossary.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, PipeReader, PipeWriter, Read};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use shared_registers::details;
use shared_registers::lines::Lines;

use super::lock::is_locked;
use super::{Limits, Sandbox};
use crate::error::GuardError;
use crate::launch::Launch;
use crate::limits::{
    FLOOD_SECONDS, LINE_BYTES, LOG_BURST_BYTES, LOG_BYTES_KEPT, LOG_BYTES_PER_SECOND,
    REQUESTS_PER_SECOND, SHORTEST_LINE,
};
use crate::log_line;
use crate::machine::kvm_errors::KvmErrors;
use crate::opener::{Opened, Opener, Request};

/// The length of an answer, in little-endian `u64`: an error number or 0, a size, a device and an
/// inode.
pub const ANSWER_WORDS: usize = 4;

/// What a guest that serves may ask for, beyond what its [`Opener`] has.
pub(super) struct Grants {
    pub(super) control: UnixStream,
    pub(super) pid: u32,
    pub(super) limits: Limits,
    pub(super) tick: Option<Duration>,
    /// The socket to a virtual machine, if the process is that machine's relay. A relay gets only
    /// this socket and its network connections (X2).
    pub(super) port: Option<UnixStream>,
    /// Gets the lines of the log, if a machine's QEMU writes into it too (X16).
    pub(super) kvm_errors: Option<KvmErrors>,
}

/// The handle of the broker's thread. Drop it after the guest has ended, so that the whole log is
/// copied.
pub(super) struct Broker {
    /// The guest's first offence, in words for the log.
    offence: Arc<OnceLock<&'static str>>,
    /// Closing the pipe stops the thread.
    running: Option<(PipeWriter, JoinHandle<()>)>,
}

impl Broker {
    /// Starts the thread, which reads the guest's log from `pipe`. Without `grants`, the thread
    /// answers no requests, and only copies the log.
    pub(super) fn start(
        sandbox: &Sandbox,
        launch: &Launch,
        pipe: PipeReader,
        grants: Option<Grants>,
    ) -> Result<Broker, GuardError> {
        let start = || -> io::Result<Broker> {
            let lines = Lines::new(&launch.output[1])?;
            let label = sandbox.label.clone();
            let kvm_errors = grants.as_ref().and_then(|grants| grants.kvm_errors.clone());
            let log = GuestLog::new(pipe, lines, label, kvm_errors);
            let desk = grants.map(|grants| Desk::new(sandbox, launch, grants)).transpose()?;
            let (stopped, stop) = io::pipe()?;
            let offence = Arc::new(OnceLock::new());
            let found = Arc::clone(&offence);
            let thread =
                thread::Builder::new().spawn(move || serve(log, desk, &stopped, &found))?;
            Ok(Broker { offence, running: Some((stop, thread)) })
        };
        start().map_err(GuardError::system("serve the guest"))
    }

    pub(super) fn offence(&self) -> Option<&'static str> {
        self.offence.get().copied()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

/// The broker's loop, until the pipe `stopped` closes. Requests and log bytes each have a budget
/// for one second. A source that has spent its budget is not read until the next second.
fn serve(
    mut log: GuestLog,
    mut desk: Option<Desk>,
    stopped: &PipeReader,
    offence: &OnceLock<&'static str>,
) {
    let mut requests = 0;
    let mut bytes = 0;
    let mut log_is_open = true;
    let mut second_ends = Instant::now();
    let mut floods = 0;
    // An operator who has asked for debug lines gets a whole burst each second. A very busy guest
    // can still exceed that, and the log then counts the dropped lines.
    let kept_per_second = if details::are_wanted() { LOG_BURST_BYTES } else { LOG_BYTES_KEPT };
    loop {
        let spent = [requests >= REQUESTS_PER_SECOND, bytes >= LOG_BYTES_PER_SECOND];
        if Instant::now() >= second_ends {
            // Only a run of such seconds is an offence, so a short burst is forgiven.
            floods = if spent.contains(&true) { floods + 1 } else { 0 };
            if floods >= FLOOD_SECONDS {
                let _ = offence.set("it floods its guard");
            }
            requests = 0;
            bytes = 0;
            second_ends = Instant::now() + Duration::from_secs(1);
            log.room = LOG_BURST_BYTES.min(log.room + kept_per_second);
            continue;
        }
        let control = desk.as_ref().filter(|_| !spent[0]).map(|desk| desk.grants.control.as_fd());
        let pipe = Some(log.pipe.as_fd()).filter(|_| log_is_open && !spent[1]);
        // `poll` always gets three descriptors. `stopped` stands in for a source that is not to be
        // read, which is harmless: if `stopped` is readable, the loop ends first.
        let sources = [None, control, pipe].map(|source| source.unwrap_or(stopped.as_fd()));
        let left = second_ends.saturating_duration_since(Instant::now());
        // `poll` rounds down to milliseconds, and the loop would spin through the last one.
        let [stop, asks, logs] = readable(sources, left + Duration::from_millis(1));
        if stop {
            return log.copy_rest();
        }
        if logs {
            let count = log.copy();
            bytes += count;
            log_is_open = count > 0;
        }
        if let Some(Err(why)) = desk.as_mut().filter(|_| asks).map(Desk::answer) {
            if let Some(why) = why {
                let _ = offence.set(why);
            }
            desk = None;
        }
        requests += usize::from(asks);
    }
}

/// Which descriptors can be read without waiting, after at most `patience`.
fn readable<const N: usize>(sources: [impl AsFd; N], patience: Duration) -> [bool; N] {
    let mut sources = sources.each_ref().map(|fd| PollFd::new(fd.as_fd(), PollFlags::POLLIN));
    // An error is ignored: after an interruption by a signal, no source counts as readable.
    let _ = poll(&mut sources, PollTimeout::try_from(patience).unwrap_or(PollTimeout::MAX));
    sources.map(|source| source.any() != Some(false))
}

/// Copies a guest's log, line by line. The text may be an attacker's, so it is labelled, escaped
/// and limited in rate.
struct GuestLog {
    pipe: PipeReader,
    lines: Lines,
    label: String,
    unfinished: Vec<u8>,
    /// How many bytes may be written now: a token bucket, which [`serve`] refills each second.
    room: usize,
    kvm_errors: Option<KvmErrors>,
    /// Whether `unfinished` is the rest of a line that was too long.
    is_continued: bool,
}

impl GuestLog {
    fn new(pipe: PipeReader, lines: Lines, label: String, kvm_errors: Option<KvmErrors>) -> Self {
        let (unfinished, room) = (Vec::new(), LOG_BURST_BYTES);
        GuestLog { pipe, lines, label, unfinished, room, kvm_errors, is_continued: false }
    }

    /// Reads from the pipe once, and returns the bytes to charge to the guest, or 0 at the pipe's
    /// end. Short lines count for more than their length, to bound their number.
    fn copy(&mut self) -> usize {
        let mut bytes = [0; LINE_BYTES];
        let count = self.pipe.read(&mut bytes).unwrap_or(0);
        let mut lines = 0;
        for &byte in &bytes[..count] {
            if byte != b'\n' {
                self.unfinished.push(byte);
            }
            if byte == b'\n' || self.unfinished.len() >= LINE_BYTES {
                // The rest of a long line may begin with any text, such as a client's.
                if let Some(kvm_errors) = self.kvm_errors.as_ref().filter(|_| !self.is_continued) {
                    kvm_errors.look_at(&self.unfinished);
                }
                self.is_continued = byte != b'\n';
                self.finish_line();
                lines += 1;
            }
        }
        count.max(SHORTEST_LINE * lines)
    }

    fn finish_line(&mut self) {
        let mut line = self.label.clone();
        for c in String::from_utf8_lossy(&self.unfinished).chars() {
            // Control characters could forge a line or steer the operator's terminal. Quotes and
            // backslashes can do neither, and are easier to read as they are.
            match c {
                '\'' | '"' | '\\' => line.push(c),
                _ => line.extend(c.escape_debug()),
            }
        }
        match self.room.checked_sub(line.len().max(SHORTEST_LINE)) {
            Some(left) => {
                self.room = left;
                self.lines.write(&line);
            }
            None => self.lines.skip(),
        }
        self.unfinished.clear();
    }

    /// Copies what the process wrote before it ended, which often says why it did.
    fn copy_rest(mut self) {
        let mut bytes = 0;
        while bytes < LOG_BYTES_PER_SECOND && readable([&self.pipe], Duration::ZERO) == [true] {
            let count @ 1.. = self.copy() else { break };
            bytes += count;
        }
        if !self.unfinished.is_empty() {
            self.finish_line();
        }
    }
}

/// Answers a guest's requests.
struct Desk {
    sandbox: Sandbox,
    opener: Opener,
    grants: Grants,
    is_locked: bool,
}

impl Desk {
    fn new(sandbox: &Sandbox, launch: &Launch, grants: Grants) -> io::Result<Desk> {
        let mut lines = Lines::new(&launch.output[1])?;
        let log = move |level, line: &str| lines.write(&log_line(level, line));
        let opener = Opener::new(&sandbox.paths, &sandbox.cluster, sandbox.me, log);
        grants.control.set_nonblocking(true)?;
        Ok(Desk { sandbox: sandbox.clone(), opener, grants, is_locked: false })
    }

    /// Answers one request. After an error, no more requests are read. The error names the guest's
    /// offence, or is `None` if the guest has merely closed its socket.
    fn answer(&mut self) -> Result<(), Option<&'static str>> {
        let mut byte = [0];
        self.grants.control.read_exact(&mut byte).map_err(|_| None)?;
        // A lock cannot be undone, so `/proc` is read only until it shows the lock.
        self.is_locked = self.is_locked || is_locked(self.grants.pid);
        if !self.is_locked {
            return Err(Some("it has not locked itself into the sandbox"));
        }
        // An unknown request is no offence, because a guest of a later release may know more.
        let request = Request::from_byte(byte[0]).ok_or(io::Error::from(Errno::EINVAL));
        let (errno, opened) = match request.and_then(|request| self.open(request)) {
            Ok(opened) => (0, opened),
            Err(error) => (error.raw_os_error().unwrap_or(Errno::EINVAL as i32), Opened::default()),
        };
        let words: [_; ANSWER_WORDS] = [errno as u64, opened.size, opened.inode.0, opened.inode.1];
        let bytes = words.map(u64::to_le_bytes);
        let fd = opened.fd.as_ref().map(AsRawFd::as_raw_fd);
        let rights = fd.and(Some(ControlMessage::ScmRights(fd.as_slice())));
        let to = self.grants.control.as_raw_fd();
        let bytes = [IoSlice::new(bytes.as_flattened())];
        match sendmsg::<()>(to, &bytes, rights.as_slice(), MsgFlags::MSG_NOSIGNAL, None) {
            Ok(_) => Ok(()),
            Err(Errno::EPIPE) => Err(None),
            // A correct guest reads each answer, so its socket never fills up.
            Err(_) => Err(Some("it does not take the answers of its guard")),
        }
    }

    fn open(&self, request: Request) -> io::Result<Opened> {
        let Grants { pid, limits, tick, .. } = self.grants;
        let with_size = |file, size| Ok(Opened { size, ..Opened::file(file)? });
        // A relay only forwards bytes, so it gets no keys, no registers and no disk (X2).
        if let Some(port) = &self.grants.port {
            return match request {
                Request::Port => port.try_clone().map(Opened::socket),
                Request::Listener | Request::Link(_) => self.opener.open(request),
                _ => Err(Errno::EPERM.into()),
            };
        }
        match request {
            Request::Disk => {
                let path = self.sandbox.paths.snapshot_disk(self.sandbox.me);
                with_size(OpenOptions::new().read(true).write(true).open(path)?, limits.disk)
            }
            Request::Memory => with_size(File::open(format!("/proc/{pid}/status"))?, limits.memory),
            Request::Ceiling => Ok(Opened { size: limits.ceiling, ..Opened::default() }),
            Request::Tick => {
                let size = tick.map_or(0, |tick| tick.as_millis() as u64);
                Ok(Opened { size, ..Opened::default() })
            }
            request => self.opener.open(request),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    /// Whether the guard finds an error of KVM in this log, of which it has no room to keep a line.
    fn shows_kvm_error(text: &str) -> bool {
        let (pipe, mut qemu) = io::pipe().unwrap();
        let lines = Lines::new(tempfile::tempfile().unwrap()).unwrap();
        let kvm_errors = KvmErrors::default();
        let log = GuestLog::new(pipe, lines, String::new(), Some(kvm_errors.clone()));
        qemu.write_all(text.as_bytes()).unwrap();
        GuestLog { room: 0, ..log }.copy_rest();
        kvm_errors.has_seen_one()
    }

    #[test]
    fn x16_only_qemus_lines_about_kvm_count() {
        let long = "x".repeat(LINE_BYTES);
        for text in [
            "KVM internal error. Suberror: 1\n",
            "INFO ready\nKVM: entry failed, hardware error 0x80000021\n",
            "KVM: unknown exit, hardware reason 31\n",
            "error: kvm run failed Bad address\n",
            "INFO half a liKVM internal error. Suberror: 3\nRAX=0000000000000000 RBX=0\n",
            &format!("{long}x\nKVM internal error. Suberror: 1\n"),
        ] {
            assert!(shows_kvm_error(text), "{text}");
        }
        for text in [
            "qemu-system-x86_64: warning: KVM lacks a feature\n",
            "WARN there is no space KVM internal error\n",
            "[    1.5] RAX: 0000000000000000\n",
            &format!("{long}KVM internal error. Suberror: 1\n"),
        ] {
            assert!(!shows_kvm_error(text), "{text}");
        }
    }
}
