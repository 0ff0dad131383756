//! The bounded buffer between the session and the reader of one watch.

use std::sync::Mutex;

use tokio::sync::Notify;

use crate::limits::WATCH_BUFFER_BYTES;
use crate::{Entry, Event, Position, Result, locked};

/// What has arrived since the reader last looked.
#[derive(Default)]
pub(crate) struct Arrived {
    /// The service has stored the watch.
    pub(crate) started: bool,
    pub(crate) events: Vec<Event>,
    /// No change before this place is missing.
    pub(crate) next: Option<Position>,
    /// Nothing more arrives. `Ok` means that the inbox was full.
    pub(crate) stopped: Option<Result<()>>,
    bytes: usize,
}

#[derive(Default)]
pub(crate) struct Inbox {
    arrived: Mutex<Arrived>,
    changed: Notify,
}

impl Inbox {
    pub(crate) fn start(&self) {
        locked(&self.arrived).started = true;
        self.changed.notify_one();
    }

    /// Returns whether the inbox is full now.
    pub(crate) fn push(&self, events: Vec<Event>, next: Position) -> bool {
        let mut arrived = locked(&self.arrived);
        arrived.bytes += events.iter().map(size).sum::<usize>();
        arrived.events.extend(events);
        arrived.next = Some(next);
        self.changed.notify_one();
        arrived.bytes > WATCH_BUFFER_BYTES
    }

    pub(crate) fn stop(&self, why: Result<()>) {
        locked(&self.arrived).stopped = Some(why);
        self.changed.notify_one();
    }

    /// Waits for arrivals. The result may be empty. Dropping the future loses nothing.
    pub(crate) async fn take(&self) -> Arrived {
        self.changed.notified().await;
        std::mem::take(&mut locked(&self.arrived))
    }
}

fn size(event: &Event) -> usize {
    let key = event.key.as_bytes().len();
    let entry = |it: &Entry| key + it.value.len() + it.readers.as_deref().map_or(0, size_of_val);
    size_of::<Event>() + key + event.new.iter().chain(&event.old).map(entry).sum::<usize>()
}
