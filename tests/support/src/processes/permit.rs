//! Limits how many clusters run at a time. Each has at least six processes, and the machine may
//! have only two cores.

use std::collections::VecDeque;
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};

/// A cluster in a test mostly waits.
const CLUSTERS_PER_CORE: usize = 2;
/// Some tests run several clusters at once.
const MIN_CLUSTERS: usize = 4;

static CLUSTERS: LazyLock<Permits> = LazyLock::new(|| {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    Permits::new(MIN_CLUSTERS.max(CLUSTERS_PER_CORE * cores))
});

/// A fixed number of permits, which are given in the order in which threads ask for them.
pub struct Permits {
    all: usize,
    threads: Mutex<Threads>,
    changed: Condvar,
}

struct Threads {
    /// One entry for each permit that is taken.
    holding: Vec<ThreadId>,
    waiting: VecDeque<ThreadId>,
}

impl Permits {
    /// Creates `all` permits.
    pub const fn new(all: usize) -> Permits {
        let threads = Threads { holding: Vec::new(), waiting: VecDeque::new() };
        Permits { all, threads: Mutex::new(threads), changed: Condvar::new() }
    }

    /// Takes `count` permits atomically. A thread that has a permit already gets more at once,
    /// because those before it in the queue may be waiting for the one that it has.
    pub fn take(&'static self, count: usize) -> Permit {
        let (me, mut threads) = (thread::current().id(), self.lock());
        if !threads.holding.contains(&me) {
            threads.waiting.push_back(me);
            let waits =
                |it: &mut Threads| it.waiting[0] != me || it.holding.len() + count > self.all;
            threads =
                self.changed.wait_while(threads, waits).unwrap_or_else(PoisonError::into_inner);
            threads.waiting.pop_front();
            self.changed.notify_all();
        }
        threads.holding.extend(std::iter::repeat_n(me, count));
        Permit { from: self, count, holder: me }
    }

    fn lock(&self) -> MutexGuard<'_, Threads> {
        self.threads.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Some permits. They are returned on drop.
pub struct Permit {
    from: &'static Permits,
    count: usize,
    holder: ThreadId,
}

impl Permit {
    /// Waits for permission to run one cluster.
    pub fn wait() -> Permit {
        CLUSTERS.take(1)
    }

    /// Takes all permits, so that no other test runs a cluster meanwhile.
    pub fn wait_for_all() -> Permit {
        CLUSTERS.take(CLUSTERS.all)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let holding = &mut self.from.lock().holding;
        for _ in 0..self.count {
            let index = holding.iter().position(|it| *it == self.holder).expect("it was taken");
            holding.swap_remove(index);
        }
        self.from.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::processes::until;

    #[test]
    fn only_a_holder_overtakes_a_thread_that_waits_for_all() {
        static TWO: Permits = Permits::new(2);
        let (first, (served, order)) = (TWO.take(1), mpsc::channel());
        thread::scope(|scope| {
            for (before, count) in [2, 1].into_iter().enumerate() {
                let served = served.clone();
                scope.spawn(move || {
                    let _permit = TWO.take(count);
                    served.send(count).unwrap();
                });
                until("it waits", || TWO.lock().waiting.len() > before);
            }
            drop(TWO.take(1));
            drop(first);
        });
        assert_eq!(Vec::from_iter(order.try_iter()), [2, 1]);
    }
}
