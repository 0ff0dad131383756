//! Maps this guest's two register files, rings the doorbell, and reports when the mappings are
//! stale. The read file is opened and mapped read-only.
//!
//! The host agent may start after its guest, and may restart. The mappings stay valid while it uses
//! the same files. If it has lost files or records, it recovers (R6). The guest then [starts
//! over](Registers::is_stale) twice: first to read the remaining records, and again to take part
//! when the streams are complete.
//!
//! The host agent listens on its doorbell before it checks its files. It answers after it has
//! checked them and repaired what it can locally. The guest reads no records before that.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use guard::opener::Request;
use nix::sys::epoll::EpollFlags;
use protocol::counters::ProcessCounters;
use protocol::guest::registers::GuestRegisters;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::layout::LayoutError;
use shared_registers::words::{MappedReadOnly, MappedReadWrite, SigbusGuard};

use crate::bell::Doorbell;
use crate::error::GuestError;
use crate::net::Poll;
use crate::setup::Setup;
use crate::supply::Supply;

/// The mapped read file.
pub(crate) type ReadFile = Arc<MappedReadOnly>;
/// The mapped write file.
pub(crate) type WriteFile = Arc<MappedReadWrite>;
/// The files as this guest maps them.
pub(crate) type Files = GuestRegisters<ReadFile, WriteFile>;

/// Which file a path named when it was mapped.
type Inode = (u64, u64);
/// The host's incarnation, and whether it is recovering.
type HostState = (u64, bool);

/// Both files, mapped but not yet read.
struct Mapped {
    /// Declared first, so that it is dropped before the mappings that it covers.
    sigbus: SigbusGuard,
    read: Arc<MappedReadOnly>,
    write: MappedReadWrite,
    inodes: [Inode; 2],
}

/// Why there is nothing to read yet.
#[derive(Debug)]
pub(crate) enum Unready {
    /// A file is missing or does not have its full size yet.
    Incomplete(PathBuf),
    /// A file belongs to another server, cluster or version. The host agent refuses it.
    Mismatch {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        source: LayoutError,
    },
}

impl Mapped {
    /// Maps the files if they match the configuration.
    fn open(setup: &Setup) -> Result<Result<Mapped, Unready>, GuestError> {
        let geometry = setup.cluster.geometry(setup.me);
        let (read_path, write_path) =
            (setup.paths.read_file(setup.me), setup.paths.write_file(setup.me));
        let failed = |path: &PathBuf| {
            let path = path.clone();
            move |source| GuestError::Map { path, source }
        };
        let non_empty = |request| match setup.supply.file(request) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            file => file.map(|file| Some(file).filter(|(_, opened)| opened.size > 0)),
        };
        let Some((read, of_read)) = non_empty(Request::ReadFile).map_err(failed(&read_path))?
        else {
            return Ok(Err(Unready::Incomplete(read_path)));
        };
        let Some((write, of_write)) = non_empty(Request::WriteFile).map_err(failed(&write_path))?
        else {
            return Ok(Err(Unready::Incomplete(write_path)));
        };
        let read = MappedReadOnly::map_sized(&read, of_read.size).map_err(failed(&read_path))?;
        let write =
            MappedReadWrite::map_sized(&write, of_write.size).map_err(failed(&write_path))?;
        let (read, inodes) = (Arc::new(read), [of_read.inode, of_write.inode]);
        let sigbus = SigbusGuard::new(&read, Some(&write));
        let mapped = Mapped { read, write, sigbus, inodes };
        let checked = geometry.check_read(&mapped.read).map_err(|why| (&read_path, why));
        let checked = checked
            .and_then(|()| geometry.check_write(&mapped.write).map_err(|why| (&write_path, why)));
        Ok(match checked {
            Ok(()) => Ok(mapped),
            // The host agent is about to write, resize or recover the file (R6).
            Err((path, LayoutError::Magic | LayoutError::Size { .. })) => {
                Err(Unready::Incomplete(path.clone()))
            }
            Err((path, source)) => Err(Unready::Mismatch { path: path.clone(), source }),
        })
    }
}

/// Returns why the files are not ready, or `None` if they are. Does not change them.
pub(crate) fn check_ready(setup: &Setup) -> Result<Option<Unready>, GuestError> {
    Ok(Mapped::open(setup)?.err())
}

/// The register files and the doorbell.
pub(crate) struct Registers {
    /// Keeps the guest alive if a file is truncated. Declared first, as in [`Mapped`].
    sigbus: SigbusGuard,
    pub(crate) files: Files,
    /// The read file once more, for its header and what it says about clients.
    pub(crate) header: Arc<MappedReadOnly>,
    /// The write file once more, for the words of its header that the host does not read.
    pub(crate) write_header: WriteFile,
    read_path: PathBuf,
    supply: Rc<Supply>,
    inodes: [Inode; 2],
    /// The host's state when this guest began to read (R6).
    host_state: HostState,
    pub(crate) doorbell: Doorbell,
    /// The host no longer uses these files.
    over: bool,
    stuck_logged: bool,
    full_logged: bool,
}

