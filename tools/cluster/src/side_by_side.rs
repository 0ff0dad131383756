//! Asks several machines at the same time, so that a command waits for the slowest machine and not
//! for the sum of all. A small pool of threads takes the items from a shared queue.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// Each item in progress costs a thread, a few files and a process of ssh.
const MAX_THREADS: usize = 64;

/// Runs `work` on all `items` at the same time, and returns the results in the order of the items.
///
/// This is for questions, and for changes that interrupt nobody. Restarts stay in an ordinary loop.
/// Print after it has returned, so that the lines come in the same order each time.
pub fn side_by_side<'a, I: Sync, T: Send>(
    items: &'a [I],
    work: impl Fn(&'a I) -> T + Sync,
) -> Vec<T> {
    let next = AtomicUsize::new(0);
    let take_items = || {
        let mut done = Vec::new();
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(index) else { return done };
            done.push((index, work(item)));
        }
    };
    let mut results: Vec<(usize, T)> = thread::scope(|scope| {
        let threads: Vec<_> =
            (0..items.len().min(MAX_THREADS)).map(|_| scope.spawn(take_items)).collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        joined.flat_map(|done| done.unwrap_or_else(|panic| resume_unwind(panic))).collect()
    });
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn items_are_in_progress_at_the_same_time() {
        let all_have_begun = Barrier::new(3);
        let results = side_by_side(&[1, 2, 3], |item| {
            all_have_begun.wait();
            item * 10
        });
        assert_eq!(results, [10, 20, 30]);
    }

    #[test]
    fn more_items_than_threads_keep_their_order() {
        let items: Vec<usize> = (0..3 * MAX_THREADS).collect();
        assert_eq!(side_by_side(&items, |item| *item), items);
    }
}
