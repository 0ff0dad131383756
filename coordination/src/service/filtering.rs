//! Reads one page with a [`Filter`] (Q14). A bounded heap keeps the first entries of those that the
//! page examines, so that the others never cross the network.

use std::collections::BinaryHeap;

use super::canary::{ServiceCanary, is_broken};
use super::items::Version;
use super::reading::{Candidate, View};
use super::store::ItemId;
use crate::limits::EXAMINED_BY_FILTERS;
use crate::range::Span;
use crate::wire::list::Page;
use crate::{Error, Filter, Get, Key, Range, SortBy, codec};

/// An entry that the page has taken so far. The one that comes last is the greatest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Taken<'a> {
    rank: u64,
    /// Its place among the examined keys.
    index: usize,
    key: &'a Key,
    id: ItemId,
    bytes: usize,
}

/// The first entries so far.
struct Shortlist<'a> {
    heap: BinaryHeap<Taken<'a>>,
    /// The bytes of the entries in `heap`.
    bytes: usize,
    limit: u64,
    page_bytes: usize,
}

impl<'a> Shortlist<'a> {
    fn is_full(&self) -> bool {
        self.heap.len() as u64 >= self.limit
    }

    /// Takes the entry if it is among the first. Returns `false` if it is, but does not fit.
    fn offer(&mut self, new: Taken<'a>) -> bool {
        let is_full = self.is_full();
        let freed = match self.heap.peek().filter(|_| is_full) {
            Some(last) if new < *last => last.bytes,
            _ if is_full => return true,
            _ => 0,
        };
        let others = self.bytes - freed;
        if others > 0 && others + new.bytes > self.page_bytes {
            return is_broken(ServiceCanary::SkipsWhatDoesNotFit);
        }
        if is_full {
            self.heap.pop();
        }
        self.bytes = others + new.bytes;
        self.heap.push(new);
        true
    }
}

impl Filter {
    fn admits(&self, key: &Key, entry: &Version<'_>) -> bool {
        self.created.contains(&entry.created)
            && self.changed.contains(&entry.changed)
            && self.version.contains(&entry.version)
            && self.fields.is_none_or(|fields| key.field_count() == usize::from(fields))
    }

    fn rank(&self, entry: &Version<'_>) -> u64 {
        let number = match self.sort_by {
            Some(SortBy::Created) => entry.created,
            Some(SortBy::Changed) => entry.changed,
            Some(SortBy::Version) => entry.version,
            None => 0,
        };
        if self.descending { u64::MAX - number } else { number }
    }
}

impl<'a> View<'a> {
    /// Like [`Self::page`], for the keys of `span`. It examines at least one, so that reads end.
    pub(super) fn filtered_page<E>(
        &mut self,
        (get, filter): (&Get, &Filter),
        span: &Span,
        page_bytes: usize,
        mut take: impl FnMut(Version<'a>, &Key, ItemId) -> E,
    ) -> Result<Page<E>, Error> {
        if let Some(revision) = get.revision {
            self.check_readable_at(revision)?;
            self.work.spend(self.space.history.mass_deletions_after(revision).count())?;
        }
        let selection = get.range.selection();
        let shown = |entry: Version<'a>| match get.keys_only {
            true => Version { value: &[], ..entry },
            false => entry,
        };
        let limit = get.limit.unwrap_or(u64::MAX);
        let mut first = Shortlist { heap: BinaryHeap::new(), bytes: 0, limit, page_bytes };
        let (mut visited, mut next) = (0, None);
        for (index, Candidate { key, id, mass_deletions }) in self.candidates(span, get).enumerate()
        {
            let has_worked_enough = self.work.spent() >= EXAMINED_BY_FILTERS
                && !is_broken(ServiceCanary::FiltersWithoutBound);
            // Without sorting, no later key can come before those that are taken.
            if (index > 0 && has_worked_enough) || (filter.sort_by.is_none() && first.is_full()) {
                next = Some(key.clone());
                break;
            }
            self.work.spend(mass_deletions.saturating_sub(1))?;
            self.examine(key)?;
            let Some(id) = id.filter(|_| selection.admits(key)) else { continue };
            let entry = shown(self.load(id)?);
            if matches!(get.range, Range::Key(_)) && limit > 0 {
                self.rights.to_read_entry(key, &entry)?;
            }
            let is_readable =
                self.rights.reads(&entry) || is_broken(ServiceCanary::SortsUnreadable);
            if is_readable && filter.admits(key, &entry) {
                let (rank, bytes) = (filter.rank(&entry), codec::size(&entry));
                if !first.offer(Taken { rank, index, key, id, bytes }) {
                    next = Some(key.clone());
                    break;
                }
            }
            visited += 1;
        }
        // The count at an earlier revision would cost work for each change since.
        let (count, uncounted) = match get.revision.is_none() && !selection.filters() {
            true => (self.space.entries.count(span) as u64, None),
            false => (visited, next.clone()),
        };
        let store = self.store;
        let load = |it: Taken<'a>| take(shown(Version::load(store, it.id)), it.key, it.id);
        let entries = first.heap.into_sorted_vec().into_iter().map(load).collect();
        Ok(Page { entries, count, uncounted, next })
    }
}
