//! Rust futures that Python polls.
//!
//! The Python thread or task that wants a result polls the future itself. So no result is ever on
//! its way between two threads, and cancelling is dropping the future, which the client libraries
//! make safe. The I/O thread only signals a file descriptor, and never enters the interpreter.

use std::collections::BTreeSet;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Wake, Waker};

use nix::sys::eventfd::{EfdFlags, EventFd};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use crate::error::{Failure, Result};
use crate::runtime::{Owned, locked};

/// Converts a result after all mutexes are released.
type Output = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>>>;

struct Running {
    future: Pin<Box<dyn Future<Output = Result<Output>> + Send>>,
    waker: Waker,
}

/// One operation. It starts with its first poll.
#[pyclass(frozen, generic, module = "difato._native")]
pub(crate) struct Call(Owned<Running>);

impl Call {
    pub(crate) fn new<T>(future: impl Future<Output = Result<T>> + Send + 'static) -> Call
    where
        T: for<'py> IntoPyObject<'py> + 'static,
    {
        let future = Box::pin(async move {
            let value = future.await?;
            let output: Output = Box::new(move |py| value.into_py_any(py));
            Ok(output)
        });
        Call(Owned::new(Running { future, waker: Waker::noop().clone() }))
    }
}

#[pymethods]
impl Call {
    /// Returns `(result,)`, or `None` and later passes `token` to the notifier.
    fn poll(
        &self,
        py: Python<'_>,
        notifier: &Notifier,
        token: u64,
    ) -> PyResult<Option<(Py<PyAny>,)>> {
        let polled = self.0.with(|running| {
            running.waker = Arc::new(Wakeup(Arc::downgrade(&notifier.0), token)).into();
            running.future.as_mut().poll(&mut Context::from_waker(&running.waker))
        });
        let Poll::Ready(output) = polled.map_err(|closed| closed.uncertain(true))? else {
            return Ok(None);
        };
        self.0.close();
        Ok(Some((output?(py)?,)))
    }

    /// Drops the future. Whoever waits for it gets `Closed`.
    fn cancel(&self) {
        if let Ok(waker) = self.0.with(|running| running.waker.clone()) {
            self.0.close();
            waker.wake();
        }
    }
}

struct Ready {
    event: EventFd,
    /// At most one for each call.
    tokens: Mutex<BTreeSet<u64>>,
}

struct Wakeup(Weak<Ready>, u64);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        if let Some(ready) = self.0.upgrade() {
            locked(&ready.tokens).insert(self.1);
            // It fails only if the counter is full, and then the descriptor is readable anyway.
            let _ = ready.event.write(1);
        }
    }
}

/// A file descriptor that is readable when calls should be polled again.
#[pyclass(frozen, module = "difato._native")]
pub(crate) struct Notifier(Arc<Ready>);

#[pymethods]
impl Notifier {
    #[new]
    fn new() -> Result<Notifier> {
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)
            .map_err(|error| Failure::system("a file descriptor", error))?;
        Ok(Notifier(Arc::new(Ready { event, tokens: Mutex::default() })))
    }

    fn fileno(&self) -> RawFd {
        self.0.event.as_fd().as_raw_fd()
    }

    /// Takes the tokens of the calls that were woken.
    fn drain(&self) -> Vec<u64> {
        // It fails only if there is nothing to read.
        let _ = self.0.event.read();
        Vec::from_iter(std::mem::take(&mut *locked(&self.0.tokens)))
    }
}

/// A watch or a subscription.
#[pyclass(frozen, module = "difato._native")]
pub(crate) struct Source(Owned<Box<dyn Fn() -> Call + Send>>);

impl Source {
    pub(crate) fn new<S: Send + 'static>(
        source: S,
        next: fn(Arc<tokio::sync::Mutex<S>>) -> Call,
    ) -> Source {
        let source = Arc::new(tokio::sync::Mutex::new(source));
        Source(Owned::new(Box::new(move || next(source.clone()))))
    }
}

#[pymethods]
impl Source {
    fn next(&self) -> Result<Call> {
        self.0.with(|next| next())
    }

    fn close(&self) {
        self.0.close();
    }
}