impl Registers {
    /// Maps the files of a host agent that has answered at `doorbell`.
    pub(crate) fn map(
        setup: &Setup,
        doorbell: &mut Doorbell,
    ) -> Result<Result<Registers, Unready>, GuestError> {
        let Mapped { read, write, sigbus, inodes } = match Mapped::open(setup)? {
            Ok(mapped) => mapped,
            Err(unready) => return Ok(Err(unready)),
        };
        let (geometry, read_path) =
            (setup.cluster.geometry(setup.me), setup.paths.read_file(setup.me));
        let write = Arc::new(write);
        let attached = GuestRegisters::attach(geometry, read.clone(), write.clone());
        let files = match attached {
            Ok(files) => files,
            Err(source) => {
                return Ok(Err(Unready::Mismatch { path: read_path, source }));
            }
        };
        Ok(Ok(Registers {
            host_state: (files.incarnation(), files.recovering().is_some()),
            files,
            header: read,
            write_header: write,
            sigbus,
            read_path,
            supply: setup.supply.clone(),
            inodes,
            doorbell: std::mem::replace(doorbell, Doorbell::new(setup)),
            over: false,
            stuck_logged: false,
            full_logged: false,
        }))
    }

    /// Whether the host agent is connected and ready.
    pub(crate) fn has_bell(&self) -> bool {
        self.doorbell.is_answered()
    }

    /// Reconnects to the doorbell if the connection is lost and a retry is due.
    pub(crate) fn reconnect_bell(
        &mut self,
        now: Micros,
        poll: &Poll,
        counters: &mut ProcessCounters,
    ) -> Result<(), GuestError> {
        if self.doorbell.reconnect(now, poll)? {
            self.on_answer(now, counters);
        }
        Ok(())
    }

    /// Makes the host agent check the write file. It may have slept through writes that had no
    /// ring.
    pub(crate) fn ring(&mut self, now: Micros, counters: &mut ProcessCounters) {
        self.doorbell.ring(now, counters);
    }

    /// The host agent is back.
    fn on_answer(&mut self, now: Micros, counters: &mut ProcessCounters) {
        if self.reads_only() {
            // It has begun to recover once more.
            self.over = true;
        }
        self.stuck_logged = false;
        self.check_files();
        tracing::info!("the host agent is back");
        self.ring(now, counters);
    }

    /// Whether the guest must discard what it has read (R6): the host has started or finished
    /// recovery, the files were replaced, or a file has failed.
    pub(crate) fn is_stale(&self) -> bool {
        self.over
            || self.faulted()
            || self.host_state != (self.files.incarnation(), self.files.recovering().is_some())
    }

    /// Whether a file was truncated or lost its disk space.
    pub(crate) fn faulted(&self) -> bool {
        self.sigbus.faulted()
    }

    /// Handles an invalid record. If the host has truncated the stream (R6), the event loop is
    /// about to restart. Otherwise the file was damaged after the host agent checked it. The guest
    /// then reads no further until the agent has checked it again.
    pub(crate) fn on_damage(&mut self, writer: ServerId) {
        if !self.is_stale() && !std::mem::replace(&mut self.stuck_logged, true) {
            let path = self.read_path.clone();
            tracing::error!("{}", GuestError::Damaged { path, writer });
        }
    }

    /// Whether the host is recovering (R6). The guest can then read but not write.
    pub(crate) fn reads_only(&self) -> bool {
        self.host_state.1
    }

    /// When [`Self::reconnect_bell`] has something to do next.
    pub(crate) fn next_deadline(&self) -> Option<Micros> {
        self.doorbell.next_deadline()
    }

    /// Marks the mappings as stale if the paths name other files or the header is invalid.
    fn check_files(&mut self) {
        for (file, mapped) in [Request::ReadFile, Request::WriteFile].into_iter().zip(self.inodes) {
            self.over |= self.supply.open(file).ok().map(|now| now.inode) != Some(mapped);
        }
        self.over |= self.files.geometry().check_read(&self.header).is_err();
    }

    /// Handles an epoll event for the doorbell.
    pub(crate) fn on_bell(
        &mut self,
        now: Micros,
        flags: EpollFlags,
        counters: &mut ProcessCounters,
    ) {
        if self.doorbell.on_event(now, flags, counters) {
            self.on_answer(now, counters);
        }
    }

    /// Drains the doorbell, because a full one loses rings.
    pub(crate) fn drain_bell(&mut self, now: Micros, counters: &mut ProcessCounters) {
        if self.doorbell.drain(now, counters) {
            self.on_answer(now, counters);
        }
    }

    /// Logs a warning when the ring of this server's stream becomes full (R7).
    pub(crate) fn check_full(&mut self) {
        let full = self.files.stream_full();
        if full && !self.full_logged {
            tracing::warn!(
                "the ring of this server's stream is full: the host accepts no more records until \
                 a checkpoint is stable, which needs f + 1 active guests; check `difato status`"
            );
        }
        self.full_logged = full;
    }
}
