//! Reads the further pages of a long read without ordering, several at a time. The read of the next
//! page goes in. The page comes out, or nothing if it must be ordered.

use std::collections::VecDeque;
use std::time::Instant;

use coordination::{QueryReply, SpaceIdentity, StaleRead};

use crate::limits::{FULL_PAGE_BYTES, PAGES_AHEAD, PART_ENTRIES, SLOW_PAGE};
use crate::querying::Queried;
use crate::{Answer, Batch, Entry, Found, Get, Key, Outcome, Range, Space, SpaceRequest};

/// The further pages of one read at one revision.
///
/// Only a page names the key at which the next begins. So the servers first divide the range into
/// parts of about one page. The first pages of several parts then travel together.
pub struct Pages {
    space: Space,
    /// The space of the earlier pages. An ordered page does not name it.
    identity: Option<SpaceIdentity>,
    /// The entries of a part. 0 if the range is not to be divided, or not again.
    part_entries: usize,
    /// The first keys of the parts to come. The first [`PAGES_AHEAD`] have been asked for.
    parts: VecDeque<(Key, Option<Queried>)>,
    /// The last page took [`SLOW_PAGE`].
    is_slow: bool,
}

impl Pages {
    /// Continues a read whose `first` page came from the space with this `identity`.
    pub fn new(space: Space, identity: Option<SpaceIdentity>, first: &[Entry]) -> Pages {
        let sizes = first.iter().map(|entry| entry.key.as_bytes().len() + entry.value.len());
        let is_full = sizes.sum::<usize>() >= FULL_PAGE_BYTES;
        // A page with few bytes has ended because it had examined many entries.
        let part_entries = if is_full { first.len() } else { PART_ENTRIES };
        let part_entries = part_entries.min(PART_ENTRIES);
        Pages { space, identity, part_entries, parts: VecDeque::new(), is_slow: false }
    }

    /// Reads the page that `get` resumes at its revision. Its count is valid only with a limit of
    /// 0. If there is no result, order the read, and call this again for the page after it.
    pub async fn query(&mut self, get: &Get) -> Option<Found> {
        let Some(of) = self.identity else {
            let request = SpaceRequest::Batch(Batch::default().then(get.clone()));
            let result = self.space.query(&request).await?;
            self.identity = result.space;
            return into_page(result);
        };
        // The pages of a count or of a filter are mostly short, so they come one at a time.
        let has_parts = get.limit != Some(0) && get.split_filter().is_none();
        let Some(at) = get.resume.as_ref().filter(|_| has_parts) else {
            return into_page(self.ask(of, get.clone(), None).await?);
        };
        let is_passed = |key: &Key| if get.backwards { key > at } else { key < at };
        self.parts.retain(|(start, _)| !is_passed(start));
        let is_at_part = self.parts.front().is_some_and(|(start, _)| start == at);
        let asked = is_at_part.then(|| self.parts.pop_front()?.1).flatten();
        let mut until = self.parts.front().map(|(start, _)| start.clone());
        let is_long = get.limit.is_none_or(|limit| limit > 2 * self.part_entries as u64);
        let divides = until.is_none() && self.part_entries > 0 && is_long;
        let limit = if divides { Some(self.part_entries as u64) } else { get.limit };
        let page =
            asked.unwrap_or_else(|| self.ask(of, Get { limit, ..get.clone() }, until.clone()));
        if !self.is_slow {
            self.ask_ahead(of, get);
        }
        let boundaries = divides.then(|| self.ask_for_boundaries(get));
        let (began, page) = (Instant::now(), page.await);
        self.is_slow = began.elapsed() >= SLOW_PAGE;
        let mut page = into_page(page?)?;
        if let Some((boundaries, next)) = boundaries.zip(page.next.as_ref()) {
            self.divide(boundaries.await, (next, get.backwards));
        }
        if let Some(limit) = get.limit.filter(|limit| *limit < page.entries.len() as u64) {
            until = page.entries.drain(limit as usize..).next().map(|entry| entry.key);
            page.next = None;
        }
        Some(Found { next: page.next.or(until), ..page })
    }

    /// Whether a page from the space `of` would not fit the earlier ones.
    pub fn are_of_another(&self, of: Option<SpaceIdentity>) -> bool {
        self.identity.zip(of).is_some_and(|(earlier, of)| earlier != of)
    }

    fn ask(&self, of: SpaceIdentity, get: Get, until: Option<Key>) -> Queried {
        self.space.query_pages(get.clone(), StaleRead::Page { of, get, until })
    }

    fn ask_for_boundaries(&self, get: &Get) -> Queried {
        let (get, every) = (get.clone(), self.part_entries as u32);
        // They need not match a pattern.
        let keys = Get { keys_only: true, ..Get::new(Range::ALL) };
        self.space.query_pages(keys, StaleRead::Boundaries { get, every })
    }

    /// Takes the boundaries from `next` on. Any keys in the right order give the right entries.
    fn divide(&mut self, boundaries: Option<QueryReply>, (next, backwards): (&Key, bool)) {
        let keys = boundaries.and_then(into_page).into_iter().flat_map(|page| page.entries);
        let ahead = keys.filter(|it| if backwards { it.key <= *next } else { it.key >= *next });
        self.parts = ahead.map(|entry| (entry.key, None)).collect();
        if self.parts.is_empty() {
            self.part_entries = 0;
        }
    }

    fn ask_ahead(&mut self, of: SpaceIdentity, get: &Get) {
        let within_limit = get.limit.map_or(u64::MAX, |it| it / self.part_entries.max(1) as u64);
        for index in 0..self.parts.len().min(within_limit.min(PAGES_AHEAD) as usize) {
            if self.parts[index].1.is_none() {
                let part = Get { resume: Some(self.parts[index].0.clone()), ..get.clone() };
                let until = self.parts.get(index + 1).map(|(start, _)| start.clone());
                self.parts[index].1 = Some(self.ask(of, part, until));
            }
        }
    }
}

fn into_page(result: QueryReply) -> Option<Found> {
    let Ok(Answer::Batch(mut done)) = result.reply.answer else { return None };
    if let Outcome::Get(page) = done.outcomes.pop()? { Some(page) } else { None }
}
