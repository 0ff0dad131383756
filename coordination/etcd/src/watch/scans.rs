//! Watches that are behind go in, from all streams. Their events go into their mailboxes.
//!
//! A server examines every change to find those of a range. So watches share a *scan*, which reads
//! one span that covers them all. A scan never waits for a stream: a watch whose mailbox is full
//! leaves it, and later follows through the pages that are kept.
//!
//! Scans begin in *waves*, with a rest between them. Go's client resumes its watches one by one,
//! and without the rest each would get a scan of its own.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use coordination_client::{Refusal, Revision};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use super::hub::{Hub, Interest};
use super::mailbox::{Address, Pause, WatchUpdate};
use super::pages::{Miss, Page, Wanted};
use super::span::Span;
use crate::context::Context;
use crate::errors::{UNEXPECTED, refused};
use crate::front::Front;
use crate::limits::{
    GROUP_BYTES, NEAR_REVISIONS, SCAN_AHEAD_BYTES, SCAN_DISTANCE_RATIO, SCAN_SPLITS, SCAN_STEP,
    WAVE_REST_RATIO, WAVE_TIME,
};
use crate::locked;

/// A watch in a scan.
pub(super) struct Reader {
    /// Everything before its `from` is delivered.
    pub(super) interest: Interest,
    pub(super) address: Address,
    /// The highest revision that it or its stream has seen.
    pub(super) newest: Revision,
}

impl Reader {
    fn wish(&self) -> (&[u8], &[u8], bool) {
        (&self.interest.key, &self.interest.range_end, self.interest.prev_kv)
    }
}

/// The watches of the next wave. `None` while no task starts waves.
#[derive(Default)]
pub(super) struct Waiting(Mutex<Option<Vec<Reader>>>);

/// A wave lasts while a scan holds this.
type Wave = watch::Receiver<()>;

pub(super) fn join_next_wave(front: &Arc<Front>, reader: Reader) {
    let mut waiting = locked(&front.hub.waiting.0);
    if waiting.is_none() {
        tokio::spawn(run_waves(front.clone()));
    }
    let readers = waiting.get_or_insert_default();
    if readers.len() == readers.capacity() {
        readers.retain(|reader| reader.address.is_valid());
        readers.reserve(readers.len());
    }
    readers.push(reader);
}

async fn run_waves(front: Arc<Front>) {
    let next = || {
        let mut waiting = locked(&front.hub.waiting.0);
        waiting.take_if(|readers| readers.is_empty());
        waiting.as_mut().map(std::mem::take)
    };
    while let Some(readers) = next() {
        let began = Instant::now();
        let (scans, wave) = watch::channel(());
        start(&front, readers, 0, Some(wave));
        let _ = timeout(WAVE_TIME, scans.closed()).await;
        sleep(WAVE_TIME.min(began.elapsed() * WAVE_REST_RATIO)).await;
    }
}

/// Starts scans at once. No watch shares one with a watch that is many times as far behind.
pub(super) fn start(front: &Arc<Front>, readers: Vec<Reader>, stride: u64, wave: Option<Wave>) {
    let newest = readers.iter().map(|reader| reader.newest).max().unwrap_or(0);
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for reader in readers {
        let distance = newest.saturating_sub(reader.interest.from) / NEAR_REVISIONS;
        groups.entry(distance.checked_ilog(SCAN_DISTANCE_RATIO)).or_default().push(reader);
    }
    for mut readers in groups.into_values() {
        readers.sort_by(|a, b| a.wish().cmp(&b.wish()));
        // A4: a watch gets only the events of its own range, and its stream checks its right.
        let context = Context::own_work(front.clone());
        Scan { context, readers, newest, stride, splits: 0, wave: wave.clone() }.spawn();
    }
}

struct Scan {
    context: Context,
    /// Sorted by their wishes.
    readers: Vec<Reader>,
    newest: Revision,
    stride: u64,
    splits: u32,
    wave: Option<Wave>,
}

