//! Guesses the size of a read. A batch goes in, and what the same ranges gave last time comes out.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use coordination_client::batch::{BatchOutcome, Found, Operation, Outcome};
use coordination_client::limits::EXAMINED_PER_READ;
use coordination_client::{Batch, Entry, Key, Range};
use tokio::time::Instant;

use crate::limits::{
    BULK_BYTES, FULL_PAGE_BYTES, KNOWN_READS, MAX_READ_BYTES, PAGE_BYTES, SHORT_PAGE_ENTRIES,
    SMALL_LIST_MEMORY, TURN_WINDOW_BYTES, UNKNOWN_LISTS,
};
use crate::locked;

/// The memory of a page.
pub(super) fn page_bytes(entries: &[Entry]) -> usize {
    let bytes = |entry: &Entry| size_of::<Entry>() + entry.key.as_bytes().len() + entry.value.len();
    entries.iter().map(bytes).sum()
}

/// The memory of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    /// Of its first reply.
    pub(super) page: usize,
    pub(super) all: usize,
    pub(super) has_more: bool,
    /// What that reply alone suggests for `all`.
    pub(super) estimate: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Guess {
    Small,
    /// A list that may have any size.
    Unknown,
    Large(Size),
}

/// What a batch reads.
#[derive(Default)]
pub(super) struct Shape {
    hash: DefaultHasher,
    limits: Vec<u64>,
    lists: bool,
    /// One of the lists has no limit.
    is_unlimited: bool,
    pub(super) writes: bool,
}

impl Shape {
    pub(super) fn of(batch: &Batch) -> Shape {
        let mut shape = Shape::default();
        shape.add(batch);
        shape
    }

    fn add(&mut self, batch: &Batch) {
        for operation in batch.then.iter().chain(&batch.otherwise) {
            match operation {
                Operation::Get(get) => {
                    let ends = match &get.range {
                        Range::Key(key) | Range::Under(key) | Range::Prefix(key) => {
                            [Some(key), None]
                        }
                        Range::Between(start, end) => [start.as_ref(), end.as_ref()],
                        Range::Pattern(_) => [None, None],
                    };
                    let ends = ends.map(|end| end.map(Key::as_bytes));
                    let lists = !matches!(get.range, Range::Key(_)) && get.limit != Some(0);
                    let is_filtered = get.split_filter().is_some();
                    (ends, lists, get.limit, get.keys_only, is_filtered).hash(&mut self.hash);
                    self.limits.extend(get.limit);
                    self.lists |= lists;
                    self.is_unlimited |= lists && get.limit.is_none();
                }
                Operation::Batch(inner) => self.add(inner),
                Operation::Put(_) | Operation::Delete(_) => self.writes = true,
            }
        }
    }

    /// The size that a first reply suggests. It is corrected by the error of the last estimate.
    pub(super) fn measure(&self, done: &BatchOutcome, last: Guess) -> Size {
        let mut size = Size::default();
        self.add_reply(done, &mut size);
        size.all = match last {
            Guess::Large(last) if last.has_more && size.has_more => {
                let error = (last.all as f64 + 1.0) / (last.estimate as f64 + 1.0);
                ((size.estimate as f64 + 1.0) * error - 1.0).min(MAX_READ_BYTES as f64) as usize
            }
            _ => size.estimate,
        };
        size
    }

    fn add_reply(&self, done: &BatchOutcome, size: &mut Size) {
        for outcome in &done.outcomes {
            match outcome {
                Outcome::Get(page) => {
                    let bytes = page_bytes(&page.entries);
                    let is_whole =
                        page.next.is_none() || self.limits.contains(&(page.entries.len() as u64));
                    let all = if is_whole { bytes } else { self.extrapolate(page, bytes) };
                    size.page += bytes;
                    size.estimate = size.estimate.saturating_add(all);
                    size.has_more |= !is_whole;
                }
                Outcome::Batch(inner) => self.add_reply(inner, size),
                Outcome::Put { .. } | Outcome::Delete { .. } => {}
            }
        }
    }

    /// The bytes of a range whose other pages are like this one.
    fn extrapolate(&self, first: &Found, bytes: usize) -> usize {
        let most = self.limits.iter().max().filter(|_| !self.is_unlimited);
        let count = most.map_or(first.count, |limit| first.count.min(*limit));
        // Any other page has ended because it had examined many entries.
        let is_cut = bytes >= FULL_PAGE_BYTES || first.entries.len() as u64 == SHORT_PAGE_ENTRIES;
        let passed = if is_cut { first.entries.len() } else { EXAMINED_PER_READ };
        let all = (bytes as u64).saturating_mul(count) / passed.max(1) as u64;
        bytes.max(all.min(MAX_READ_BYTES) as usize)
    }

