//! Runs a writer or another loop in a thread while a test does something else. A closure goes in,
//! and its result comes out when the test stops it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

/// Tells the closure of a [`Background`] when to return.
#[derive(Clone)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Whether the closure should return.
    pub fn is_requested(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// A closure in its own thread. A drop requests the stop but does not wait, because the closure may
/// be waiting for a cluster that no longer answers.
pub struct Background<T> {
    stop: Stop,
    /// `None` once it is joined.
    thread: Option<JoinHandle<T>>,
}

impl<T: Send + 'static> Background<T> {
    /// Starts `work`, which must return once its stop is requested.
    pub fn start(work: impl FnOnce(Stop) -> T + Send + 'static) -> Background<T> {
        let stop = Stop(Arc::default());
        let shared = stop.clone();
        let thread = thread::spawn(move || work(shared));
        Background { stop, thread: Some(thread) }
    }
}

impl<T> Background<T> {
    /// Whether the closure has returned or panicked.
    pub fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Requests the stop, and does not wait.
    pub fn request_stop(&self) {
        self.stop.0.store(true, Ordering::Relaxed);
    }

    /// Requests the stop, and waits for the result. Panics if the closure has panicked.
    #[track_caller]
    pub fn finish(mut self) -> T {
        self.try_finish().expect("a background thread has panicked")
    }

    /// Like [`Self::finish`], but returns the closure's panic as an error. Call it only once.
    pub fn try_finish(&mut self) -> thread::Result<T> {
        self.request_stop();
        self.thread.take().expect("joined once").join()
    }
}

impl<T> Drop for Background<T> {
    fn drop(&mut self) {
        self.request_stop();
    }
}
