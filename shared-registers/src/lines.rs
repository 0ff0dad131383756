//! Writes log lines to a file descriptor without blocking or failing. If the reader is slow,
//! stopped or gone, or the disk is full, lines are dropped. The next successful write reports how
//! many.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::limits::{DEBUG_BYTES_PER_SECOND, MAX_LINE_BYTES};

/// A non-blocking log writer.
pub struct Lines {
    /// The writer's own file descriptor.
    pub to: File,
    /// Lines that were lost since the last one that came through.
    lost: u64,
    /// When the present second of debug lines began, and how many bytes they have had in it.
    debug_second: (Instant, usize),
}

impl Lines {
    /// Creates a writer for `to`.
    pub fn new(to: impl AsFd) -> io::Result<Lines> {
        // Reopen a pipe or terminal, so that `O_NONBLOCK` does not affect its other users.
        // Reopening fails for a socket or for another user's file.
        let flags = OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let path = format!("/proc/self/fd/{}", to.as_fd().as_raw_fd());
        let anew = OpenOptions::new().write(true).custom_flags(flags.bits()).open(path);
        let to = match anew {
            Ok(anew) if !anew.metadata()?.is_file() => anew,
            _ => to.as_fd().try_clone_to_owned()?.into(),
        };
        Ok(Lines { to, lost: 0, debug_second: (Instant::now(), 0) })
    }

    /// Counts a line that the caller has dropped.
    pub fn skip(&mut self) {
        self.lost += 1;
    }

    /// Like [`Self::write`], but drops lines beyond a fixed number of bytes in a second. Clients
    /// and guests decide how many debug lines there are, and must not fill a disk with them.
    pub fn write_debug(&mut self, line: &str) {
        if self.debug_second.0.elapsed() >= Duration::from_secs(1) {
            self.debug_second = (Instant::now(), 0);
        }
        self.debug_second.1 += line.len() + 1;
        if self.debug_second.1 <= DEBUG_BYTES_PER_SECOND { self.write(line) } else { self.skip() }
    }

    /// Writes a line if there is room now. Truncates it to what a pipe writes atomically.
    pub fn write(&mut self, line: &str) {
        let mut text = match self.lost {
            0 => line.as_bytes().to_vec(),
            // The last of them may have come through in part.
            lost => format!("\n({lost} log lines were dropped here)\n{line}").into_bytes(),
        };
        text.truncate(MAX_LINE_BYTES - 1);
        text.push(b'\n');
        let mut room = [PollFd::new(self.to.as_fd(), PollFlags::POLLOUT)];
        let room = poll(&mut room, PollTimeout::ZERO).is_ok_and(|ready| ready > 0);
        let written = room && self.to.write(&text).is_ok_and(|bytes| bytes == text.len());
        self.lost = if written { 0 } else { self.lost + 1 };
    }
}