impl Scan {
    fn spawn(self) {
        let front = self.context.front.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = self.run() => {}
                () = front.stop() => {}
            }
        });
    }

    fn hub(&self) -> &Hub {
        &self.context.front.hub
    }

    async fn run(mut self) {
        let mut goal = None;
        while let Some(wanted) = self.wanted() {
            let page = match self.hub().pages.get(&self.context, &wanted).await {
                Ok(page) => page,
                Err(miss) => {
                    self.handle_miss(&wanted, miss);
                    continue;
                }
            };
            self.newest = self.newest.max(page.newest);
            self.stride = page.stride;
            self.deliver(&page).await;
            let goal = *goal.get_or_insert(self.newest);
            let goal = goal.max(self.hub().forgotten().unwrap_or(self.newest));
            if page.complete >= goal || page.complete <= wanted.after {
                return self.end(|_| true, || WatchUpdate::Paused(Pause::CaughtUp), page.complete);
            }
            self.regroup(&page);
            yield_now().await;
        }
    }

    fn wanted(&mut self) -> Option<Wanted> {
        self.readers.retain(|reader| reader.address.is_valid());
        let interests = self.readers.iter().map(|reader| &reader.interest);
        Some(Wanted {
            after: interests.clone().map(|interest| interest.from - 1).min()?,
            span: Span::covering(interests)?,
            newest: self.newest,
            stride: self.stride,
            is_exact: self.is_exact(),
        })
    }

    fn is_exact(&self) -> bool {
        self.readers.first().map(Reader::wish) == self.readers.last().map(Reader::wish)
    }

    async fn deliver(&mut self, page: &Page) {
        let mut work = 0;
        for mut reader in std::mem::take(&mut self.readers) {
            let Reader { interest, address, .. } = &mut reader;
            let ranks = page.ranks(interest.keys());
            work += 1;
            if !ranks.is_empty() && interest.from <= page.complete {
                if !address.mailbox.has_room(SCAN_AHEAD_BYTES) {
                    address.deliver(
                        WatchUpdate::Paused(Pause::Overflow(self.stride)),
                        interest.from - 1,
                    );
                    continue;
                }
                work += ranks.len();
                let events = page.select(ranks, interest);
                if !events.is_empty() {
                    address.deliver(WatchUpdate::Events(events), page.complete);
                    self.hub().mailboxes.make_room();
                }
            }
            interest.from = interest.from.max(page.complete + 1);
            reader.newest = reader.newest.max(page.complete);
            self.readers.push(reader);
            if work >= SCAN_STEP {
                work = 0;
                yield_now().await;
            }
        }
    }

    /// Divides the scan if its watches wait for many events that they do not want.
    fn regroup(&mut self, page: &Page) {
        let is_busy = |it: &Reader| page.cost(page.ranks(it.interest.keys())) >= GROUP_BYTES;
        let busy = self.readers.iter().filter(|reader| is_busy(reader)).count();
        if busy == self.readers.len() {
            // Its time goes into events that are wanted, so the next wave need not wait.
            self.wave = None;
        }
        if self.splits >= SCAN_SPLITS {
            return;
        }
        if 0 < busy && busy < self.readers.len() {
            let others = self.readers.extract_if(.., |reader| is_busy(reader)).collect();
            self.split(others);
        } else if let Some(index) = self.after_busy_gap(page) {
            let others = self.readers.split_off(index);
            self.split(others);
        }
    }

    /// The first watch after keys that nobody watches, and that fill an eighth of the page.
    fn after_busy_gap(&self, page: &Page) -> Option<usize> {
        let first = page.ranks(self.readers.first()?.interest.keys());
        let mut end = first.end;
        let mut largest = (0, 0);
        for (index, reader) in self.readers.iter().enumerate() {
            let ranks = page.ranks(reader.interest.keys());
            largest = largest.max((page.cost(end..ranks.start), index));
            end = end.max(ranks.end);
        }
        let (bytes, index) = largest;
        (bytes >= GROUP_BYTES.max(page.cost(first.start..end) / 8)).then_some(index)
    }

    fn split(&mut self, readers: Vec<Reader>) {
        self.splits += 1;
        self.stride = 0;
        Scan { context: self.context.clone(), readers, wave: self.wave.clone(), ..*self }.spawn();
    }

    /// Ends only the watches that would have met the same error alone.
    fn handle_miss(&mut self, wanted: &Wanted, miss: Miss) {
        let is_last = |reader: &Reader| reader.interest.from == wanted.after + 1;
        let error = match miss {
            Miss::Refused(Refusal::TooOld { oldest }) => {
                let is_lost = |reader: &Reader| is_last(reader) || reader.interest.from < oldest;
                return self.end(is_lost, || WatchUpdate::Compacted(oldest), 0);
            }
            // The watches start in the future. Otherwise the space has lost revisions.
            Miss::Refused(Refusal::FutureRevision { current, .. })
                if self.readers.iter().any(|reader| reader.newest <= current) =>
            {
                let is_early = |reader: &Reader| reader.newest <= current;
                return self.end(is_early, || WatchUpdate::Paused(Pause::CaughtUp), current);
            }
            _ if !wanted.is_exact => {
                let alike = Vec::from_iter(self.readers.chunk_by(|a, b| a.wish() == b.wish()));
                let half = alike[..alike.len() / 2].iter().map(|readers| readers.len()).sum();
                let others = self.readers.split_off(half);
                return self.split(others);
            }
            Miss::Refused(refusal) => refused(refusal),
            Miss::Failed(error) => error,
            Miss::TooWide => UNEXPECTED.into(),
        };
        self.end(is_last, || WatchUpdate::Failed(Box::new(error.clone())), 0);
    }

    fn end(
        &mut self,
        chosen: impl Fn(&Reader) -> bool,
        update: impl Fn() -> WatchUpdate,
        at: Revision,
    ) {
        for reader in self.readers.extract_if(.., |reader| chosen(reader)) {
            reader.address.deliver(update(), at);
        }
    }
}
