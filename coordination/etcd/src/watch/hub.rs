//! Follows the space while any watch needs it, and puts each event into the mailboxes it concerns.
//!
//! A watch is *attached* while it gets its events from here. The hub detaches it when its mailbox
//! is full, or when following fails. The watch then reads the history, and attaches again.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use coordination_client::{Error, Range, Revision, Revisions, Space};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::index::Index;
use crate::keys::{self, Keys};
use crate::limits::{
    FOLLOW_LINGER, MAILBOX_BYTES, MAX_WATCHES, PACING_TIMEOUT, RECENT_BYTES, RETRY_PAUSE,
    UNSEEN_BYTES,
};
use crate::locked;
use crate::messages::Event;

/// The events that a watch wants.
#[derive(Clone)]
pub(super) struct Interest {
    pub(super) key: Bytes,
    pub(super) range_end: Bytes,
    /// Whether it wants puts, and whether it wants deletes.
    pub(super) kinds: [bool; 2],
    /// The first revision.
    pub(super) from: Revision,
}

impl Interest {
    pub(super) fn keys(&self) -> Keys<'_> {
        Keys::new(&self.key, &self.range_end)
    }

    pub(super) fn wants(&self, event: &Event) -> bool {
        event.revision() >= self.from
            && self.kinds[event.kind as usize]
            && self.keys().contains(event.key())
    }
}

/// News for one watch.
pub(super) struct Delivery {
    pub(super) id: i64,
    /// `None` if the watch was detached.
    pub(super) events: Option<Vec<Arc<Event>>>,
    /// The watch now has everything up to this revision.
    pub(super) complete: Revision,
}

/// What waits for one stream.
#[derive(Default)]
pub(super) struct Mailbox {
    /// With the bytes of their events: at most [`MAILBOX_BYTES`] before the last delivery.
    deliveries: Mutex<(Vec<Delivery>, usize)>,
    pub(super) filled: Notify,
    /// Why its watches cannot go on, if the history would not show that.
    pub(super) failure: Mutex<Option<String>>,
}

struct Attached {
    id: i64,
    interest: Interest,
    mailbox: Arc<Mailbox>,
}

impl Attached {
    fn deliver(&self, events: Option<Vec<Arc<Event>>>, complete: Revision) {
        let (deliveries, bytes) = &mut *locked(&self.mailbox.deliveries);
        *bytes += events.iter().flatten().map(|event| event.size()).sum::<usize>();
        deliveries.push(Delivery { id: self.id, events, complete });
        self.mailbox.filled.notify_one();
    }
}

#[derive(Default)]
struct State {
    /// By a serial number, which is never used again.
    attached: HashMap<u64, Attached>,
    last_serial: u64,
    index: Index,
    /// Has all events after the revision `forgotten`. At most [`RECENT_BYTES`].
    recent: VecDeque<Arc<Event>>,
    recent_bytes: usize,
    forgotten: Revision,
    /// The writes of this front end whose events have not arrived.
    unseen: Vec<(Revision, OwnedSemaphorePermit)>,
}

impl State {
    fn remove(&mut self, serial: u64) -> Option<Attached> {
        self.attached.remove(&serial).inspect(|it| self.index.remove(it.interest.keys(), serial))
    }

    fn remember(&mut self, event: Arc<Event>) {
        self.recent_bytes += event.size();
        self.recent.push_back(event);
        while self.recent_bytes > RECENT_BYTES
            && let Some(oldest) = self.recent.pop_front()
        {
            self.recent_bytes -= oldest.size();
            self.forgotten = oldest.revision();
        }
    }
}

pub(crate) struct Hub {
    space: Space,
    state: Mutex<State>,
    /// The revision up to which all is delivered, or `None` while the space is not followed. It
    /// changes only while `state` is locked.
    complete: watch::Sender<Option<Revision>>,
    /// What is left of [`UNSEEN_BYTES`].
    credit: Arc<Semaphore>,
    /// One for each watch, attached or not.
    pub(super) places: Arc<Semaphore>,
}

impl Hub {
    pub(crate) fn new(space: Space) -> Hub {
        let [places, credit] = [MAX_WATCHES, UNSEEN_BYTES].map(Semaphore::new).map(Arc::new);
        Hub { space, state: Mutex::default(), complete: watch::Sender::new(None), credit, places }
    }

