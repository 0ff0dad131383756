//! Lets large reads wait for a work permit. A batch goes in, and its first reply comes out.
//!
//! Only a reply tells whether a read is large. So the front end remembers what the same ranges
//! gave last time, and sends only a few lists of unknown size at once.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use coordination_client::{
    Answer, Batch, BatchOutcome, Entry, Key, Operation, Outcome, Range, Reply,
};
use tokio::time::Instant;

use crate::admission::{Work, WorkPermit};
use crate::budget::Held;
use crate::context::Context;
use crate::errors::Result;
use crate::limits::{
    BULK_BYTES, KNOWN_READS, LARGE_READS, SCAN_COST_BYTES, SMALL_BYTES, SMALL_LIST_MEMORY,
    UNKNOWN_LIST_TURN, UNKNOWN_LISTS,
};
use crate::locked;

fn entry_bytes(entry: &Entry) -> usize {
    size_of::<Entry>() + entry.key.as_bytes().len() + entry.value.len()
}

/// What a batch reads.
#[derive(Default)]
struct Shape {
    hash: DefaultHasher,
    limits: Vec<u64>,
    lists: bool,
    writes: bool,
}

impl Shape {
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
                    (ends, lists, get.limit, get.keys_only).hash(&mut self.hash);
                    self.limits.extend(get.limit);
                    self.lists |= lists;
                }
                Operation::Batch(inner) => self.add(inner),
                Operation::Put(_) | Operation::Delete(_) => self.writes = true,
            }
        }
    }

    /// The bytes that were read. `None` if there are further pages.
    fn measure(&self, done: &BatchOutcome) -> Option<usize> {
        let bytes = |outcome: &Outcome| match outcome {
            Outcome::Get(page) => {
                let is_whole =
                    page.next.is_none() || self.limits.contains(&(page.entries.len() as u64));
                is_whole.then(|| page.entries.iter().map(entry_bytes).sum())
            }
            Outcome::Batch(inner) => self.measure(inner),
            Outcome::Put { .. } | Outcome::Delete { .. } => Some(0),
        };
        done.outcomes.iter().map(bytes).sum()
    }

    /// A write does not wait on suspicion, because taking a lock is one with a list.
    fn if_unknown(&self) -> Option<Work> {
        (self.lists && !self.writes).then_some(Work::UnknownList)
    }
}

#[derive(Clone, Copy)]
struct Known {
    hash: u64,
    /// `None` if it was small.
    work: Option<Work>,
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

    fn guess(&self, shape: &Shape) -> Option<Work> {
        let hash = shape.hash.finish();
        let known = locked(&self.known)[hash as usize % KNOWN_READS].filter(|it| it.hash == hash);
        let known = known.filter(|it| it.work.is_some() || it.at.elapsed() < SMALL_LIST_MEMORY);
        known.map_or(shape.if_unknown(), |it| it.work)
    }

    fn note(&self, shape: &Shape, guess: Option<Work>, work: Option<Work>) {
        if work.is_some() {
            self.streak.store(0, Relaxed);
        } else if guess == Some(Work::UnknownList) {
            self.streak.fetch_add(1, Relaxed);
        }
        if shape.lists || guess != work {
            let hash = shape.hash.finish();
            let known = Known { hash, work, at: Instant::now() };
            locked(&self.known)[hash as usize % KNOWN_READS] = Some(known);
        }
    }

    /// Unknown lists are as few as large reads, until many have been small.
    fn permits_for(&self, work: Work) -> u32 {
        let is_wary = work == Work::UnknownList && self.streak.load(Relaxed) < UNKNOWN_LISTS;
        if is_wary { (UNKNOWN_LISTS / LARGE_READS) as u32 } else { 1 }
    }
}

/// The permit and the memory of one request, until its answer is complete.
pub(super) struct ReadAdmission<'a> {
    context: &'a Context,
    /// Its pages leave as they come, so it needs no permit of a long read.
    is_streamed: bool,
    /// Its batch can write.
    writes: bool,
    long_permit: Option<WorkPermit<'a>>,
    memory: Option<Held>,
}

