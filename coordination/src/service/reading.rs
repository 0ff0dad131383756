//! Reads a space as one client may see it: a page of entries, now or earlier, or of the history.

use std::collections::BTreeMap;

use super::budget::Budget;
use super::items::Version;
use super::rights::Rights;
use super::space::{Change, Space};
use super::store::{ItemId, Store};
use crate::limits::EXAMINED_PER_READ;
use crate::range::Span;
use crate::{Changes, Error, Event, Found, Get, Key, Position, Range, Revision, codec};

type Candidates<'a> = Box<dyn Iterator<Item = (&'a Key, ItemId)> + 'a>;

/// A space, and the client that reads it.
pub(super) struct View<'a> {
    pub(super) store: &'a Store,
    pub(super) space: &'a Space,
    pub(super) rights: Rights,
    pub(super) work: &'a mut Budget,
}

impl<'a> View<'a> {
    pub(super) fn examine(&mut self, key: &Key) -> Result<(), Error> {
        self.work.spend(1)?;
        self.work.scan(key.as_bytes().len())
    }

    pub(super) fn load(&mut self, id: ItemId) -> Result<Version<'a>, Error> {
        let version = Version::load(self.store, id);
        self.work.scan(version.readers_bytes())?;
        Ok(version)
    }

    /// Reads at most `page_bytes`, or one larger entry.
    pub(super) fn get(&mut self, get: &Get, page_bytes: usize) -> Result<Found, Error> {
        self.rights.to_read()?;
        let selection = get.range.selection();
        let (candidates, total) = self.candidates(&remaining(&selection.span, get), get)?;
        let count = if selection.filters() { 0 } else { total as u64 };
        let mut found = Found { entries: Vec::new(), count, uncounted: None, next: None };
        let mut bytes = 0;
        for (examined, (key, id)) in candidates.enumerate() {
            if found.next.is_some() && !selection.filters() {
                break;
            }
            if examined == EXAMINED_PER_READ {
                found.next.get_or_insert_with(|| key.clone());
                found.uncounted = selection.filters().then(|| key.clone());
                break;
            }
            self.examine(key)?;
            if !selection.admits(key) {
                continue;
            }
            found.count += u64::from(selection.filters());
            if found.next.is_some() {
                continue;
            }
            let mut version = self.load(id)?;
            if matches!(get.range, Range::Key(_)) && get.limit != Some(0) {
                self.rights.to_read_entry(key, &version)?;
            } else if !self.rights.reads(&version) {
                continue;
            }
            if get.keys_only {
                version.value = &[];
            }
            bytes += codec::size(&version);
            let taken = found.entries.len() as u64;
            if get.limit == Some(taken) || (taken > 0 && bytes > page_bytes) {
                found.next = Some(key.clone());
            } else {
                found.entries.push(version.into_entry(key));
            }
        }
        Ok(found)
    }

    /// The entries of a span at the revision and in the direction of `get`, and their number.
    fn candidates(&mut self, span: &Span, get: &Get) -> Result<(Candidates<'a>, usize), Error> {
        let (entries, backwards) = (&self.space.entries, get.backwards);
        let current = entries.within(span);
        let count = current.len();
        let current = directed(current, backwards);
        let Some(revision) = get.revision else { return Ok((current, count)) };
        let changed = self.changed_since(revision, span)?;
        let old: Vec<_> = changed.iter().filter_map(|(key, id)| Some((*key, (*id)?))).collect();
        let count = count + old.len() - changed.keys().filter_map(|key| entries.get(key)).count();
        let mut old = directed(old.into_iter(), backwards).peekable();
        let mut same = current.filter(move |(key, _)| !changed.contains_key(key)).peekable();
        let merged = std::iter::from_fn(move || match (old.peek(), same.peek()) {
            (Some(a), Some(b)) if (a.0 < b.0) == backwards => same.next(),
            _ => old.next().or_else(|| same.next()),
        });
        Ok((Box::new(merged), count))
    }

    /// The keys of a span that changed after `revision`, with their versions at that revision.
    fn changed_since(
        &mut self,
        revision: Revision,
        span: &Span,
    ) -> Result<BTreeMap<&'a Key, Option<ItemId>>, Error> {
        self.space.check_exists(revision)?;
        if revision < self.space.head.revision {
            self.space.check_kept(revision)?;
        }
        let mut changed = BTreeMap::new();
        for change in self.space.changes_from(Position::after(revision)) {
            self.examine(&change.key)?;
            if span.contains(change.key.as_bytes()) {
                changed.entry(&change.key).or_insert(change.old);
            }
        }
        Ok(changed)
    }

    /// Reads at most `page_bytes` of the history, or one larger change. The page also ends when
    /// the work budget is used up.
    pub(super) fn changes(
        &mut self,
        range: &Range,
        from: Position,
        old: bool,
        page_bytes: usize,
    ) -> Result<Changes, Error> {
        self.rights.to_read()?;
        self.space.check_history(from)?;
        let (selection, mut events, mut bytes) = (range.selection(), Vec::new(), 0);
        for change in self.space.changes_from(from) {
            let event = self.examine(&change.key).and_then(|()| {
                if selection.contains(&change.key) { self.event(change, old) } else { Ok(None) }
            });
            bytes += event.iter().flatten().map(codec::size).sum::<usize>();
            match event {
                Ok(None) => {}
                Ok(Some(event)) if events.is_empty() || bytes <= page_bytes => events.push(event),
                _ => return Ok(Changes { events, next: change.at, more: true }),
            }
        }
        Ok(Changes { events, next: Position::after(self.space.head.revision), more: false })
    }

    /// The change as the client may see it, if at all.
    fn event(&mut self, change: &Change, with_old: bool) -> Result<Option<Event>, Error> {
        let mut visible = |id: Option<ItemId>| {
            let version = id.map(|id| self.load(id)).transpose()?;
            Ok::<_, Error>(version.filter(|version| self.rights.reads(version)))
        };
        let (new, old) = (visible(change.new_version())?, visible(change.old)?);
        Ok((new.is_some() || old.is_some()).then(|| Event {
            at: change.at,
            key: change.key.clone(),
            new: new.map(|version| version.into_entry(&change.key)),
            old: old.filter(|_| with_old).map(|version| version.into_entry(&change.key)),
        }))
    }
}

/// The part of a span that a resumed read has not seen.
fn remaining(span: &Span, get: &Get) -> Span {
    let Span { start, end } = span.clone();
    match get.resume.as_ref().map(Key::as_bytes) {
        None => Span { start, end },
        Some(key) if get.backwards => Span { start, end: end.min([key, &[0]].concat()) },
        Some(key) => Span { start: start.max(key.to_vec()), end },
    }
}

fn directed<'a>(
    ascending: impl DoubleEndedIterator<Item = (&'a Key, ItemId)> + 'a,
    backwards: bool,
) -> Candidates<'a> {
    if backwards { Box::new(ascending.rev()) } else { Box::new(ascending) }
}
