//! The lock of one of etcd's machines, and the note of who has had it last (O2, O10).

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use super::data;
use super::record::Stored;
use super::types::STATE_DIR;

/// A reboot deletes it, so no run continues across one.
const HOLDER: &str = "/run/difato-take-over.holder";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const OTHER_RUN: &str = "another take-over or hand-back is at work here, or --machines has two \
    names for this machine; an interrupted run releases the machine when its last step has ended";
const SETTLING: &str = "this machine is settling a move by itself, and a step of that takes long; \
    see `journalctl -u difato-etcd-settle`";

/// Whether this process has the lock, and may use it.
static IS_HOLDER: AtomicBool = AtomicBool::new(false);

pub(super) struct Lock {
    _held: Flock<File>,
}

impl Lock {
    /// Locks the machine, and keeps the previous holder from continuing.
    pub(super) fn take(patience: Duration) -> Result<Lock> {
        let lock = Lock::wait(Path::new(STATE_DIR), patience)?;
        name_holder(0).map(|()| lock)
    }

    /// Locks it for the run that has had it last.
    pub(super) fn resume(token: u64, patience: Duration) -> Result<Lock> {
        let overtaken = "this run has lost the machine to another run, a time-out or a reboot";
        ensure!(was_last_held_by(token), overtaken);
        let lock = Lock::wait(Path::new(STATE_DIR), patience)?;
        ensure!(was_last_held_by(token), overtaken);
        Ok(lock)
    }

    /// Locks it if it is free. The previous holder may continue afterwards.
    pub(super) fn if_free(dir: &Path) -> Result<Option<Lock>> {
        let cannot = || format!("cannot lock {}", dir.display());
        DirBuilder::new().recursive(true).mode(0o700).create(dir).with_context(cannot)?;
        match Flock::lock(File::open(dir).with_context(cannot)?, FlockArg::LockExclusiveNonblock) {
            Ok(_held) => Ok(Some(Lock { _held })),
            Err((_, Errno::EAGAIN)) => Ok(None),
            Err((_, error)) => Err(error).with_context(cannot),
        }
    }

    fn wait(dir: &Path, patience: Duration) -> Result<Lock> {
        let start = Instant::now();
        loop {
            if let Some(lock) = Lock::if_free(dir)? {
                return Ok(lock);
            }
            if start.elapsed() >= patience {
                bail!(if was_last_held_by(0) { SETTLING } else { OTHER_RUN });
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        IS_HOLDER.store(false, Ordering::Relaxed);
    }
}

pub(super) fn was_last_held_by(token: u64) -> bool {
    fs::read_to_string(HOLDER).is_ok_and(|holder| holder == token.to_string())
}

/// The caller has the lock. No run has the token 0.
pub(super) fn name_holder(token: u64) -> Result<()> {
    IS_HOLDER.store(true, Ordering::Relaxed);
    fs::write(HOLDER, token.to_string()).with_context(|| format!("cannot write {HOLDER}"))
}

/// Deletes the password and the certificate of a run, unless the machine needs them to settle.
pub(super) fn forget_unneeded_secrets() {
    let dir = Path::new(STATE_DIR);
    if IS_HOLDER.load(Ordering::Relaxed) && Stored::load(dir).is_ok_and(|it| !it.is_due()) {
        data::forget_secrets(dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o2_a_machine_serves_one_run_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let first = Lock::wait(dir.path(), Duration::ZERO).unwrap();
        let refusal = Lock::wait(dir.path(), Duration::ZERO).err().unwrap();
        assert!(refusal.to_string().contains("another take-over"));
        drop(first);
        Lock::wait(dir.path(), Duration::ZERO).unwrap();
    }
}
