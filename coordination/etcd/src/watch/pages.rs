//! Pages of the history that scans share. A span and a revision go in, and a page comes out: from
//! memory, from another scan's read, or from the cluster.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, Weak};

use coordination_client::admin::SpaceInfo;
use coordination_client::{Refusal, Revision};
use tokio::sync::{OwnedMutexGuard, Semaphore};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::history::History;
use super::hub::Interest;
use super::memory::{Charge, Meter, SharedEvent, cost_of};
use super::span::Span;
use crate::admission::Work;
use crate::context::Context;
use crate::front::persist;
use crate::keys::Keys;
use crate::limits::{
    KEPT_PAGE_BYTES, KEPT_PAGE_TIME, KEPT_PAGES, LAG_BYTES, PAGE_COST_BYTES, PAGES_IN_FLIGHT,
};
use crate::locked;

/// All events of a span after one revision, and up to another.
pub(super) struct Page {
    span: Span,
    after: Revision,
    pub(super) complete: Revision,
    /// The revision of the space when it was read.
    pub(super) newest: Revision,
    /// See [`History::stride`].
    pub(super) stride: u64,
    events: Vec<SharedEvent>,
    /// The indexes of the events, sorted by key. A *rank* is an index into this.
    by_key: Vec<usize>,
    /// The cost of the events before each rank, and of all.
    costs: Vec<usize>,
    /// With its span and its tables.
    bytes: usize,
    _charge: Charge,
}

impl Page {
    fn new(wanted: &Wanted, mut history: History, meter: &Arc<Meter>) -> Page {
        let events = history.take();
        let mut by_key = Vec::from_iter(0..events.len());
        by_key.sort_by_key(|index| events[*index].key());
        let mut costs = Vec::with_capacity(events.len() + 1);
        costs.push(0);
        for (rank, index) in by_key.iter().enumerate() {
            costs.push(costs[rank] + events[*index].cost());
        }
        let own = size_of::<Page>() + wanted.span.bytes() + 3 * size_of_val(&by_key[..]);
        Page {
            span: wanted.span.clone(),
            after: wanted.after,
            complete: history.complete(),
            newest: history.newest,
            stride: history.stride,
            bytes: own + cost_of(&events),
            events,
            by_key,
            costs,
            _charge: meter.charge(own),
        }
    }

    fn serves(&self, wanted: &Wanted) -> bool {
        (self.after..self.complete).contains(&wanted.after) && self.span.covers(&wanted.span)
    }

    pub(super) fn ranks(&self, keys: Keys<'_>) -> Range<usize> {
        let (Keys::One(first) | Keys::Span(first, _)) = keys;
        let key = |index: &usize| self.events[*index].key();
        let start = self.by_key.partition_point(|index| key(index) < first);
        start..start + self.by_key[start..].partition_point(|index| keys.contains(key(index)))
    }

    pub(super) fn cost(&self, ranks: Range<usize>) -> usize {
        self.costs[ranks.end].saturating_sub(self.costs[ranks.start])
    }

    /// The events at these ranks that a watch wants, in the order of the history.
    pub(super) fn select(&self, ranks: Range<usize>, interest: &Interest) -> VecDeque<SharedEvent> {
        if ranks.len() == self.events.len() {
            return self.events.iter().filter(|event| interest.wants(event)).cloned().collect();
        }
        let mut indexes = self.by_key[ranks].to_vec();
        indexes.sort_unstable();
        let events = indexes.into_iter().map(|index| &self.events[index]);
        events.filter(|event| interest.wants(event)).cloned().collect()
    }
}

/// What a scan asks for.
#[derive(Clone)]
pub(super) struct Wanted {
    pub(super) span: Span,
    pub(super) after: Revision,
    pub(super) newest: Revision,
    pub(super) stride: u64,
    /// Each of the scan's watches wants the whole span.
    pub(super) is_exact: bool,
}

/// Why there is no page.
pub(super) enum Miss {
    Refused(Refusal),
    Failed(Status),
    /// The next revision is large, and not all watches want the whole span.
    TooWide,
}

/// The result of a read. It is locked while the read runs.
type Outcome = tokio::sync::Mutex<Option<Arc<Page>>>;

#[derive(Default)]
struct State {
    /// With their last use, the oldest first.
    kept: VecDeque<(Instant, Arc<Page>)>,
    /// At most one for each scan.
    reading: Vec<(Wanted, Weak<Outcome>)>,
    /// The id of the space, and its first and last revision.
    space: (u64, Revision, Revision),
    /// A task runs that drops unused pages.
    expires: bool,
}

enum Source {
    Kept(Arc<Page>),
    Shared(Arc<Outcome>),
    Own(OwnedMutexGuard<Option<Arc<Page>>>),
}

pub(super) struct Pages {
    state: Arc<Mutex<State>>,
    /// One for each request that scans may have in flight.
    turns: Semaphore,
    meter: Arc<Meter>,
}

impl Pages {
    pub(super) fn new(meter: Arc<Meter>) -> Pages {
        let turns = Semaphore::new(History::width(&meter));
        Pages { state: Arc::default(), turns, meter }
    }