impl<'a> ReadAdmission<'a> {
    pub(super) fn new(context: &'a Context, is_streamed: bool) -> ReadAdmission<'a> {
        ReadAdmission { context, is_streamed, writes: false, long_permit: None, memory: None }
    }

    /// Sends the batch once it is admitted. A read that was too large for that permit is sent again, so that
    /// it holds no page while it waits.
    pub(super) async fn run<T, F: Future<Output = Result<(Reply, T)>>>(
        &mut self,
        make: impl Fn() -> Result<Batch>,
        send: impl Fn(Batch) -> F,
    ) -> Result<(Reply, T)> {
        let front = &self.context.front;
        let mut batch = make()?;
        let mut shape = Shape::default();
        shape.add(&batch);
        self.writes = shape.writes;
        let mut guess = front.read_sizes.guess(&shape);
        loop {
            let result = match &mut guess {
                None => send(batch).await?,
                Some(work) => Box::pin(self.when_admitted(&shape, work, send(batch))).await?,
            };
            let Ok(Answer::Batch(done)) = &result.0.answer else { return Ok(result) };
            let bytes = shape.measure(done);
            let work = bytes.map_or(Some(Work::LongRead), |bytes| {
                (bytes >= BULK_BYTES).then_some(Work::LargeRead)
            });
            front.read_sizes.note(&shape, guess, work);
            let has_waited = matches!(guess, Some(Work::LargeRead | Work::LongRead));
            guess = Some(match bytes {
                _ if shape.writes || self.long_permit.is_some() => return Ok(result),
                None if !self.is_streamed => {
                    self.long_permit = self.context.try_admit(Work::LongRead);
                    if self.long_permit.is_some() {
                        return Ok(result);
                    }
                    Work::LongRead
                }
                None | Some(SMALL_BYTES..) if !has_waited && front.budget.answers.is_full() => {
                    Work::LargeRead
                }
                _ => return Ok(result),
            });
            batch = make()?;
        }
    }

    async fn when_admitted<T>(
        &mut self,
        shape: &Shape,
        work: &mut Work,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let context = self.context;
        let front = &context.front;
        let mut request = pin!(request);
        if *work == Work::UnknownList {
            let permit = context.admit_many(*work, front.read_sizes.permits_for(*work)).await?;
            // An equal read may have ended meanwhile.
            match front.read_sizes.guess(shape) {
                Some(known @ (Work::LargeRead | Work::LongRead)) => *work = known,
                guess => {
                    let end = Instant::now() + UNKNOWN_LIST_TURN;
                    if guess.is_some()
                        && let Some(result) = front.before(end, request.as_mut()).await
                    {
                        return result;
                    }
                    drop(permit);
                    return request.await;
                }
            }
        }
        if *work == Work::LongRead && !self.is_streamed {
            self.hold(0).await?;
        }
        let _permit = self.one_page().await?;
        request.await
    }

    /// Waits until one large page may be read. A long read has its permit already.
    async fn one_page(&self) -> Result<Option<WorkPermit<'a>>> {
        let permit = match self.long_permit {
            Some(_) => None,
            None => Some(self.context.admit(Work::LargeRead).await?),
        };
        drop(self.context.front.budget.answers.reserve(BULK_BYTES).await);
        Ok(permit)
    }

    /// Waits until a read that holds so many bytes may ask for a further page. The permit is for that
    /// page alone.
    pub(super) async fn further_page(
        &mut self,
        range: &Range,
        bytes: usize,
    ) -> Result<Option<WorkPermit<'a>>> {
        if self.is_streamed {
            if self.memory.is_none() {
                let bulk = &self.context.front.budget.bulk;
                self.memory = Some(self.context.reserve(bulk, SCAN_COST_BYTES).await?);
            }
            return self.one_page().await;
        }
        if self.writes && matches!(range, Range::Key(_)) && bytes < SMALL_BYTES {
            return self.context.admit(Work::EntryOfWrite).await.map(Some);
        }
        self.hold(bytes).await.map(|()| None)
    }

    /// Waits for the permit of a long read, and until so many bytes fit the budget.
    async fn hold(&mut self, bytes: usize) -> Result<()> {
        let budget = &self.context.front.budget;
        if self.long_permit.is_none() {
            // Not in `bulk`, because the read that has the permit may wait for all of that.
            let _first_page = budget.requests.charge(bytes);
            self.long_permit = Some(self.context.admit(Work::LongRead).await?);
        }
        let memory = self.memory.get_or_insert_with(|| budget.bulk.charge(0));
        memory.resize(bytes);
        memory.fit().await;
        Ok(())
    }
}
