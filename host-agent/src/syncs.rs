//! Syncs the read file on a background thread, and reports each completed sync to the host. A power
//! failure of all machines then loses only the last seconds, not a whole stream (R6). With
//! durability `disk`, the guest asks for syncs and holds back its replies until they finish (R9).

use std::io;
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread;

use nix::sys::epoll::{Epoll, EpollEvent, EpollFlags};
use nix::sys::eventfd::{EfdFlags, EventFd};
use shared_registers::host_side::Sync;
use shared_registers::ids::Micros;
use shared_registers::words::MappedReadWrite;

use crate::files::open_file;
use crate::host::{Input, Now};
use crate::limits::{SYNC_FAILURE_LOG_MS, SYNC_MS};
use crate::net::{Level, Log, MappedHost};

/// The sync thread and its channels.
pub(crate) struct Syncs {
    ask: SyncSender<u64>,
    done: Receiver<io::Result<()>>,
    /// The host's state at the start of the running sync.
    under_way: Option<Sync>,
    next_at: Micros,
    failure_logged: Option<Micros>,
}

impl Syncs {
    /// Starts a thread that syncs the first `bytes` of the read file, until this value is dropped.
    /// Each completed sync raises the epoll event `token`.
    pub(crate) fn start(read: &Path, bytes: u64, epoll: &Epoll, token: u64) -> io::Result<Syncs> {
        // Linux reports a write error once to each open file. The thread opens its own, so that it
        // cannot hide an error from a sync of the main thread.
        let (read, (ask, asked), (tell, done)) =
            (MappedReadWrite::map(&open_file(read)?)?, sync_channel(1), sync_channel(1));
        let wake = EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?;
        // Each write is an event, read or not.
        epoll.add(&wake, EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLET, token))?;
        let work = move || {
            while asked.recv().is_ok_and(|from| tell.send(read.sync_range(from, bytes)).is_ok()) {
                let _ = wake.write(1);
            }
        };
        thread::Builder::new().name("sync".to_owned()).spawn(work)?;
        Ok(Syncs { ask, done, under_way: None, next_at: Micros(0), failure_logged: None })
    }

    /// Tells the host when a sync is done, and begins the next if it is time to.
    pub(crate) fn poll(&mut self, now: Now, host: &mut MappedHost, log: &mut Log<'_>) {
        if self.under_way.is_some() {
            let result = match self.done.try_recv() {
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => Err(io::Error::other("sync thread ended")),
                Ok(result) => result,
            };
            if let Err(error) = result {
                host.registers().fail(&error);
                // Durability `process` promises nothing about the disk, so service continues.
                self.log_failure(now.mono, &error, log);
            }
            let sync = self.under_way.take().unwrap_or_default();
            host.step(now, Input::Synced(sync)).expect("only a frame can be at fault");
        }
        if host.registers().syncs_first() {
            return;
        }
        if now.mono >= self.next_at || host.registers().wants_sync() {
            self.next_at = now.mono.plus(Micros::from_ms(SYNC_MS));
            let sync = self.under_way.insert(host.begin_sync());
            // There is room for one, and none is under way.
            let _ = self.ask.try_send(sync.from);
        }
    }

    /// Whether [`Self::poll`] would begin a sync that the guest or a full ring waits for.
    pub(crate) fn is_wanted(&self, host: &MappedHost) -> bool {
        self.under_way.is_none() && host.registers().wants_sync()
    }

    fn log_failure(&mut self, now: Micros, error: &io::Error, log: &mut Log<'_>) {
        let often = Micros::from_ms(SYNC_FAILURE_LOG_MS);
        if self.failure_logged.is_none_or(|at| now.since(at) >= often) {
            self.failure_logged = Some(now);
            log(
                Level::Error,
                &format!(
                    "cannot sync the read file to disk ({error}); service continues, but this \
                     server may lose its records in a power failure; check the disk"
                ),
            );
        }
    }
}
