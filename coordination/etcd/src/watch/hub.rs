//! The follower's events go in, and each goes into the mailboxes that it concerns.
//!
//! A watch is *attached* while it gets its events from here. The hub detaches it when its mailbox
//! is full, or when following fails. The watch then catches up in a scan, and attaches again.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use coordination_client::Revision;
use coordination_client::admin::SpaceInfo;
use coordination_client::calls::Revisions;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;
use tokio::time::sleep;

use super::filter::Filter;
use super::follower;
use super::index::Index;
use super::live::LiveRanges;
use super::mailbox::{Address, Mailbox, Mailboxes, Pause, WatchUpdate};
use super::memory::{Meter, SharedEvent};
use super::pages::Pages;
use super::scans::Waiting;
use crate::budget::Share;
use crate::context::Context;
use crate::front::Front;
use crate::keys::{self, Keys};
use crate::limits::{FOLLOW_LINGER, MAILBOX_BYTES, RECENT_BYTES};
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
    pub(super) prev_kv: bool,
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

struct Attached {
    interest: Interest,
    address: Address,
    /// It has everything up to this revision, even if the hub has not come so far.
    ahead: Revision,
    /// The stride with which the follower last read its history.
    stride: u64,
}

/// A copy of an attached watch, for a follower that has fallen behind.
pub(super) struct Lagging {
    pub(super) serial: u64,
    pub(super) interest: Interest,
    /// It lacks nothing up to this revision.
    pub(super) complete: Revision,
    pub(super) stride: u64,
}

impl Lagging {
    pub(super) fn range(&self) -> [&[u8]; 2] {
        [&self.interest.key, &self.interest.range_end]
    }
}

impl Attached {
    /// Up to where it lacks nothing, if all watches have everything up to `all`.
    fn complete(&self, all: Revision) -> Revision {
        all.max(self.ahead).max(self.interest.from - 1)
    }

    fn deliver(&self, update: WatchUpdate, complete: Revision) {
        self.address.deliver(update, complete.max(self.ahead));
    }
}

#[derive(Default)]
struct State {
    /// By a serial number, which is never used again.
    attached: HashMap<u64, Attached>,
    last_serial: u64,
    index: Index,
    /// Has all events of the filter after the revision `forgotten`. At most [`RECENT_BYTES`].
    recent: VecDeque<SharedEvent>,
    recent_bytes: usize,
    forgotten: Revision,
    /// `recent` may lack events outside the filter.
    is_filtered: bool,
}

impl State {
    fn remove(&mut self, serial: u64) -> Option<Attached> {
        self.attached.remove(&serial).inspect(|it| self.index.remove(it.interest.keys(), serial))
    }

    /// Hands the events after `revisions.start` and up to `revisions.end` to the chosen watches.
    fn deliver(
        &mut self,
        events: &[SharedEvent],
        revisions: Range<Revision>,
        chosen: impl Fn(u64) -> bool,
        meter: &Meter,
    ) {
        // Many watches of many events take memory, although they share the events.
        let mut copies_left = meter.limit / 8 / size_of::<SharedEvent>();
        // `None` for a watch that has to catch up later.
        let mut concerned: BTreeMap<u64, Option<VecDeque<SharedEvent>>> = BTreeMap::new();
        for event in events {
            for serial in self.index.candidates(event.key()).filter(|serial| chosen(*serial)) {
                let watch = &self.attached[&serial];
                if event.revision() > watch.ahead && watch.interest.wants(event) {
                    let list = concerned.entry(serial).or_insert(Some(VecDeque::new()));
                    if let Some(dropped) = list.take_if(|_| copies_left == 0) {
                        copies_left += dropped.len();
                    } else if let Some(list) = list {
                        list.push_back(event.clone());
                        copies_left -= 1;
                    }
                }
            }
        }
        for (serial, events) in concerned {
            let watch = &self.attached[&serial];
            if let Some(events) = events.filter(|_| watch.address.mailbox.has_room(MAILBOX_BYTES)) {
                watch.deliver(WatchUpdate::Events(events), revisions.end);
            } else {
                watch.deliver(WatchUpdate::Paused(Pause::Overflow(0)), revisions.start);
                self.remove(serial);
            }
        }
    }

    fn forget_recent(&mut self, complete: Revision) {
        self.recent = VecDeque::new();
        self.recent_bytes = 0;
        self.forgotten = complete;
        self.is_filtered = false;
    }

    fn remember(&mut self, event: SharedEvent, meter: &Meter) {
        self.recent_bytes += event.cost();
        self.recent.push_back(event);
        while self.recent_bytes > RECENT_BYTES.min(meter.limit / 8)
            && let Some(oldest) = self.recent.pop_front()
        {
            self.recent_bytes -= oldest.cost();
            self.forgotten = oldest.revision();
        }
    }
}

