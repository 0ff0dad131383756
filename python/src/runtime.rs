//! The thread that does the I/O, and values that belong to it and so to one process.

use std::process;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::runtime::{Builder, Runtime};

use crate::error::{Failure, Result};

/// Ignores poisoning: Python goes on after a panic, and must still be able to close things.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The runtime of this process. Threads do not survive `fork`, so a child starts its own.
pub(crate) fn runtime() -> Result<&'static Runtime> {
    static CURRENT: Mutex<Option<(u32, &'static Runtime)>> = Mutex::new(None);
    let mut current = locked(&CURRENT);
    if let Some((_, runtime)) = current.filter(|(owner, _)| *owner == process::id()) {
        return Ok(runtime);
    }
    let built =
        Builder::new_multi_thread().worker_threads(1).thread_name("difato").enable_all().build();
    let runtime = built.map_err(|error| Failure::system("a thread", error))?;
    Ok(current.insert((process::id(), Box::leak(Box::new(runtime)))).1)
}

/// A value that can be closed, and that a forked child neither uses nor drops. Dropping it there
/// would unlock the parent's key file, and could wait for a mutex that nobody releases.
pub(crate) struct Owned<T> {
    process: u32,
    value: Mutex<Option<T>>,
}

impl<T> Owned<T> {
    pub(crate) fn new(value: T) -> Self {
        Owned { process: process::id(), value: Mutex::new(Some(value)) }
    }

    /// Uses the value inside the runtime's context. `work` must not call Python.
    pub(crate) fn with<R>(&self, work: impl FnOnce(&mut T) -> R) -> Result<R> {
        if self.process != process::id() {
            let why = "this connection belongs to the parent process; connect again after fork";
            return Err(Failure::new("Closed", why));
        }
        let _context = runtime()?.enter();
        locked(&self.value).as_mut().map(work).ok_or_else(Failure::closed)
    }

    pub(crate) fn get(&self) -> Result<T>
    where
        T: Clone,
    {
        self.with(|value| value.clone())
    }

    /// Takes the value out, unless it is closed or the parent's.
    pub(crate) fn take(&self) -> Option<T> {
        let value = locked(&self.value).take();
        if self.process == process::id() {
            return value;
        }
        std::mem::forget(value);
        None
    }

    pub(crate) fn close(&self) {
        if let Some(value) = self.take() {
            let _context = runtime().map(Runtime::enter);
            drop(value);
        }
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        self.close();
    }
}
