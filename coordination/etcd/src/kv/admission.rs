//! Lets large reads wait for their memory and their turn. A batch goes in, and its first reply
//! comes out.
//!
//! Only a reply tells whether a read is large. So the front end remembers what the same ranges
//! gave last time, and sends only a few lists of unknown size at once. A read reserves all the
//! memory that it expects, so that several can run side by side without blocking each other.

mod sizes;

use coordination_client::raw::{Answer, Reply};
use coordination_client::{Batch, Entry, Range};
use futures_util::FutureExt;

pub(crate) use self::sizes::ReadSizes;
use self::sizes::{Guess, Shape, Size, page_bytes};
use crate::admission::{Slot, Turn, Work};
use crate::budget::Held;
use crate::context::Context;
use crate::errors::Result;
use crate::limits::{
    BULK_BYTES, MAX_REQUEST_BYTES, PAGE_BYTES, SCAN_COST_BYTES, SCAN_PAGES, SHORT_READ_BYTES,
    SMALL_BYTES,
};

/// The memory and the turn of one request, until its answer is complete.
pub(super) struct ReadAdmission<'a> {
    context: &'a Context,
    /// Its pages leave as they come. It has no turn between them, where it waits for its reader.
    is_streamed: bool,
    shape: Shape,
    /// What it is expected to have.
    size: Size,
    further_pages: usize,
    memory: Option<Held>,
    /// Its memory was reserved for more than [`SHORT_READ_BYTES`].
    is_long: bool,
    /// It covers the pages that travel ahead too.
    turn: Option<Turn>,
}