    /// Forgets compacted pages, and all if the space was replaced or has lost revisions.
    pub(super) fn check_space(&self, info: &SpaceInfo) {
        let state = &mut *locked(&self.state);
        let (id, oldest, revision) = state.space;
        state.space = (info.id, info.oldest, info.revision);
        if id != info.id || revision > info.revision {
            state.kept.clear();
            state.reading.clear();
        } else if oldest != info.oldest {
            state.kept.retain(|(_, page)| page.after + 1 >= info.oldest);
        }
    }

    /// The page ends after `wanted.after`, unless the history ends there.
    pub(super) async fn get(&self, context: &Context, wanted: &Wanted) -> Result<Arc<Page>, Miss> {
        loop {
            match self.source(wanted) {
                Source::Kept(page) => return Ok(page),
                Source::Shared(outcome) => {
                    let page = outcome.lock().await.clone();
                    if let Some(page) = page.filter(|page| page.serves(wanted)) {
                        return Ok(page);
                    }
                    // Its reader has not done this if it was stopped.
                    self.finish(&outcome, None);
                }
                Source::Own(mut outcome) => {
                    let page = self.read(context, wanted).await;
                    *outcome = page.as_ref().ok().cloned();
                    self.finish(OwnedMutexGuard::mutex(&outcome), outcome.clone());
                    return page;
                }
            }
        }
    }

    fn source(&self, wanted: &Wanted) -> Source {
        let state = &mut *locked(&self.state);
        if let Some(page) = state.find(wanted) {
            return Source::Kept(page);
        }
        let may_serve = |other: &Wanted| {
            let expected = other.after..=other.after + other.stride * PAGES_IN_FLIGHT as u64;
            expected.contains(&wanted.after) && other.span == wanted.span
        };
        let mut others = state.reading.iter().filter(|(other, _)| may_serve(other));
        if let Some(outcome) = others.find_map(|(_, outcome)| outcome.upgrade()) {
            return Source::Shared(outcome);
        }
        let outcome = Arc::new(Outcome::default());
        state.reading.push((wanted.clone(), Arc::downgrade(&outcome)));
        Source::Own(outcome.try_lock_owned().expect("nobody else has it yet"))
    }

    /// Reads up to the end of a revision. Each round of requests waits its turn as bulk work.
    async fn read(&self, context: &Context, wanted: &Wanted) -> Result<Arc<Page>, Miss> {
        let mut history = History::new(&wanted.span, wanted.after, wanted.newest);
        history.stride = wanted.stride;
        loop {
            let _first = self.turns.acquire().await;
            if let Some(page) = locked(&self.state).find(wanted) {
                return Ok(page);
            }
            // While other scans wait, no turn is free.
            let further = (1..history.pages_left()).map_while(|_| self.turns.try_acquire().ok());
            let further = Vec::from_iter(further);
            let _permit = persist(|| context.admit(Work::LargeRead)).await.map_err(Miss::Failed)?;
            // One page never waits for memory, which the slow reader of a long list may hold.
            let mut memory = context.front.budget.bulk.charge(PAGE_COST_BYTES);
            let width = 1 + further.iter().take_while(|_| memory.try_grow(PAGE_COST_BYTES)).count();
            history.read(context, width).await.map_err(Miss::Failed)?.map_err(Miss::Refused)?;
            if history.complete() > wanted.after || history.is_at_end {
                return Ok(Arc::new(Page::new(wanted, history, &self.meter)));
            }
            if !wanted.is_exact && history.bytes > LAG_BYTES {
                return Err(Miss::TooWide);
            }
        }
    }

    /// Ends a read, and keeps its page unless the space was replaced meanwhile.
    fn finish(&self, outcome: &Arc<Outcome>, page: Option<Arc<Page>>) {
        let state = &mut *locked(&self.state);
        let own = state.reading.iter().position(|(_, it)| it.as_ptr() == Arc::as_ptr(outcome));
        let Some(own) = own else { return };
        state.reading.swap_remove(own);
        let limit = KEPT_PAGE_BYTES.min(self.meter.limit / 2);
        let Some(page) = page.filter(|it| it.complete > it.after && it.bytes <= limit) else {
            return;
        };
        state.kept.retain(|(_, other)| !Arc::ptr_eq(other, &page));
        state.kept.push_back((Instant::now(), page));
        let mut bytes: usize = state.kept.iter().map(|(_, page)| page.bytes).sum();
        while (bytes > limit || state.kept.len() > KEPT_PAGES)
            && let Some((_, oldest)) = state.kept.pop_front()
        {
            bytes -= oldest.bytes;
        }
        if !std::mem::replace(&mut state.expires, true) {
            tokio::spawn(expire(self.state.clone()));
        }
    }
}

impl State {
    /// The page that leads furthest. So scans from different revisions soon ask for the same.
    fn find(&mut self, wanted: &Wanted) -> Option<Arc<Page>> {
        let fitting = self.kept.iter().enumerate().filter(|(_, (_, page))| page.serves(wanted));
        let (index, _) = fitting.max_by_key(|(_, (_, page))| page.complete)?;
        let (_, page) = self.kept.remove(index)?;
        self.kept.push_back((Instant::now(), page.clone()));
        Some(page)
    }
}

async fn expire(state: Arc<Mutex<State>>) {
    loop {
        sleep(KEPT_PAGE_TIME / 4).await;
        let mut state = locked(&state);
        state.kept.retain(|(used, _)| used.elapsed() < KEPT_PAGE_TIME);
        if state.kept.is_empty() {
            state.expires = false;
            return;
        }
    }
}
