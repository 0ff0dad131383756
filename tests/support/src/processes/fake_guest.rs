//! Lets a test act as the guest of a real host agent: it writes frames, reads records and uses the
//! doorbell.

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use protocol::guest::registers::GuestRegisters;
use shared_registers::bell;
use shared_registers::ids::{Seq, ServerId};
use shared_registers::words::{MappedReadOnly, MappedReadWrite, News};

use super::{Folder, PATIENCE, until};

/// A guest's connection to its host.
pub struct FakeGuest {
    /// Its register files.
    pub registers: GuestRegisters<MappedReadOnly, MappedReadWrite>,
    /// Its doorbell.
    pub bell: UnixStream,
}

impl FakeGuest {
    /// Waits for the host agent of server `id`, and takes its guest's place.
    pub fn take(folder: &Folder, id: u16) -> FakeGuest {
        let (paths, id) = (folder.paths(), ServerId(id));
        let (mut bell, at) = (None, paths.bell(id));
        until("the doorbell", || {
            // The socket exists before the files do. The first ring means that they are ready.
            bell = bell::connect(&at).ok();
            bell.as_mut().is_some_and(|bell| is_rung(bell).unwrap_or(false))
        });
        let read = File::open(paths.read_file(id)).expect("the agent has made it");
        let write = OpenOptions::new().read(true).write(true).open(paths.write_file(id));
        let write = write.expect("the agent has made it");
        let maps = (MappedReadOnly::map(&read), MappedReadWrite::map(&write));
        let (read, write) = (maps.0.expect("room for it"), maps.1.expect("room for it"));
        let registers = GuestRegisters::attach(folder.description().geometry(id), read, write);
        let registers = registers.expect("the agent's files fit its configuration");
        FakeGuest { registers, bell: bell.expect("it was connected") }
    }

    /// Writes a frame for a position of the own stream, and rings if the host sleeps.
    pub fn write(&mut self, seq: Seq, body: &[u8]) {
        self.registers.write(seq, body).expect("the write file has room");
        if self.registers.must_ring() {
            self.ring();
        }
    }

    /// Rings even if the host is awake.
    pub fn ring(&mut self) {
        // A full socket already wakes the host. The host's own rings are ignored.
        let _ = self.bell.write(&[1]);
        let _ = self.bell.read(&mut [0; 64]);
    }

    /// Sleeps until the doorbell rings or there are new records, at most until [`PATIENCE`] after
    /// `start`.
    pub fn sleep(&mut self, start: Instant) {
        self.registers.doze(News::ALL);
        if !self.registers.has_news(News::ALL) {
            let mut fds = [PollFd::new(self.bell.as_fd(), PollFlags::POLLIN)];
            let left = PATIENCE.saturating_sub(start.elapsed());
            poll(&mut fds, PollTimeout::try_from(left).expect("not so long")).expect("it can wait");
        }
        self.registers.wake();
        match self.bell.read(&mut [0; 64]) {
            Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
            Ok(bytes) => assert_ne!(bytes, 0, "the agent closed the doorbell"),
        }
    }
}

/// Whether the host rings within some time.
fn is_rung(bell: &mut UnixStream) -> std::io::Result<bool> {
    bell.set_nonblocking(false)?;
    bell.set_read_timeout(Some(Duration::from_secs(5)))?;
    let rung = bell.read(&mut [0; 1]);
    bell.set_nonblocking(true)?;
    Ok(rung? == 1)
}