pub(crate) struct Hub {
    state: Mutex<State>,
    /// The revision up to which all is delivered, or `None` while the space is not followed. It
    /// changes only while `state` is locked.
    complete: watch::Sender<Option<Revision>>,
    /// Covers all attached watches. It changes only while `state` is locked.
    pub(super) filter: watch::Sender<Filter>,
    /// The highest revision that a call has waited for.
    pub(super) awaited: watch::Sender<Revision>,
    pub(super) live: LiveRanges,
    /// The memory of the watches themselves.
    pub(super) watches: Arc<Meter>,
    /// That of all events. Kept pages take up to half of it, and recent events an eighth.
    pub(super) events: Arc<Meter>,
    pub(super) mailboxes: Mailboxes,
    pub(super) pages: Pages,
    pub(super) waiting: Waiting,
    pub(crate) history_reads: Counter,
}

/// Those of waiting locks count too.
pub(crate) struct WatchCounts {
    pub(crate) streams: u64,
    pub(crate) all: u64,
    /// The watches that read the history.
    pub(crate) behind: u64,
}

impl Hub {
    /// It leaves an eighth of the share to other streams.
    pub(crate) fn new(share: &Share) -> Hub {
        let events = Meter::new(share, share.limit() / 2);
        Hub {
            state: Mutex::default(),
            complete: watch::Sender::new(None),
            filter: watch::Sender::default(),
            awaited: watch::Sender::new(0),
            live: LiveRanges::default(),
            watches: Meter::new(share, share.limit() / 8 * 3),
            mailboxes: Mailboxes::new(events.clone()),
            pages: Pages::new(events.clone()),
            events,
            waiting: Waiting::default(),
            history_reads: Counter::default(),
        }
    }

    pub(crate) fn counts(&self) -> WatchCounts {
        let all = self.live.count_watches() as u64;
        let behind = all.saturating_sub(locked(&self.state).attached.len() as u64);
        WatchCounts { streams: self.mailboxes.count() as u64, all, behind }
    }

    pub(crate) fn pending_events(&self) -> u64 {
        self.mailboxes.count_events() as u64
    }

    /// The revision up to which all is delivered.
    pub(super) fn complete(&self) -> Revision {
        self.complete.borrow().unwrap_or(0)
    }

    /// Lets each stream check its watches against a new policy.
    pub(crate) fn wake_all(&self) {
        self.mailboxes.wake_all();
    }

    /// Takes note of the space. The calls come in the order of their reads.
    pub(crate) fn check_space(&self, info: &SpaceInfo) {
        self.pages.check_space(info);
    }

    /// A watch that has this revision can attach. `None` while the space is not followed.
    pub(super) fn forgotten(&self) -> Option<Revision> {
        let state = locked(&self.state);
        self.complete.borrow().is_some().then_some(state.forgotten)
    }

    pub(super) fn detach(&self, serial: u64) {
        locked(&self.state).remove(serial);
    }

    /// Makes a mailbox's deliveries due. With them, its attached watches have everything up to the
    /// returned revision.
    pub(super) fn make_due(&self, mailbox: &Mailbox) -> Revision {
        let _state = locked(&self.state);
        mailbox.make_due();
        self.complete.borrow().unwrap_or(0)
    }

    /// Waits until this revision is delivered, or the space is not followed.
    pub(crate) async fn reached(&self, revision: Revision) {
        if self.complete.borrow().is_some_and(|complete| complete < revision) {
            self.awaited.send_if_modified(|awaited| {
                let is_later = *awaited < revision;
                *awaited = revision.max(*awaited);
                is_later
            });
        }
        drop(self.complete.subscribe().wait_for(|at| at.is_none_or(|at| at >= revision)).await);
    }

    /// Detaches all watches, because the follower has ended.
    pub(super) fn stop(&self, failure: Option<String>) {
        let state = &mut *locked(&self.state);
        let complete = self.complete.send_replace(None).unwrap_or(0);
        let failure = failure.map(Arc::<str>::from);
        for watch in state.attached.values() {
            let update = failure
                .clone()
                .map_or(WatchUpdate::Paused(Pause::Released), WatchUpdate::SpaceReplaced);
            watch.deliver(update, complete);
        }
        self.filter.send_replace(Filter::default());
        self.awaited.send_replace(0);
        *state = State { last_serial: state.last_serial, ..State::default() };
    }

