//! Syncs the read file on a background thread, and reports each completed sync to the host. A power
//! failure of all machines then loses only the last seconds, not a whole stream (R6). With
//! durability `disk`, the guest asks for syncs and holds back its replies until they finish (R9).
//! Also logs slow syncs, of this thread and of the main one.
//!
//! These syncs do not run in the event loop, because a slow disk would then stall the host.
//!
//! At most one background sync runs at a time. It vouches only for what the host had when it began.
//!
//! `docs/internals/protocol` has the rules that labels such as R6 name, and a glossary.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread;

use nix::sys::epoll::{Epoll, EpollEvent, EpollFlags};
use nix::sys::eventfd::{EfdFlags, EventFd};
use shared_registers::host_side::Sync;
use shared_registers::ids::Micros;
use shared_registers::layout::read::{SLOW_SYNC, SYNCING};
use shared_registers::limits::HUNG_SYNC_MS;
use shared_registers::words::{MappedReadWrite, Words};

use crate::files::open_file;
use crate::host::{Input, Now};
use crate::limits::{SLOW_SYNC_LOG_MS, SYNC_FAILURE_LOG_MS, SYNC_MS};
use crate::net::{Level, Log, MappedHost};
use crate::timed::timed;

/// The sync thread and its channels.
pub(crate) struct Syncs {
    /// Starts a sync, from this offset in the file on.
    ask: SyncSender<u64>,
    done: Receiver<io::Result<()>>,
    /// The host's state at the start of the running sync.
    under_way: Option<Sync>,
    /// When the last background sync began.
    began: Option<Micros>,
    failure_logged: Option<Micros>,
    path: PathBuf,
    /// The last value of [`SLOW_SYNC`] that was seen.
    slow: u64,
    slow_logged: Option<Micros>,
}

impl Syncs {
    /// Starts a thread that syncs the first `bytes` of the read file, until this value is dropped.
    /// Each completed sync raises the epoll event `token`.
    pub(crate) fn start(path: &Path, bytes: u64, epoll: &Epoll, token: u64) -> io::Result<Syncs> {
        // Linux reports a write error once to each open file. The thread opens its own, so that it
        // cannot hide an error from a sync of the main thread.
        let read = MappedReadWrite::map(&open_file(path)?)?;
        let (ask, asked) = sync_channel(1);
        let (tell, done) = sync_channel(1);
        let path = path.to_owned();
        let slow = read.load(SLOW_SYNC, Ordering::Relaxed);
        let wake = EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?;
        // Each write is an event, read or not.
        epoll.add(&wake, EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLET, token))?;
        let work = move || {
            let sync = |from| timed(&read, SYNCING[1], || read.sync_range(from, bytes));
            while asked.recv().is_ok_and(|from| tell.send(sync(from)).is_ok()) {
                let _ = wake.write(1);
            }
        };
        // The thread keeps the default time slice. A shorter one gains little, and would add a raw
        // system call to the trusted code.
        thread::Builder::new().name("sync".to_owned()).spawn(work)?;
        Ok(Syncs {
            ask,
            done,
            under_way: None,
            began: None,
            failure_logged: None,
            path,
            slow,
            slow_logged: None,
        })
    }

    /// Tells the host when a sync is done, and begins the next if it is time to.
    pub(crate) fn poll(&mut self, now: Now, host: &mut MappedHost, log: &mut Log<'_>) {
        let slow = host.registers().header(SLOW_SYNC);
        if std::mem::replace(&mut self.slow, slow) != slow {
            self.log_slow(now.mono, "took", Micros(slow), log);
        }
        let since = self.began.map_or(Micros(u64::MAX), |began| now.mono.since(began));
        if self.under_way.is_some() {
            let result = match self.done.try_recv() {
                Err(TryRecvError::Empty) if since < Micros::from_ms(HUNG_SYNC_MS) => return,
                Err(TryRecvError::Empty) => {
                    return self.log_slow(now.mono, "has not ended after", since, log);
                }
                Err(TryRecvError::Disconnected) => Err(io::Error::other("sync thread ended")),
                Ok(result) => result,
            };
            if let Err(error) = result {
                // With durability `disk`, this stops the agent.
                host.registers().fail(&error);
                // Durability `process` promises nothing about the disk, so service continues.
                self.log_failure(now.mono, &error, log);
            }
            let sync = self.under_way.take().unwrap_or_default();
            host.step(now, Input::Synced(sync)).expect("only a frame can be at fault");
        }
        // A host that syncs each record before sending it needs no background sync (R10).
        if host.registers().syncs_first() {
            return;
        }
        if since >= Micros::from_ms(SYNC_MS) || host.registers().wants_sync() {
            self.began = Some(now.mono);
            let sync = self.under_way.insert(host.begin_sync());
            // The channel has room for one request, and no other is under way.
            let _ = self.ask.try_send(sync.from);
        }
    }

    /// Whether [`Self::poll`] would begin a sync that the guest or a full ring waits for, or the
    /// host itself would (R10).
    pub(crate) fn is_wanted(&self, host: &MappedHost) -> bool {
        let can_begin = self.under_way.is_none();
        (can_begin && host.registers().wants_sync()) || host.registers().wants_commit()
    }

    fn log_slow(&mut self, now: Micros, how: &str, time: Micros, log: &mut Log<'_>) {
        if self.slow_logged.is_none_or(|at| now.since(at) >= Micros::from_ms(SLOW_SYNC_LOG_MS)) {
            self.slow_logged = Some(now);
            let path = self.path.display();
            let ms = time.0 / 1_000;
            let what = format!("the disk is slow: a sync of {path} {how} {ms} ms");
            log(Level::Error, &format!("{what}; check the disk, and what else writes to it"));
        }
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
