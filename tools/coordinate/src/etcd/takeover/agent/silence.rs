//! Ends the process when the operator's command has fallen silent, so that the lock becomes free.

use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{process, thread};

use cluster_tools::output;

/// A connection that is silent for this long counts as lost.
pub(in crate::etcd::takeover) const MAX_SILENCE: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Rises before and after each use of the connection. So it is odd while this process waits.
static USES: AtomicU64 = AtomicU64::new(0);

fn counted<T>(wait: impl FnOnce() -> T) -> T {
    USES.fetch_add(1, Ordering::Relaxed);
    let result = wait();
    USES.fetch_add(1, Ordering::Relaxed);
    result
}

/// Starts a thread that watches the connection.
pub(super) fn exit_after_silence(before_exit: fn()) {
    thread::spawn(move || {
        let mut seen = 0;
        let mut since = Instant::now();
        while since.elapsed() < MAX_SILENCE {
            thread::sleep(CHECK_INTERVAL);
            let uses = USES.load(Ordering::Relaxed);
            if uses != seen || uses.is_multiple_of(2) {
                seen = uses;
                since = Instant::now();
            }
        }
        output::eprint_nonblocking("the operator's command was silent for too long");
        before_exit();
        process::exit(1);
    });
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
