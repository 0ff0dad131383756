//! Counts what watches hold against the front end's budget.

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use crate::budget::{Held, Share};
use crate::limits::{EVENT_COST_BYTES, METER_STEP_BYTES};
use crate::locked;
use crate::messages::Event;

/// A part of a share, for many small things.
pub(super) struct Meter {
    pub(super) limit: usize,
    used: AtomicUsize,
    /// `used`, rounded up to [`METER_STEP_BYTES`].
    held: Mutex<Held>,
}

impl Meter {
    pub(super) fn new(share: &Share, limit: usize) -> Arc<Meter> {
        Arc::new(Meter { limit, used: AtomicUsize::new(0), held: Mutex::new(share.charge(0)) })
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(SeqCst)
    }

    /// Counts bytes that exist already, even beyond the limit.
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        let before = self.used.fetch_add(bytes, SeqCst);
        self.report(before, before + bytes);
        Charge { meter: self.clone(), bytes }
    }

    pub(super) fn try_charge(self: &Arc<Self>, bytes: usize) -> Option<Charge> {
        let charge = self.charge(bytes);
        (self.used() <= self.limit).then_some(charge)
    }

    pub(super) fn share(self: &Arc<Self>, event: Event) -> SharedEvent {
        let charge = self.charge(event.size() + EVENT_COST_BYTES);
        SharedEvent(Arc::new((event, charge)))
    }

    fn report(&self, before: usize, after: usize) {
        if before.div_ceil(METER_STEP_BYTES) != after.div_ceil(METER_STEP_BYTES) {
            let mut held = locked(&self.held);
            held.resize(self.used().next_multiple_of(METER_STEP_BYTES));
        }
    }
}

/// Dropping it gives the bytes back.
pub(super) struct Charge {
    meter: Arc<Meter>,
    bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let before = self.meter.used.fetch_sub(self.bytes, SeqCst);
        self.meter.report(before, before - self.bytes);
    }
}

/// It counts once, however many pages and mailboxes have it.
#[derive(Clone)]
pub(super) struct SharedEvent(Arc<(Event, Charge)>);

impl SharedEvent {
    pub(super) fn cost(&self) -> usize {
        self.0.1.bytes
    }
}

impl Deref for SharedEvent {
    type Target = Event;

    fn deref(&self) -> &Event {
        &self.0.0
    }
}

pub(super) fn cost_of(events: &[SharedEvent]) -> usize {
    events.iter().map(SharedEvent::cost).sum()
}
