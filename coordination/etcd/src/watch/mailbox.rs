//! A bounded queue of updates for each watch stream, so that a slow reader delays no other.
//!
//! Events stay here until their stream can send them. That allows load shedding: when memory is
//! short, queued events are dropped, and their watches continue from the history.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};

use coordination_client::Revision;
use tokio::sync::Notify;
use tokio::time::Instant;
use tonic::Status;

use super::memory::{Charge, Meter, SharedEvent, cost_of};
use crate::limits::{GROUP_BYTES, PICKUP_TIME, WATCH_ANSWER_BYTES};
use crate::locked;

/// Why a watch gets no further events from the hub or from a scan.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Pause {
    /// Its mailbox was full. With the stride of its last read, or 0.
    Overflow(u64),
    /// Only the history shows whether it can go on.
    Released,
    /// A scan has brought it to the present.
    CaughtUp,
}

pub(super) enum WatchUpdate {
    /// Whole revisions. Never empty.
    Events(VecDeque<SharedEvent>),
    Paused(Pause),
    /// The history begins at this revision.
    Compacted(Revision),
    Failed(Box<Status>),
    /// The text of the error. It ends all watches of the stream.
    SpaceReplaced(Arc<str>),
}

/// An update for one watch.
pub(super) struct Delivery {
    /// The watch's id. The watch drops it when it pauses or ends, which voids later deliveries.
    pub(super) ticket: Weak<i64>,
    pub(super) update: WatchUpdate,
    /// With this, the watch has everything up to this revision.
    pub(super) complete: Revision,
    charge: Option<Charge>,
}

/// Where the news of one watch go.
pub(super) struct Address {
    pub(super) ticket: Weak<i64>,
    pub(super) mailbox: Arc<Mailbox>,
}

impl Address {
    pub(super) fn is_valid(&self) -> bool {
        self.ticket.strong_count() > 0
    }

    pub(super) fn deliver(&self, update: WatchUpdate, complete: Revision) {
        let queue = &mut *locked(&self.mailbox.queue);
        // A queue that grows has up to twice the room that it uses.
        let mut bytes = 2 * size_of::<Delivery>();
        if let WatchUpdate::Events(events) = &update {
            bytes += events.capacity() * size_of::<SharedEvent>();
            queue.bytes += events.iter().map(SharedEvent::cost).sum::<usize>();
            if std::mem::take(&mut queue.is_awaited) {
                queue.safe_until = Some(Instant::now() + PICKUP_TIME);
            }
        }
        let charge = Some(self.mailbox.meter.charge(bytes));
        queue.arriving.push_back(Delivery {
            ticket: self.ticket.clone(),
            update,
            complete,
            charge,
        });
        self.mailbox.filled.notify_one();
    }
}

#[derive(Default)]
struct Queue {
    /// The stream sends these before it does anything else.
    due: VecDeque<Delivery>,
    arriving: VecDeque<Delivery>,
    /// The cost of the events in both.
    bytes: usize,
    /// Its events were taken back, and the stream has not looked since.
    was_emptied: bool,
    /// The stream has sent all events, and asks for more.
    is_awaited: bool,
    /// Such a stream gets one answer before events are taken back, so it always makes progress.
    safe_until: Option<Instant>,
}

pub(super) struct Mailbox {
    queue: Mutex<Queue>,
    meter: Arc<Meter>,
    pub(super) filled: Notify,
}

impl Mailbox {
    pub(super) fn has_room(&self, limit: usize) -> bool {
        let queue = locked(&self.queue);
        !queue.was_emptied && queue.bytes <= limit.min(self.meter.limit / 4)
    }

    /// Lets [`Self::pop`] return all that has arrived so far.
    pub(super) fn make_due(&self) {
        let queue = &mut *locked(&self.queue);
        queue.due.extend(std::mem::take(&mut queue.arriving));
        queue.was_emptied = false;
    }

    /// The next delivery that is due, or its first revisions if it is longer than an answer.
    pub(super) fn pop(&self) -> Option<Delivery> {
        let queue = &mut *locked(&self.queue);
        let Some(first) = queue.due.front_mut() else {
            queue.due.shrink_to_fit();
            queue.is_awaited = queue.bytes == 0;
            return None;
        };
        if let WatchUpdate::Events(events) = &mut first.update {
            let all = events.make_contiguous();
            let count = fitting(all);
            queue.bytes -= cost_of(&all[..count]);
            queue.safe_until = None;
            if count < events.len() {
                let complete = events[count - 1].revision();
                let update = WatchUpdate::Events(events.drain(..count).collect());
                return Some(Delivery {
                    ticket: first.ticket.clone(),
                    update,
                    complete,
                    charge: None,
                });
            }
        }
        queue.due.pop_front()
    }

