//! Chooses the threads of connections and calls. Their tasks go in, and run to their end.
//!
//! Waking another thread takes longer than a small request. So all tasks run *at home*, on the
//! runtime that has started the front end, while one core is enough. When the process fills a core,
//! they move to *helper* threads, and they come back when the load falls. The connection to the
//! cluster, the timers and the polling of sockets always stay at home.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::task::{Context, Poll};
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use nix::time::ClockId;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::limits::{BUSY_PERCENT, HELPER_STACK_BYTES, LOAD_INTERVAL, MAX_HELPER_THREADS};

type Task = BoxFuture<'static, ()>;

#[derive(Clone)]
pub(super) struct Cores(Arc<State>);

/// While it lives, tasks may run on helpers. It must be dropped before the runtime at home.
pub(super) struct HelperGuard(Cores);

struct State {
    home: Handle,
    cores: usize,
    /// Started when they are first needed. `None` if the system has refused that.
    helpers: OnceLock<Option<Runtime>>,
    /// Whether tasks belong on the helpers.
    is_busy: AtomicBool,
    load: Mutex<Load>,
    /// A helper holds this while it polls a task, because a timer panics once its runtime is gone.
    is_stopped: RwLock<bool>,
}

/// The beginning of the interval that is being measured.
struct Load {
    at: Instant,
    cpu_time: Duration,
}

impl Load {
    /// Whether the process has filled a core. `None` until the interval is over.
    fn measure(&mut self, at: Instant, cpu_time: impl FnOnce() -> Duration) -> Option<bool> {
        let length = at.checked_duration_since(self.at).filter(|it| *it >= LOAD_INTERVAL)?;
        let before = std::mem::replace(self, Load { at, cpu_time: cpu_time() });
        Some(self.cpu_time.saturating_sub(before.cpu_time) * 100 >= length * BUSY_PERCENT)
    }
}

fn cpu_time() -> Duration {
    ClockId::CLOCK_PROCESS_CPUTIME_ID.now().map_or(Duration::ZERO, Duration::from)
}

impl Cores {
    /// The current runtime becomes home.
    pub(super) fn new() -> (Cores, HelperGuard) {
        Cores::with_count(available_parallelism().map_or(1, usize::from))
    }

    fn with_count(cores: usize) -> (Cores, HelperGuard) {
        let load = Mutex::new(Load { at: Instant::now(), cpu_time: cpu_time() });
        let (home, (helpers, is_busy, is_stopped)) = (Handle::current(), Default::default());
        let cores = Cores(Arc::new(State { home, cores, helpers, is_busy, load, is_stopped }));
        (cores.clone(), HelperGuard(cores))
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.clone().run(Box::pin(task), self.0.is_busy.load(Ordering::Relaxed));
    }