    /// Attaches a watch, unless it is too far behind, and returns its serial number. `current` is
    /// a recent revision of the space.
    pub(super) fn attach(
        self: &Arc<Self>,
        (id, interest): (i64, &Interest),
        mailbox: &Arc<Mailbox>,
        current: Revision,
    ) -> Option<u64> {
        let state = &mut *locked(&self.state);
        let complete = *self.complete.borrow();
        let complete = complete.unwrap_or_else(|| {
            state.forgotten = current;
            self.complete.send_replace(Some(current));
            tokio::spawn(self.clone().run(current));
            current
        });
        if interest.from <= state.forgotten {
            return None;
        }
        let watch = Attached { id, interest: interest.clone(), mailbox: mailbox.clone() };
        let first = state.recent.partition_point(|event| event.revision() < interest.from);
        let missed = state.recent.range(first..).filter(|event| interest.wants(event));
        let missed: Vec<_> = missed.cloned().collect();
        if !missed.is_empty() {
            watch.deliver(Some(missed), complete);
        }
        state.last_serial += 1;
        state.index.insert(interest.keys(), state.last_serial);
        state.attached.insert(state.last_serial, watch);
        Some(state.last_serial)
    }

    /// Delays a write that would push events out of the history before they have arrived here.
    pub(crate) async fn pace(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let credit = self.credit.clone().acquire_many_owned(bytes.min(UNSEEN_BYTES) as u32);
        timeout(PACING_TIMEOUT, credit).await.ok()?.ok()
    }

    /// Keeps a write's credit until its revision has arrived.
    pub(crate) fn await_write(&self, revision: Revision, credit: Option<OwnedSemaphorePermit>) {
        let state = &mut *locked(&self.state);
        if self.complete.borrow().is_some_and(|complete| complete < revision) {
            state.unseen.extend(credit.map(|credit| (revision, credit)));
        }
    }

    pub(crate) fn follows(&self) -> bool {
        self.complete.borrow().is_some()
    }

    pub(super) fn detach(&self, serial: u64) {
        locked(&self.state).remove(serial);
    }

    /// Empties a mailbox. Its attached watches then have everything up to the returned revision.
    pub(super) fn take(&self, mailbox: &Mailbox) -> (Vec<Delivery>, Revision) {
        let _state = locked(&self.state);
        let (deliveries, _) = std::mem::take(&mut *locked(&mailbox.deliveries));
        (deliveries, self.complete.borrow().unwrap_or(0))
    }

    /// Waits until this revision is delivered, or the space is not followed.
    pub(crate) async fn reached(&self, revision: Revision) {
        drop(self.complete.subscribe().wait_for(|at| at.is_none_or(|at| at >= revision)).await);
    }

    async fn run(self: Arc<Self>, after: Revision) {
        let mut failure = None;
        tokio::select! {
            end = self.follow(after) => match end {
                Err(error @ Error::SpaceReplaced(_)) => failure = Some(error.to_string()),
                // Each watch finds the cause when it reads the history.
                _ => sleep(RETRY_PAUSE).await,
            },
            () = self.unused() => {}
        }
        let state = &mut *locked(&self.state);
        let complete = self.complete.send_replace(None).unwrap_or(after);
        for watch in state.attached.values() {
            locked(&watch.mailbox.failure).clone_from(&failure);
            watch.deliver(None, complete);
        }
        *state = State { last_serial: state.last_serial, ..State::default() };
    }

    async fn follow(&self, after: Revision) -> Result<(), Error> {
        let mut changes = self.space.watch(Range::ALL).after(after).old().await?;
        loop {
            self.distribute(changes.next_revisions().await?);
        }
    }

    async fn unused(&self) {
        let idle_since = || {
            let state = locked(&self.state);
            state.attached.is_empty().then_some(state.last_serial)
        };
        loop {
            let before = idle_since();
            sleep(FOLLOW_LINGER).await;
            if before.is_some() && before == idle_since() {
                return;
            }
        }
    }

    fn distribute(&self, Revisions { events, complete, .. }: Revisions) {
        let state = &mut *locked(&self.state);
        let before = self.complete.send_replace(Some(complete)).unwrap_or(0);
        state.unseen.retain(|(revision, _)| *revision > complete);
        let mut concerned: BTreeMap<u64, Vec<Arc<Event>>> = BTreeMap::new();
        for event in events.into_iter().filter_map(keys::event).map(Arc::new) {
            for serial in state.index.candidates(event.key()) {
                if state.attached[&serial].interest.wants(&event) {
                    concerned.entry(serial).or_default().push(event.clone());
                }
            }
            state.remember(event);
        }
        for (serial, events) in concerned {
            let watch = &state.attached[&serial];
            if locked(&watch.mailbox.deliveries).1 <= MAILBOX_BYTES {
                watch.deliver(Some(events), complete);
            } else {
                watch.deliver(None, before);
                state.remove(serial);
            }
        }
    }
}