impl<'a> ReadAdmission<'a> {
    pub(super) fn new(context: &'a Context, is_streamed: bool) -> ReadAdmission<'a> {
        ReadAdmission {
            context,
            is_streamed,
            shape: Shape::default(),
            size: Size::default(),
            further_pages: 0,
            memory: None,
            is_long: false,
            turn: None,
        }
    }

    /// Sends the batch once it is admitted. A read that turns out too large for the free memory is
    /// sent again, so that it holds no page while it waits.
    pub(super) async fn run<T, F: Future<Output = Result<(Reply, T)>>>(
        &mut self,
        make: impl Fn() -> Result<Batch>,
        send: impl Fn(Batch) -> F,
    ) -> Result<(Reply, T)> {
        let sizes = &self.context.front.read_sizes;
        let mut batch = make()?;
        self.shape = Shape::of(&batch);
        let mut guess = sizes.guess(&self.shape);
        loop {
            (self.memory, self.is_long, self.turn) = (None, false, None);
            let first_turn = match guess {
                Guess::Small => None,
                _ => Box::pin(self.admit(&mut guess)).await?,
            };
            let result = send(batch).await?;
            let Ok(Answer::Batch(done)) = &result.0.answer else { return Ok(result) };
            self.size = self.shape.measure(done, guess);
            sizes.note(&self.shape, guess, self.size);
            drop(first_turn);
            if self.shape.writes || self.may_go_on() {
                return Ok(result);
            }
            guess = Guess::Large(self.size);
            batch = make()?;
        }
    }

    /// Waits until the first page may be read. Returns a turn that ends with that page.
    async fn admit(&mut self, guess: &mut Guess) -> Result<Option<Turn>> {
        let context = self.context;
        let sizes = &context.front.read_sizes;
        if *guess == Guess::Unknown {
            let turn = context.turn(Work::UnknownList, sizes.unknown_bytes()).await?;
            // An equal read may have ended meanwhile.
            match sizes.guess(&self.shape) {
                Guess::Small => return Ok(None),
                Guess::Unknown => return Ok(Some(turn)),
                large => *guess = large,
            }
        }
        let Guess::Large(size) = *guess else { return Ok(None) };
        self.size = size;
        let bytes = self.expected();
        self.is_long = bytes > SHORT_READ_BYTES;
        // Only the first in line has memory that it does not use yet.
        let _first =
            context.slot(if self.is_long { Slot::LongRead } else { Slot::ShortRead }).await?;
        self.memory = Some(self.reserve(bytes).await?);
        if self.is_streamed {
            return self.await_readers_and_turn().await.map(Some);
        }
        self.await_readers().await;
        self.keep_turn().await.map(|()| None)
    }

    /// The memory that the read needs by its size.
    fn expected(&self) -> usize {
        let bytes = self.size.all.max(self.size.page);
        if self.is_streamed { bytes.min(SCAN_COST_BYTES) } else { bytes }
    }

    async fn reserve(&self, bytes: usize) -> Result<Held> {
        match self.is_long {
            true => self.context.reserve(&self.context.front.budget.bulk, bytes).await,
            false => self.context.reserve_short(bytes).await,
        }
    }

    /// Whether a read may keep its first page. It takes the memory for the others if that is free.
    fn may_go_on(&mut self) -> bool {
        let budget = &self.context.front.budget;
        if self.memory.is_none() && self.size.page >= SMALL_BYTES && budget.answers.is_full() {
            return false;
        }
        let bytes = self.expected();
        let is_long = bytes > SHORT_READ_BYTES;
        if !self.size.has_more || (self.memory.is_some() && (self.is_long || !is_long)) {
            return true;
        }
        (self.is_long, self.turn) = (is_long, None);
        self.memory = match is_long {
            true => {
                let first = self.context.try_slot(Slot::LongRead);
                first.and_then(|_first| budget.bulk.reserve(bytes).now_or_never())
            }
            false => budget.reserve_short(bytes).now_or_never(),
        };
        self.memory.is_some()
    }

    /// Waits while unread answers fill their share.
    async fn await_readers(&self) {
        drop(self.context.front.budget.answers.reserve(BULK_BYTES).await);
    }

    async fn await_readers_and_turn(&self) -> Result<Turn> {
        self.await_readers().await;
        self.context.turn(Work::LargeRead, self.page()).await
    }

    /// The bytes that the next page may have. A short first page says nothing about them.
    fn page(&self) -> usize {
        if self.size.page < BULK_BYTES { PAGE_BYTES } else { self.size.page }
    }

    /// Extends the turn, or waits for a new one. After a slow page, no other travels ahead (Z4).
    async fn keep_turn(&mut self) -> Result<()> {
        let has_lapsed = self.turn.take_if(|turn| !turn.extend()).is_some();
        let pages = if has_lapsed { 1 } else { SCAN_PAGES };
        let bytes = self.size.all.clamp(self.page(), pages * self.page());
        if self.turn.as_ref().is_none_or(|turn| turn.bytes < bytes / 2) {
            self.turn = None;
            let is_scan = self.is_long || self.further_pages >= SCAN_PAGES;
            let work = if is_scan { Work::LongRead } else { Work::LargeRead };
            self.turn = Some(self.context.turn(work, bytes).await?);
        }
        Ok(())
    }

    /// Waits until a read may ask for a further page. It holds so many bytes, and the `last` page.
    /// Returns a turn that ends with the page.
    pub(super) async fn further_page(
        &mut self,
        range: &Range,
        bytes: usize,
        last: &[Entry],
    ) -> Result<Option<Turn>> {
        self.further_pages += 1;
        if self.is_streamed {
            // It is longer than it has seemed.
            if self.further_pages == SCAN_PAGES && self.expected() < SCAN_COST_BYTES {
                (self.memory, self.is_long) = (None, true);
                self.memory = Some(self.reserve(SCAN_COST_BYTES).await?);
            }
            return self.await_readers_and_turn().await.map(Some);
        }
        if self.shape.writes && matches!(range, Range::Key(_)) && bytes < SMALL_BYTES {
            return self.context.turn(Work::EntryOfWrite, MAX_REQUEST_BYTES).await.map(Some);
        }
        // A filter can leave few bytes of many pages. Short reads must not wait for those either.
        if self.further_pages == SCAN_PAGES && !self.is_long {
            self.turn = None;
        }
        let bytes = bytes + page_bytes(last);
        let expected = self.expected();
        self.hold(bytes, if bytes < expected { expected } else { bytes + self.page() }).await?;
        self.keep_turn().await.map(|()| None)
    }

    /// Takes the bytes that the read holds after the last page of a range.
    pub(super) async fn last_page(&mut self, bytes: usize) -> Result<()> {
        self.turn = None;
        if self.is_streamed || self.memory.is_none() {
            return Ok(());
        }
        if self.size.has_more {
            let size = Size { all: bytes, ..self.size };
            self.context.front.read_sizes.note(&self.shape, Guess::Large(self.size), size);
        }
        // A transaction may have further ranges.
        self.hold(bytes, bytes.max(self.expected())).await
    }

    /// Waits until a read that holds so many bytes may have the `wanted` ones.
    async fn hold(&mut self, bytes: usize, wanted: usize) -> Result<()> {
        let budget = &self.context.front.budget;
        if !self.is_long && wanted <= SHORT_READ_BYTES {
            if let Some(memory) = &mut self.memory {
                memory.resize(wanted);
            } else {
                let _first_page = budget.requests.charge(bytes);
                self.memory = Some(self.reserve(wanted).await?);
            }
            return Ok(());
        }
        if !std::mem::replace(&mut self.is_long, true) {
            self.turn = None;
        }
        // While it waits, its bytes hold back other reads in the share that has admitted it.
        let short = self.memory.take_if(|memory| !memory.is_of(&budget.bulk));
        let memory = self.memory.get_or_insert_with(|| budget.bulk.charge(0));
        if !memory.try_resize(wanted) {
            self.turn = None;
            memory.resize(if short.is_some() { 0 } else { bytes });
            memory.grow(wanted).await;
        }
        Ok(())
    }
}
