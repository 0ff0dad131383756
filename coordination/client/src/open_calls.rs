//! Keeps a call that its program does not poll from holding up the others (S15).
//!
//! Each caller polls its own call, until one has to wait for another. Then one task takes over all
//! of them, and the later ones too, until none is left. Several tasks would lose their order.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio::task::unconstrained;

use crate::driver::Driver;
use crate::{BoxFuture, Error, Result, Trail, locked};

/// The program's open calls bound it.
#[derive(Default)]
pub(crate) struct OpenCalls {
    /// Those that their callers poll, by arrival.
    with_callers: BTreeMap<u64, Arc<Call>>,
    arrivals: u64,
    /// Present while the task runs.
    task: Option<mpsc::UnboundedSender<Arc<Call>>>,
}

struct Call {
    work: Mutex<Option<BoxFuture<()>>>,
    is_handed_over: AtomicBool,
}

impl Call {
    /// Returns whether it is unfinished, and still with its caller.
    fn poll_as_caller(&self, context: &mut Context) -> bool {
        if self.is_handed_over.load(Ordering::Relaxed) {
            return false;
        }
        let mut work = locked(&self.work);
        work.take_if(|work| work.as_mut().poll(context).is_ready());
        work.is_some()
    }
}

impl OpenCalls {
    fn add(&mut self, call: Arc<Call>) -> u64 {
        self.arrivals += 1;
        match &self.task {
            Some(task) if task.send(call.clone()).is_ok() => {
                call.is_handed_over.store(true, Ordering::Relaxed);
            }
            _ => drop(self.with_callers.insert(self.arrivals, call)),
        }
        self.arrivals
    }
}

/// Removes a call when its caller has the result, or gives up.
struct Listed<'a> {
    calls: &'a Mutex<OpenCalls>,
    number: u64,
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        let _dropped_outside_the_lock = locked(self.calls).with_callers.remove(&self.number);
    }
}

/// Unlike `select!`, this polls the work even if the task has used up its budget.
async fn answer<T, F: Future<Output = T>>(work: impl FnOnce() -> F, mut to: oneshot::Sender<T>) {
    let mut work = pin!(work());
    let result = poll_fn(|context| match to.poll_closed(context) {
        Poll::Ready(()) => Poll::Ready(None),
        Poll::Pending => work.as_mut().poll(context).map(Some),
    });
    if let Some(result) = result.await {
        let _ = to.send(result);
    }
}

impl Driver {
    /// Runs a call that keeps the program's order. Dropping the future ends it.
    pub(crate) async fn in_order<
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    >(
        self: &Arc<Self>,
        work: impl FnOnce() -> F + Send + 'static,
    ) -> Result<T> {
        let (caller, result) = oneshot::channel();
        let work: BoxFuture<()> = Box::pin(Trail::current().follow(answer(work, caller)));
        let call = Arc::new(Call { work: Mutex::new(Some(work)), is_handed_over: false.into() });
        let calls = &self.switching.open_calls;
        // It is weak, so that the caller gets an error if the runtime drops the task.
        let own = Arc::downgrade(&call);
        let _listed = Listed { calls, number: locked(calls).add(call) };
        let mut result = pin!(unconstrained(result));
        let result = poll_fn(|context| {
            let is_open = own.upgrade().is_some_and(|call| call.poll_as_caller(context));
            if is_open && (self.transport.is_blocked() || self.switching.has_late_calls()) {
                self.hand_over_calls();
            }
            result.as_mut().poll(context)
        });
        result.await.unwrap_or(Err(Error::Unknown))
    }

    fn hand_over_calls(self: &Arc<Self>) {
        let mut calls = locked(&self.switching.open_calls);
        if calls.with_callers.is_empty() {
            return;
        }
        let (task, arrivals) = mpsc::unbounded_channel();
        calls.task = Some(task);
        for call in std::mem::take(&mut calls.with_callers).into_values() {
            calls.add(call);
        }
        drop(calls);
        // A budget would put off some calls, and let later ones pass.
        self.runtime.spawn(unconstrained(self.clone().run_calls(arrivals)));
    }

    async fn run_calls(self: Arc<Self>, mut arrivals: mpsc::UnboundedReceiver<Arc<Call>>) {
        let mut running = FuturesUnordered::new();
        loop {
            if running.is_empty() {
                let mut calls = locked(&self.switching.open_calls);
                if arrivals.is_empty() {
                    calls.task = None;
                    return;
                }
            }
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                Some(call) = arrivals.recv() => running.extend(locked(&call.work).take()),
            }
        }
    }
}
