//! Reads a space as one client may see it: a page of entries, now or earlier, or of the history.

use itertools::Itertools;

use super::budget::Budget;
use super::history::Change;
use super::items::{Summary, Version};
use super::large::Room;
use super::rights::Rights;
use super::space::Space;
use super::store::{ItemId, Store};
use crate::limits::{CHANGES_PER_COUNT, EXAMINED_PER_READ, MAX_BOUNDARIES};
use crate::range::Span;
use crate::rules::Rules;
use crate::wire::list::Page;
use crate::{Changes, Error, Event, Found, Get, Key, Measure, Position, Range, Revision, codec};

/// A key that a read examines.
pub(super) struct Candidate<'a> {
    pub(super) key: &'a Key,
    /// Its version at the revision that is read, if it had one.
    pub(super) id: Option<ItemId>,
    /// In how many mass deletions it was looked at.
    pub(super) mass_deletions: usize,
}

type Candidates<'a> = Box<dyn Iterator<Item = Candidate<'a>> + 'a>;

/// A space, and the client that reads it.
pub(super) struct View<'a> {
    pub(super) rules: &'static Rules,
    pub(super) store: &'a Store,
    pub(super) space: &'a Space,
    pub(super) rights: Rights,
    pub(super) work: &'a mut Budget,
    /// The part of `work` that a single test may use.
    pub(super) examined_per_test: usize,
}