    /// Runs a task in one place, until it ends or belongs in the other.
    fn run(self, mut task: Task, on_helper: bool) {
        let helpers = self.0.helpers.get().and_then(Option::as_ref).filter(|_| on_helper);
        let (runtime, on_helper) =
            (helpers.map_or(&self.0.home, Runtime::handle), helpers.is_some());
        let cores = self.clone();
        runtime.spawn(async move {
            if poll_fn(|context| cores.0.poll(&mut task, on_helper, context)).await {
                cores.run(task, !on_helper);
            }
        });
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Cores {
    fn execute(&self, task: F) {
        self.spawn(task);
    }
}

impl State {
    /// Ready with true if the task has to move, and with false at its end.
    fn poll(&self, task: &mut Task, on_helper: bool, context: &mut Context<'_>) -> Poll<bool> {
        self.measure();
        let lock = || self.is_stopped.read().unwrap_or_else(PoisonError::into_inner);
        let held = self.is_busy.load(Ordering::Relaxed).then(lock).filter(|stopped| !**stopped);
        if held.is_some() != on_helper {
            return Poll::Ready(true);
        }
        let _home = on_helper.then(|| self.home.enter());
        task.as_mut().poll(context).map(|()| false)
    }

    /// Running tasks do this, so an idle front end needs no timer for it.
    fn measure(&self) {
        if self.cores > 1
            && let Ok(mut load) = self.load.try_lock()
            && let Some(is_full) = load.measure(Instant::now(), cpu_time)
        {
            self.set_busy(is_full);
        }
    }

    fn set_busy(&self, is_full: bool) {
        let start = || {
            let mut helpers = Builder::new_multi_thread();
            helpers.worker_threads(self.cores.min(MAX_HELPER_THREADS)).thread_name("etcd-helper");
            helpers.thread_stack_size(HELPER_STACK_BYTES);
            // tokio panics if the system refuses a thread.
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| helpers.build())).ok()?.ok()
        };
        let is_busy = is_full && self.helpers.get_or_init(start).is_some();
        self.is_busy.store(is_busy, Ordering::Relaxed);
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // A task may drop this, and must not wait for threads.
        self.helpers.take().flatten().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Drop for HelperGuard {
    fn drop(&mut self) {
        *self.0.0.is_stopped.write().unwrap_or_else(PoisonError::into_inner) = true;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread::{self, ThreadId};

    use tokio::sync::{mpsc, oneshot};

    use super::*;
    use crate::locked;

    /// Two cores that measure nothing, so that the test decides whether they are busy.
    fn two_cores() -> (Cores, HelperGuard) {
        let (cores, guard) = Cores::with_count(2);
        locked(&cores.0.load).at += Duration::from_secs(3600);
        (cores, guard)
    }

    /// Starts a long task. The result asks it for its thread.
    fn reporter(cores: &Cores) -> impl AsyncFn() -> ThreadId + use<> {
        let (ask, mut asked) = mpsc::unbounded_channel::<oneshot::Sender<ThreadId>>();
        cores.spawn(async move {
            while let Some(answer) = asked.recv().await {
                tokio::task::yield_now().await;
                // The helpers have no timers of their own.
                tokio::time::sleep(Duration::ZERO).await;
                answer.send(thread::current().id()).unwrap();
            }
        });
        async move || {
            let (answer, thread) = oneshot::channel();
            ask.send(answer).unwrap();
            thread.await.unwrap()
        }
    }

    #[test]
    fn only_a_full_core_over_a_whole_interval_is_busy() {
        let (start, interval) = (Instant::now(), LOAD_INTERVAL);
        let mut load = Load { at: start, cpu_time: Duration::ZERO };
        assert_eq!(load.measure(start + interval / 2, || interval / 2), None);
        assert_eq!(load.measure(start + interval, || interval), Some(true));
        assert_eq!(load.measure(start + interval * 2, || interval * 3 / 2), Some(false));
        assert_eq!(load.measure(start + interval * 3, || interval * 4), Some(true));
        // The first request after a pause.
        assert_eq!(load.measure(start + interval * 100, || interval * 5), Some(false));
    }

    #[tokio::test]
    async fn a_task_leaves_home_only_while_the_process_is_busy() {
        let ((cores, guard), home) = (two_cores(), thread::current().id());
        let thread = reporter(&cores);
        assert_eq!(thread().await, home);
        assert!(cores.0.helpers.get().is_none());
        for is_busy in [true, false, true] {
            cores.0.set_busy(is_busy);
            assert_eq!(thread().await != home, is_busy);
        }
        drop(guard);
        assert_eq!(thread().await, home);
        assert_eq!(reporter(&cores)().await, home);
    }

    #[tokio::test]
    async fn busy_tasks_run_at_the_same_time() {
        let (cores, _guard) = two_cores();
        cores.0.set_busy(true);
        let (both, (done, mut ended)) = (Arc::new(Barrier::new(2)), mpsc::unbounded_channel());
        for _ in 0..2 {
            let (both, done) = (both.clone(), done.clone());
            cores.spawn(async move {
                both.wait();
                done.send(thread::current().id()).unwrap();
            });
        }
        assert_ne!(ended.recv().await, ended.recv().await);
    }
}