    /// Drops the events. Each of their watches pauses before the first that it misses.
    fn take_back(&self) {
        let queue = &mut *locked(&self.queue);
        if queue.safe_until.is_some_and(|end| Instant::now() < end) {
            return;
        }
        let pause = if queue.bytes < GROUP_BYTES { Pause::Released } else { Pause::Overflow(0) };
        let mut paused = HashSet::new();
        for deliveries in [&mut queue.due, &mut queue.arriving] {
            deliveries.retain_mut(|delivery| {
                let WatchUpdate::Events(events) = &delivery.update else { return true };
                delivery.complete = events[0].revision() - 1;
                delivery.update = WatchUpdate::Paused(pause);
                delivery.charge = None;
                paused.insert(delivery.ticket.as_ptr())
            });
            deliveries.shrink_to_fit();
        }
        queue.bytes = 0;
        queue.was_emptied = true;
    }
}

/// How many of these events go into one answer: whole revisions, and at least one.
fn fitting(events: &[SharedEvent]) -> usize {
    let mut count = 0;
    let mut bytes = 0;
    for revision in events.chunk_by(|a, b| a.revision() == b.revision()) {
        bytes += cost_of(revision);
        if count > 0 && bytes > WATCH_ANSWER_BYTES {
            break;
        }
        count += revision.len();
    }
    count
}

/// One mailbox for each stream.
pub(super) struct Mailboxes {
    /// By their addresses.
    all: Mutex<HashMap<usize, Arc<Mailbox>>>,
    meter: Arc<Meter>,
    /// The lowest use of the meter since events were last taken back.
    lowest: AtomicUsize,
}

impl Mailboxes {
    pub(super) fn new(meter: Arc<Meter>) -> Mailboxes {
        Mailboxes { all: Mutex::default(), meter, lowest: AtomicUsize::new(0) }
    }

    pub(super) fn open(&self) -> Arc<Mailbox> {
        let meter = self.meter.clone();
        let mailbox = Arc::new(Mailbox { queue: Mutex::default(), meter, filled: Notify::new() });
        locked(&self.all).insert(Arc::as_ptr(&mailbox).addr(), mailbox.clone());
        mailbox
    }

    pub(super) fn close(&self, mailbox: &Arc<Mailbox>) {
        locked(&self.all).remove(&Arc::as_ptr(mailbox).addr());
        *locked(&mailbox.queue) = Queue { was_emptied: true, ..Queue::default() };
    }

    pub(super) fn count(&self) -> usize {
        locked(&self.all).len()
    }

    pub(super) fn count_events(&self) -> usize {
        let events = |delivery: &Delivery| match &delivery.update {
            WatchUpdate::Events(events) => events.len(),
            _ => 0,
        };
        let queued = |mailbox: &Arc<Mailbox>| {
            let queue = locked(&mailbox.queue);
            queue.due.iter().chain(&queue.arriving).map(events).sum::<usize>()
        };
        locked(&self.all).values().map(queued).sum()
    }

    pub(super) fn wake_all(&self) {
        locked(&self.all).values().for_each(|mailbox| mailbox.filled.notify_one());
    }

    /// If the meter is over its limit, empties the fullest mailboxes until a quarter is free.
    pub(super) fn make_room(&self) {
        let limit = self.meter.limit;
        let used = self.meter.used();
        // One large revision can exceed the limit for a while. Not every event searches then.
        if used <= limit.max(self.lowest.fetch_min(used, Relaxed) + limit / 16) {
            return;
        }
        let all = Vec::from_iter(locked(&self.all).values().cloned());
        let mut sized = Vec::from_iter(all.iter().map(|it| (locked(&it.queue).bytes, it)));
        sized.sort_unstable_by_key(|(bytes, _)| Reverse(*bytes));
        for (bytes, mailbox) in sized {
            // Together, such small ones take at most an eighth.
            if self.meter.used() <= limit / 4 * 3 || bytes <= limit / 8 / all.len() {
                break;
            }
            mailbox.take_back();
        }
        self.lowest.store(self.meter.used(), Relaxed);
    }
}