impl<'a> View<'a> {
    pub(super) fn new(
        rules: &'static Rules,
        store: &'a Store,
        space: &'a Space,
        rights: Rights,
        work: &'a mut Budget,
    ) -> View<'a> {
        View { rules, store, space, rights, work, examined_per_test: EXAMINED_PER_READ }
    }

    pub(super) fn examine(&mut self, key: &Key) -> Result<(), Error> {
        self.work.spend(1)?;
        self.work.scan(key.as_bytes().len())
    }

    pub(super) fn load(&mut self, id: ItemId) -> Result<Version<'a>, Error> {
        let version = Version::load(self.store, id);
        self.work.scan(version.readers_bytes())?;
        Ok(version)
    }

    /// Reads one page, or one larger entry.
    pub(super) fn get(&mut self, get: &Get, room: Room) -> Result<Found, Error> {
        self.page(get, None, room, |version, key, _| version.into_entry(key)).map(Page::into_found)
    }

    /// Like [`Self::get`], but the read ends before `until`, and `take` makes the entries.
    pub(super) fn page<E>(
        &mut self,
        get: &Get,
        until: Option<&Key>,
        room: Room,
        mut take: impl FnMut(Version<'a>, &Key, ItemId) -> E,
    ) -> Result<Page<E>, Error> {
        self.rights.to_read()?;
        // Below level 4, no read with a filter is valid.
        let split = get.split_filter();
        let get = split.as_ref().map_or(get, |(_, unfiltered)| unfiltered);
        let selection = get.range.selection();
        let mut span = remaining(&selection.span, get);
        match until.map(Key::as_bytes) {
            Some(key) if get.backwards => span.start = span.start.max([key, &[0]].concat()),
            Some(key) => span.end = span.end.min(key.to_vec()),
            None => {}
        }
        if let Some((filter, _)) = &split {
            return self.filtered_page((get, filter), &span, room.page_bytes, take);
        }
        let total = self.count(&span, get.revision, selection.filters(), room)?;
        let (counts, count) = (total.is_none(), total.unwrap_or(0) as u64);
        let mut found = Page { entries: Vec::new(), count, uncounted: None, next: None };
        let (mut bytes, mut examined) = (0, 0);
        for Candidate { key, id, mass_deletions } in self.candidates(&span, get) {
            if found.next.is_some() && !counts {
                break;
            }
            if examined >= EXAMINED_PER_READ {
                found.next.get_or_insert_with(|| key.clone());
                found.uncounted = counts.then(|| key.clone());
                break;
            }
            examined += mass_deletions.max(1);
            self.work.spend(mass_deletions.saturating_sub(1))?;
            self.examine(key)?;
            let Some(id) = id.filter(|_| selection.admits(key)) else { continue };
            found.count += u64::from(counts);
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
            if get.limit == Some(taken) || (taken > 0 && bytes > room.page_bytes) {
                found.next = Some(key.clone());
            } else {
                found.entries.push(take(version, key, id));
            }
        }
        Ok(found)
    }

    /// Every `every`th key of the rest of a read, as entries without values. It skips whole chunks
    /// of the index, and leaves out what the client may not read.
    pub(super) fn boundaries(
        &mut self,
        get: &Get,
        every: usize,
    ) -> Result<Page<Version<'a>>, Error> {
        self.rights.to_read()?;
        let mut all = self.space.entries.within(&remaining(&get.range.selection().span, get));
        let skipped = every.clamp(1, EXAMINED_PER_READ) - 1;
        let mut next = |n| if get.backwards { all.nth_back(n) } else { all.nth(n) };
        let mut found = Page { entries: Vec::new(), count: 0, uncounted: None, next: None };
        next(0);
        for (key, entry) in std::iter::from_fn(|| next(skipped)).take(MAX_BOUNDARIES) {
            self.examine(key)?;
            let version = Version { value: &[], ..self.load(entry.id)? };
            found.entries.extend(self.rights.reads(&version).then_some(version));
        }
        Ok(found)
    }

    pub(super) fn check_readable_at(&self, revision: Revision) -> Result<(), Error> {
        self.space.check_exists(revision)?;
        if revision < self.space.head.revision { self.space.check_kept(revision) } else { Ok(()) }
    }

    /// The number of entries in a span at a revision, or `None` if the read is to count those that
    /// it visits. The number follows from the current one and the changes since.
    fn count(
        &mut self,
        span: &Span,
        revision: Option<Revision>,
        filters: bool,
        room: Room,
    ) -> Result<Option<usize>, Error> {
        let space = self.space;
        let mut count = space.entries.count(span);
        let Some(revision) = revision else { return Ok((!filters).then_some(count)) };
        self.check_readable_at(revision)?;
        let mut singles = space.history.count_from(revision + 1);
        for removed in space.history.mass_deletions_after(revision) {
            self.work.spend(1)?;
            count += removed.count(removed.places(span));
            singles -= removed.len();
        }
        if self.rules.counts_by_visiting {
            let most = singles.min(EXAMINED_PER_READ).saturating_sub(count);
            let is_narrow = space.history.versions_within(span).take(most).count() < most;
            if filters || is_narrow || (room.counts_in_pages && singles > CHANGES_PER_COUNT) {
                return Ok(None);
            }
        }
        for change in space.history.singles_after(revision) {
            self.examine(change.key)?;
            let was = change.old.is_some();
            let is = change.new.is_some();
            if was != is && span.contains(change.key.as_bytes()) {
                count = count + usize::from(was) - usize::from(is);
            }
        }
        Ok((!filters).then_some(count))
    }

    /// The item of the version that a key had at a revision. If that revision is compacted, it may
    /// be another one.
    pub(super) fn item_at(&self, key: &Key, revision: Revision) -> Option<ItemId> {
        let get = Get { revision: Some(revision), ..Get::new(key) };
        self.candidates(&get.range.selection().span, &get).next()?.id
    }

    /// The keys of a span at the revision and in the direction of `get`.
    pub(super) fn candidates(&self, span: &Span, get: &Get) -> Candidates<'a> {
        let Space { entries, history, .. } = self.space;
        let backwards = get.backwards;
        let later = get.revision.and_then(|at| history.first_item_from(at + 1));
        let limit = later.unwrap_or(ItemId::MAX);
        let unchanged = move |mass_deletions| {
            move |(key, entry): &'a (Key, Summary)| Candidate {
                key,
                id: (entry.id < limit).then_some(entry.id),
                mass_deletions,
            }
        };
        let current = directed(entries.within(span).map(unchanged(0)), backwards);
        if later.is_none() {
            return current;
        }
        let earlier = history.versions_within(span).map(move |(key, all)| Candidate {
            key,
            id: all.before(limit),
            mass_deletions: 0,
        });
        let deleted = history.mass_deletions_from(limit).map(|removed| {
            directed(removed.between(removed.places(span)).map(unchanged(1)), backwards)
        });
        let sources = [current, directed(earlier, backwards)].into_iter().chain(deleted);
        let merged = sources
            .kmerge_by(move |a, b| if backwards { a.key > b.key } else { a.key < b.key })
            .coalesce(|a, b| {
                let id = a.id.or(b.id);
                let mass_deletions = a.mass_deletions + b.mass_deletions;
                if a.key == b.key { Ok(Candidate { id, mass_deletions, ..a }) } else { Err((a, b)) }
            });
        // In a long history, keys that did not exist then must count as examined too.
        let keeps_absent = self.rules.keeps_absent;
        Box::new(merged.filter(move |candidate| keeps_absent || candidate.id.is_some()))
    }

    /// Reads one page of the history, or one larger change. The page also ends when the work budget
    /// is used up.
    pub(super) fn changes(
        &mut self,
        range: &Range,
        from: Position,
        old: bool,
        room: Room,
    ) -> Result<Changes, Error> {
        self.rights.to_read()?;
        self.space.check_history(from)?;
        let (selection, mut events, mut bytes) = (range.selection(), Vec::new(), 0);
        for change in self.space.history.from(from, &selection.span) {
            let event = self.examine(change.key).and_then(|()| {
                if selection.contains(change.key) {
                    self.event(change, old, room)
                } else {
                    Ok(None)
                }
            });
            bytes += event.iter().flatten().map(codec::size).sum::<usize>();
            match event {
                Ok(None) => {}
                Ok(Some(event)) if events.is_empty() || bytes <= room.page_bytes => {
                    events.push(event)
                }
                Err(error @ Error::TooLarge(Measure::Reply, _)) if events.is_empty() => Err(error)?,
                _ => return Ok(Changes { events, next: change.at, more: true }),
            }
        }
        Ok(Changes { events, next: Position::after(self.space.head.revision), more: false })
    }

    /// The change as the client may see it, if at all.
    pub(super) fn event(
        &mut self,
        change: Change<'_>,
        with_old: bool,
        room: Room,
    ) -> Result<Option<Event>, Error> {
        let mut visible = |id: Option<ItemId>| {
            let version = id.map(|id| self.load(id)).transpose()?;
            Ok::<_, Error>(version.filter(|version| self.rights.reads(version)))
        };
        let (new, old) = (visible(change.new)?, visible(change.old)?);
        let sent = new.iter().chain(old.iter().filter(|_| with_old));
        let bytes = codec::size(change.key) + sent.map(codec::size).sum::<usize>();
        Budget::of(Measure::Reply, room.change_bytes).spend(bytes)?;
        Ok((new.is_some() || old.is_some()).then(|| Event {
            at: change.at,
            key: change.key.clone(),
            new: new.map(|version| version.into_entry(change.key)),
            old: old.filter(|_| with_old).map(|version| version.into_entry(change.key)),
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
    ascending: impl DoubleEndedIterator<Item = Candidate<'a>> + 'a,
    backwards: bool,
) -> Candidates<'a> {
    if backwards { Box::new(ascending.rev()) } else { Box::new(ascending) }
}
