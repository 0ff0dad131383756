//! Ends the process that serves a run, so that the machine's lock becomes free: when the operator's
//! command has fallen silent (O9), and when its pause has lasted too long (O14).
//!
//! Silence counts only between steps. The deadline also ends a step, and no heartbeat moves it.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{process, thread};

use cluster_tools::output;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::etcd::takeover::member::system;
use crate::etcd::takeover::{deadline, lock};

/// A connection that is silent for this long counts as lost.
pub(in crate::etcd::takeover) const MAX_SILENCE: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Rises before and after each use of the connection. So it is odd while this process waits.
static USES: AtomicU64 = AtomicU64::new(0);

/// Whether this process works for a run, and has the machine's lock.
static IS_BOUND: AtomicBool = AtomicBool::new(false);

/// Whether the step in progress is useless without the operator's command.
static NEEDS_COMMAND: AtomicBool = AtomicBool::new(false);

/// Runs a step that ends with the connection. A trial that nobody awaits would otherwise keep the
/// machine's lock from the operator's next run.
pub(super) fn while_connected<T>(step: impl FnOnce() -> T) -> T {
    NEEDS_COMMAND.store(true, Ordering::Relaxed);
    let result = step();
    NEEDS_COMMAND.store(false, Ordering::Relaxed);
    result
}

fn has_hung_up() -> bool {
    let input = io::stdin();
    // With no events to wait for, `poll` reports only a closed or broken input.
    poll(&mut [PollFd::new(input.as_fd(), PollFlags::empty())], PollTimeout::ZERO) == Ok(1)
}

pub(super) fn enforce_deadline() {
    IS_BOUND.store(true, Ordering::Relaxed);
}

fn counted<T>(wait: impl FnOnce() -> T) -> T {
    USES.fetch_add(1, Ordering::Relaxed);
    let result = wait();
    USES.fetch_add(1, Ordering::Relaxed);
    result
}

/// Starts a thread that watches the connection and the deadline.
pub(super) fn start() {
    thread::spawn(move || {
        let mut seen = 0;
        let mut since = Instant::now();
        while since.elapsed() < MAX_SILENCE {
            thread::sleep(CHECK_INTERVAL);
            if IS_BOUND.load(Ordering::Relaxed) && deadline::has_passed() {
                // The run must not connect again. If this write fails, the next process ends too.
                let _ = lock::name_holder(0);
                exit("the pause has lasted too long, so this machine ends it by itself");
            }
            if NEEDS_COMMAND.load(Ordering::Relaxed) && has_hung_up() {
                exit("the operator's command has ended during a trial");
            }
            let uses = USES.load(Ordering::Relaxed);
            if uses != seen || uses.is_multiple_of(2) {
                seen = uses;
                since = Instant::now();
            }
        }
        exit("the operator's command was silent for too long");
    });
}

fn exit(why: &str) -> ! {
    system::kill_programs();
    output::eprint_nonblocking(why);
    lock::forget_unneeded_secrets();
    process::exit(1)
}

/// One direction of the connection, whose uses count in [`USES`].
pub(super) struct Watched<T>(pub(super) T);

impl<T: Read> Read for Watched<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        counted(|| self.0.read(buffer))
    }
}

impl<T: Write> Write for Watched<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        counted(|| self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