    /// A write does not wait on suspicion, because taking a lock is one with a list.
    fn if_unknown(&self) -> Guess {
        if self.lists && !self.writes { Guess::Unknown } else { Guess::Small }
    }
}

#[derive(Clone, Copy)]
struct Known {
    hash: u64,
    guess: Guess,
    at: Instant,
}

/// The sizes of recent reads. A wrong one only costs time.
pub(crate) struct ReadSizes {
    known: Mutex<Vec<Option<Known>>>,
    /// How many unknown lists in a row were small.
    streak: AtomicUsize,
}

impl ReadSizes {
    pub(crate) fn new() -> ReadSizes {
        ReadSizes { known: Mutex::new(vec![None; KNOWN_READS]), streak: AtomicUsize::new(0) }
    }

    pub(super) fn guess(&self, shape: &Shape) -> Guess {
        let hash = shape.hash.finish();
        let known = locked(&self.known)[hash as usize % KNOWN_READS].filter(|it| it.hash == hash);
        let known =
            known.filter(|it| it.guess != Guess::Small || it.at.elapsed() < SMALL_LIST_MEMORY);
        known.map_or(shape.if_unknown(), |it| it.guess)
    }

    /// Takes the size of a read that had this `guess`.
    pub(super) fn note(&self, shape: &Shape, guess: Guess, size: Size) {
        let is_large = size.has_more || size.page >= BULK_BYTES;
        if is_large {
            self.streak.store(0, Relaxed);
        } else if guess == Guess::Unknown {
            self.streak.fetch_add(1, Relaxed);
        }
        let found = if is_large { Guess::Large(size) } else { Guess::Small };
        if shape.lists || guess != found {
            let hash = shape.hash.finish();
            let known = Known { hash, guess: found, at: Instant::now() };
            locked(&self.known)[hash as usize % KNOWN_READS] = Some(known);
        }
    }

    /// An unknown list counts as a full page, until many have been small.
    pub(super) fn unknown_bytes(&self) -> usize {
        let is_wary = self.streak.load(Relaxed) < UNKNOWN_LISTS;
        if is_wary { PAGE_BYTES } else { TURN_WINDOW_BYTES / UNKNOWN_LISTS }
    }
}

#[cfg(test)]
mod tests {
    use coordination_client::batch::Get;
    use coordination_client::key;
    use coordination_client::raw::Filter;

    use super::*;

    const MIB: usize = 1 << 20;

    /// The size of a list of `count` entries, whose first page has so many of 64 KiB.
    fn size(limit: Option<u64>, first: usize, count: u64, last: Guess) -> Size {
        let entry = Entry {
            key: key![1],
            value: vec![0; MIB / 16].into(),
            created: 1,
            changed: 1,
            version: 1,
            owner: 1,
            readers: None,
            lease: None,
            secret: false,
        };
        let page =
            Found { entries: vec![entry; first], count, uncounted: None, next: Some(key![2]) };
        let done = BatchOutcome { passed: true, outcomes: vec![Outcome::Get(page)] };
        Shape::of(&Batch::default().then(Get { limit, ..Get::new(Range::ALL) }))
            .measure(&done, last)
    }

    #[test]
    fn a_first_page_suggests_the_size_of_its_list() {
        let mib = |limit, first, count| size(limit, first, count, Guess::Unknown).all / MIB;
        assert_eq!(mib(None, 48, 960), 60);
        assert_eq!(mib(Some(160), 48, 960), 10);
        assert_eq!(mib(Some(48), 48, 960), 3);
        // A filter has let few entries pass.
        assert_eq!(mib(None, 1, 1_000_000), 6);
        assert_eq!(mib(None, 48, u64::MAX), MAX_READ_BYTES as usize / MIB);
    }

    #[tokio::test]
    async fn a_filtered_read_is_not_taken_for_the_whole_list() {
        let sizes = ReadSizes::new();
        let whole = Get::new(Range::ALL);
        let reads = [whole.clone(), whole.filtered(&Filter::default())];
        let [whole, filtered] = reads.map(|get| Shape::of(&Batch::default().then(get)));
        sizes.note(&whole, Guess::Unknown, size(None, 48, 960, Guess::Unknown));
        assert!(matches!(sizes.guess(&whole), Guess::Large(_)));
        assert!(sizes.guess(&filtered) == Guess::Unknown);
    }

    #[test]
    fn a_list_that_was_read_to_its_end_corrects_the_next_estimate() {
        let last = Size { all: 5 * MIB + 1, ..size(None, 48, 960, Guess::Unknown) };
        assert_eq!(size(None, 48, 2 * 960, Guess::Large(last)).all / MIB, 10);
    }
}
