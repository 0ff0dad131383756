//! One run of a guest's virtual machine: waits for the host agent, starts QEMU, and notices when
//! either has ended (X1, X6, X11).
//!
//! The *host agent* is the server's trusted process. It shares two memory-mapped files with the
//! guest, and wakes the guest through a socket, the *doorbell*. A new agent may replace or truncate
//! those files, and a guest under KVM would not notice. So a machine lives within one connection to
//! the doorbell: QEMU starts only after the first ring, and the guard replaces the machine when the
//! connection ends.
//!
//! The machine has no network card. A sandboxed process, the *relay*, carries its connections
//! through a socket pair, the *port*.
//!
//! `docs/internals/protocol` has the rules that labels such as X11 name, and a glossary.

use std::fs::File;
use std::io::{self, ErrorKind, PipeWriter, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::fcntl::{FallocateFlags, fallocate};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use shared_registers::bell;

use super::kvm_errors::KvmErrors;
use super::{IMAGE_VARIABLE, Machine, archive, jail, qemu};
use crate::launch::{Launch, Tie, tied};
use crate::limits::{KERNEL_MEMORY, QEMU_MEMORY};
use crate::process::Process;
use crate::sandbox::{Limits, Sandbox};

/// Why a machine is over.
#[derive(PartialEq)]
pub(crate) enum Ended {
    Qemu,
    HostAgent,
}

/// A machine that runs, or that waits for its host agent. Dropping the `Run` kills QEMU.
pub(crate) struct Run {
    /// QEMU's command and QEMU's end of the port, until QEMU starts.
    waiting: Option<(Command, UnixStream)>,
    qemu: Option<Process>,
    bell_path: PathBuf,
    /// The connection to the doorbell. QEMU reads a copy of it, and the guard keeps this one to see
    /// the host agent hang up.
    bell: Option<UnixStream>,
    /// Whoever copies the machine's log must show each line to a clone of this.
    pub(crate) kvm_errors: KvmErrors,
}

impl Run {
    /// Prepares the disk and QEMU's command, but starts nothing. Also returns the relay's end of
    /// the port. The machine's console goes to `log`.
    pub(crate) fn new(
        (machine, sandbox): (&Machine, &Sandbox),
        guest: &Launch,
        (limits, tick): (Limits, Option<Duration>),
        log: &PipeWriter,
    ) -> io::Result<(Run, UnixStream)> {
        let paths = &sandbox.paths;
        let me = sandbox.me;
        let geometry = sandbox.cluster.geometry(sandbox.me);
        let has_holes = prepare_disk(&paths.snapshot_disk(me), limits.disk)?;
        let files = archive(paths, me).metadata()?.len();
        // Besides the guest's memory, the machine needs room for its kernel, whose tables grow with
        // the memory, and for the unpacked boot archive (X11).
        let memory = limits.memory.saturating_add(limits.memory / 20 + KERNEL_MEMORY + files);
        let init = machine.init(&guest.command, limits, tick);
        let words =
            [machine.bare_command(memory, &init), qemu::devices(sandbox, has_holes)].concat();
        let mapped = geometry.read_file_bytes() + geometry.write_file_bytes() + files;
        let address_space = memory.saturating_add(mapped + QEMU_MEMORY);
        let mut command = tied(&words, Tie::Sandboxed { address_space, file: limits.disk });
        command.current_dir(paths.dir()).stderr(log.try_clone()?);
        // Each further arena of the C library's allocator would take 64 MiB of the address space.
        command.env_clear().env("MALLOC_ARENA_MAX", "1");
        command.env(IMAGE_VARIABLE, &machine.image).env(jail::SERVER_VARIABLE, me.to_string());
        let (port, relays) = UnixStream::pair()?;
        let waiting = Some((command, port));
        let kvm_errors = KvmErrors::default();
        Ok((Run { waiting, qemu: None, bell_path: paths.bell(me), bell: None, kvm_errors }, relays))
    }

    /// Starts QEMU once the host agent is there, and reports the end of either. Never waits.
    ///
    /// Call this often, and on the main thread, because QEMU dies with the thread that starts it.
    pub(crate) fn tend(&mut self) -> Option<Ended> {
        let Some((qemu, bell)) = self.qemu.as_mut().zip(self.bell.as_ref()) else {
            // A QEMU that cannot start counts as one that has ended.
            return self.start_at_first_ring().err().map(|_| Ended::Qemu);
        };
        // A paused machine never goes on. Once QEMU is dead, it is replaced as after a crash (X16).
        if self.kvm_errors.has_seen_one() && qemu.ended().is_none() {
            let _ = qemu.signal(Signal::SIGKILL);
        }
        // Without flags, `poll` reports only a hang-up or an error. The rings are for QEMU to read.
        let hung_up = poll(&mut [PollFd::new(bell.as_fd(), PollFlags::empty())], PollTimeout::ZERO);
        qemu.ended().map(|_| Ended::Qemu).or((hung_up == Ok(1)).then_some(Ended::HostAgent))
    }

    /// Starts QEMU if the host agent has rung. The agent rings once it has opened its files, which
    /// may be new ones, so an earlier QEMU could map stale files.
    fn start_at_first_ring(&mut self) -> io::Result<()> {
        let bell = self.bell.take().or_else(|| bell::connect(&self.bell_path).ok());
        let Some(mut bell) = bell else { return Ok(()) };
        match bell.read(&mut [0]) {
            Ok(1) => {
                let (mut command, mut port) = self.waiting.take().ok_or(ErrorKind::NotFound)?;
                // The relay's time limit for the boot begins with this byte, so the wait for the
                // host agent does not count (X5).
                port.write_all(&[1])?;
                command.stdin(OwnedFd::from(bell.try_clone()?)).stdout(OwnedFd::from(port));
                self.qemu = Some(Process::spawn_session(&mut command)?);
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            // The agent has hung up before its first ring. The next call connects again.
            _ => return Ok(()),
        }
        self.bell = Some(bell);
        Ok(())
    }
}

/// Sets the disk's length, and zeroes its first MiB. The machine's kernel looks for partitions
/// there, and must not parse what the last guest may have written (X11).
///
/// Returns whether the file can get holes. If not, the disk must refuse trims, because QEMU would
/// write zeros for them.
fn prepare_disk(path: &Path, bytes: u64) -> io::Result<bool> {
    let disk = File::options().read(true).write(true).open(path)?;
    let mut start = vec![0; 1 << 20];
    disk.set_len(bytes)?;
    disk.read_exact_at(&mut start, 0)?;
    // Zeros are not written again: that would fill a hole, and the host's disk may be full.
    if start.iter().any(|byte| *byte != 0) {
        start.fill(0);
        disk.write_all_at(&start, 0)?;
    }
    let hole = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    Ok(fallocate(&disk, hole, 0, start.len() as i64).is_ok())
}

#[cfg(test)]
mod tests {
    use std::thread::sleep;
    use std::time::Instant;

    use super::*;

    /// `sleep` stands in for a QEMU that has paused its machine.
    #[test]
    fn x16_a_machine_ends_after_an_error_of_kvm() {
        let qemu = Process::spawn_group(Command::new("sleep").arg("600")).unwrap();
        let (bell, _host_agent) = UnixStream::pair().unwrap();
        let mut run = Run {
            waiting: None,
            qemu: Some(qemu),
            bell_path: PathBuf::new(),
            bell: Some(bell),
            kvm_errors: KvmErrors::default(),
        };
        assert!(run.tend().is_none());
        sleep(Duration::from_millis(50));
        assert!(run.tend().is_none());

        run.kvm_errors.clone().look_at(b"KVM internal error. Suberror: 1");
        let began = Instant::now();
        while run.tend() != Some(Ended::Qemu) {
            assert!(began.elapsed() < Duration::from_secs(10), "QEMU still runs");
            sleep(Duration::from_millis(1));
        }
    }
}