    /// Returns once no watch has been attached for a while.
    pub(super) async fn unused(&self) {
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

    /// Delivers the next revisions of the whole space. Returns their bytes.
    pub(super) fn distribute(&self, next: Revisions) -> usize {
        self.advance(&mut locked(&self.state), next)
    }

    /// The same for the events of a filter. Delivers nothing if a watch needs more by now.
    pub(super) fn distribute_filtered(&self, next: Revisions, filter: &Filter) -> Option<usize> {
        let state = &mut *locked(&self.state);
        let is_current = *self.filter.borrow() == *filter;
        state.is_filtered = true;
        let bytes = is_current.then(|| self.advance(state, next))?;
        if let Some(narrowed) = self.live.filter_after(bytes).filter(|new| new != filter) {
            // Other neighbours may be joined now, and the keys between those were not fetched.
            if !filter.covers(&narrowed) {
                state.forget_recent(self.complete());
            }
            self.filter.send_replace(narrowed);
        }
        Some(bytes)
    }

    fn advance(&self, state: &mut State, Revisions { events, complete, .. }: Revisions) -> usize {
        let before = self.complete.send_replace(Some(complete)).unwrap_or(0);
        let bytes = events.iter().map(change_bytes).sum();
        let events = events.into_iter().filter_map(keys::event);
        let events = Vec::from_iter(events.map(|event| self.events.share(event)));
        state.deliver(&events, before..complete, |_| true, &self.events);
        events.into_iter().for_each(|event| state.remember(event, &self.events));
        self.mailboxes.make_room();
        bytes
    }

    /// The attached watches that lack revisions up to `current`.
    pub(super) fn lagging(&self, current: Revision) -> Vec<Lagging> {
        let state = locked(&self.state);
        let all = self.complete.borrow().unwrap_or(0);
        let behind = state.attached.iter().filter(|(_, watch)| watch.complete(all) < current);
        let lagging = |(&serial, watch): (&u64, &Attached)| {
            let (interest, stride) = (watch.interest.clone(), watch.stride);
            Lagging { serial, interest, complete: watch.complete(all), stride }
        };
        behind.map(lagging).collect()
    }

    /// Delivers all that these watches lack up to `complete`, ahead of the others.
    pub(super) fn distribute_to(
        &self,
        group: &[Lagging],
        events: Vec<SharedEvent>,
        complete: Revision,
        stride: u64,
    ) {
        let state = &mut *locked(&self.state);
        let serials = HashSet::<u64>::from_iter(group.iter().map(|watch| watch.serial));
        let before = self.complete.borrow().unwrap_or(0);
        state.deliver(&events, before..complete, |serial| serials.contains(&serial), &self.events);
        for serial in &serials {
            if let Some(watch) = state.attached.get_mut(serial) {
                (watch.ahead, watch.stride) = (watch.ahead.max(complete), stride);
            }
        }
    }

    /// Leaves it to a watch to read the history.
    pub(super) fn release(&self, serial: u64) {
        let state = &mut *locked(&self.state);
        if let Some(watch) = state.remove(serial) {
            watch
                .deliver(WatchUpdate::Paused(Pause::Released), self.complete.borrow().unwrap_or(0));
        }
    }

    /// Passes over the revisions up to `current` that no watch lacks. Returns how far it has come.
    pub(super) fn skip_towards(&self, current: Revision) -> Revision {
        let state = &mut *locked(&self.state);
        let before = self.complete.borrow().unwrap_or(0);
        let each = state.attached.values().map(|watch| watch.complete(before));
        let complete = each.fold(current, Revision::min).max(before);
        state.forget_recent(complete);
        self.complete.send_replace(Some(complete));
        complete
    }
}

fn change_bytes(change: &coordination_client::Event) -> usize {
    let values = change.new.iter().chain(&change.old).map(|entry| entry.value.len());
    size_of::<Event>() + change.key.as_bytes().len() + values.sum::<usize>()
}

/// Attaches a watch, unless it is too far behind, and returns its serial number. `current` is a
/// recent revision of the space. At most `searched` recent events may be new to the watch.
pub(super) fn attach(
    front: &Arc<Front>,
    interest: &Interest,
    address: Address,
    current: Revision,
    searched: usize,
) -> Option<u64> {
    let state = &mut *locked(&front.hub.state);
    if front.hub.filter.send_if_modified(|filter| filter.add(interest)) && state.is_filtered {
        state.forget_recent(front.hub.complete());
    }
    let complete = *front.hub.complete.borrow();
    let complete = complete.unwrap_or_else(|| {
        state.forgotten = current;
        front.hub.complete.send_replace(Some(current));
        tokio::spawn(follower::run(Context::own_work(front.clone())));
        current
    });
    let first = state.recent.partition_point(|event| event.revision() < interest.from);
    if interest.from <= state.forgotten || state.recent.len() - first > searched {
        return None;
    }
    let missed = state.recent.range(first..).filter(|event| interest.wants(event));
    let missed = VecDeque::from_iter(missed.cloned());
    if !missed.is_empty() {
        if !address.mailbox.has_room(MAILBOX_BYTES) {
            return None;
        }
        address.deliver(WatchUpdate::Events(missed), complete);
        front.hub.mailboxes.make_room();
    }
    let watch = Attached { interest: interest.clone(), address, ahead: 0, stride: 0 };
    state.last_serial += 1;
    state.index.insert(watch.interest.keys(), state.last_serial);
    state.attached.insert(state.last_serial, watch);
    Some(state.last_serial)
}
