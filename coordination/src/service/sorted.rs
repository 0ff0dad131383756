//! A sorted map from which many entries can be taken at once, without comparing their keys.
//!
//! The entries lie in chunks. Counting a range adds up lengths, and taking one moves whole chunks.

use std::ops::Range;

/// A longer chunk is split. Two neighbours that have half of this together are merged.
const CHUNK_ENTRIES: usize = 256;

/// From this many neighbouring entries on, making room for a chunk is quicker than inserting each.
const SPLICED_ENTRIES: usize = 16;

/// The place before an entry, or the end. A change of the map outdates it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    chunk: usize,
    index: usize,
}

const START: Place = Place { chunk: 0, index: 0 };

pub(super) struct Sorted<K, V> {
    /// None is empty.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

impl<K, V> Default for Sorted<K, V> {
    fn default() -> Self {
        Sorted { chunks: Vec::new(), len: 0 }
    }
}

/// The footprint counts entries, so a chunk must not keep the room of those that are gone.
fn shrink<T>(chunk: &mut Vec<T>) {
    if chunk.capacity() > 1 + chunk.len() / 2 * 3 {
        chunk.shrink_to_fit();
    }
}

impl<K: Ord, V> Sorted<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The place of the first key that is not `before`.
    pub(super) fn place(&self, before: impl Fn(&K) -> bool) -> Place {
        self.place_of_entry(|(key, _)| before(key))
    }

    /// The same for a test of whole entries. Those that pass must come first.
    pub(super) fn place_of_entry(&self, before: impl Fn(&(K, V)) -> bool) -> Place {
        let chunk = self.chunks.partition_point(|chunk| before(&chunk[chunk.len() - 1]));
        Place { chunk, index: self.chunks.get(chunk).map_or(0, |it| it.partition_point(before)) }
    }

    /// The entries from a place on.
    pub(super) fn from(&self, place: Place) -> impl DoubleEndedIterator<Item = &(K, V)> {
        self.between(place..self.all().end)
    }

    /// The last entry before a place.
    pub(super) fn before(&self, place: Place) -> Option<&(K, V)> {
        self.between(START..place).next_back()
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &(K, V)> {
        self.chunks.iter().flatten()
    }

    pub(super) fn all(&self) -> Range<Place> {
        START..Place { chunk: self.chunks.len(), index: 0 }
    }

    /// The place of this key, or else the place where it belongs.
    fn find(&self, key: &K) -> Result<Place, Place> {
        if self.last().is_none_or(|(last, _)| last < key) {
            return Err(self.all().end);
        }
        let at = self.place(|other| other < key);
        if self.chunks[at.chunk][at.index].0 == *key { Ok(at) } else { Err(at) }
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.find(key).ok().map(|at| &self.chunks[at.chunk][at.index].1)
    }

    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let Place { chunk, index } = match self.find(&key) {
            Ok(at) => {
                // The new key shares its bytes with those in the other indexes.
                return Some(
                    std::mem::replace(&mut self.chunks[at.chunk][at.index], (key, value)).1,
                );
            }
            Err(at) if at.chunk < self.chunks.len() => at,
            Err(_) => {
                if self.chunks.last().is_none_or(|last| last.len() == CHUNK_ENTRIES) {
                    self.chunks.push(Vec::new());
                }
                let chunk = self.chunks.len() - 1;
                Place { chunk, index: self.chunks[chunk].len() }
            }
        };
        self.len += 1;
        let entries = &mut self.chunks[chunk];
        // Doubling would leave up to half of a large index unused.
        if entries.len() == entries.capacity() {
            entries.reserve_exact(1 + entries.len() / 4);
        }
        entries.insert(index, (key, value));
        if entries.len() > CHUNK_ENTRIES {
            let upper = entries.split_off(CHUNK_ENTRIES / 2);
            entries.shrink_to_fit();
            self.chunks.insert(chunk + 1, upper);
        }
        None
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let at = self.find(key).ok()?;
        let (_, value) = self.chunks[at.chunk].remove(at.index);
        shrink(&mut self.chunks[at.chunk]);
        self.len -= 1;
        if self.chunks[at.chunk].len() < CHUNK_ENTRIES / 2 {
            self.tidy(at.chunk..at.chunk + 1);
        }
        Some(value)
    }

    pub(super) fn first_value_mut(&mut self) -> Option<&mut V> {
        Some(&mut self.chunks.first_mut()?[0].1)
    }

    pub(super) fn pop_first(&mut self) -> Option<(K, V)> {
        let entry = self.chunks.first_mut()?.remove(0);
        if self.chunks[0].is_empty() {
            self.chunks.remove(0);
        }
        self.len -= 1;
        Some(entry)
    }

    pub(super) fn last(&self) -> Option<&(K, V)> {
        self.chunks.last()?.last()
    }

    pub(super) fn pop_last(&mut self) -> Option<(K, V)> {
        let entry = self.chunks.last_mut()?.pop();
        self.chunks.pop_if(|last| last.is_empty());
        self.len -= 1;
        entry
    }

    /// The chunks that these places touch, each with the indexes that lie between the places.
    fn parts(
        &self,
        Range { start, end }: Range<Place>,
    ) -> impl DoubleEndedIterator<Item = (usize, Range<usize>)> {
        let last = if start < end { end.chunk + usize::from(end.index > 0) } else { 0 };
        (start.chunk..last).map(move |chunk| {
            let from = if chunk == start.chunk { start.index } else { 0 };
            (chunk, from..if chunk == end.chunk { end.index } else { self.chunks[chunk].len() })
        })
    }

    pub(super) fn between(&self, places: Range<Place>) -> impl DoubleEndedIterator<Item = &(K, V)> {
        self.parts(places).flat_map(|(chunk, indexes)| &self.chunks[chunk][indexes])
    }

    pub(super) fn count(&self, places: Range<Place>) -> usize {
        self.parts(places).map(|(_, indexes)| indexes.len()).sum()
    }

    /// The number of entries before a place.
    pub(super) fn rank(&self, place: Place) -> usize {
        self.count(START..place)
    }

    /// The place with this number of entries before it, or the end.
    pub(super) fn at_rank(&self, mut index: usize) -> Place {
        for (chunk, entries) in self.chunks.iter().enumerate() {
            let Some(rest) = index.checked_sub(entries.len()) else {
                return Place { chunk, index };
            };
            index = rest;
        }
        self.all().end
    }

    /// Moves the wanted entries between these places into a map of their own.
    pub(super) fn extract(
        &mut self,
        places: Range<Place>,
        wanted: impl Fn(&K, &V) -> bool,
    ) -> Self {
        let (parts, mut taken) = (Vec::from_iter(self.parts(places.clone())), Self::default());
        for (chunk, indexes) in parts.iter().cloned() {
            let entries = &mut self.chunks[chunk];
            let is_whole =
                indexes.len() == entries.len() && entries.iter().all(|(k, v)| wanted(k, v));
            let part = match is_whole {
                true => std::mem::take(entries),
                false => entries.extract_if(indexes, |(k, v)| wanted(k, v)).collect(),
            };
            taken.len += part.len();
            append(&mut taken.chunks, part);
        }
        self.len -= taken.len;
        self.tidy(places.start.chunk..places.start.chunk + parts.len());
        taken
    }

    /// Takes in the entries of a map with other keys. Those that stay neighbours move together.
    pub(super) fn absorb(&mut self, other: Self) {
        for mut rest in other.chunks {
            while let Some((first, _)) = rest.first() {
                let at = self.place(|key| key < first);
                let next = self.from(at).next();
                let fitting = rest.partition_point(|(key, _)| next.is_none_or(|it| *key < it.0));
                let later = rest.split_off(fitting.max(SPLICED_ENTRIES).min(rest.len()));
                let part = std::mem::replace(&mut rest, later);
                if fitting < SPLICED_ENTRIES {
                    part.into_iter().for_each(|(key, value)| _ = self.insert(key, value));
                    continue;
                }
                self.len += part.len();
                let upper = self.chunks.get_mut(at.chunk).map(|chunk| chunk.split_off(at.index));
                let after = at.chunk + usize::from(upper.is_some());
                self.chunks.splice(after..after, [part, upper.unwrap_or_default()]);
                self.tidy(at.chunk..after + 2);
            }
        }
    }

    /// Drops the empty ones among these chunks, and merges short ones with their neighbours.
    fn tidy(&mut self, chunks: Range<usize>) {
        let around = chunks.start.saturating_sub(1)..self.chunks.len().min(chunks.end + 1);
        let mut merged = Vec::with_capacity(around.len());
        for chunk in &mut self.chunks[around.clone()] {
            append(&mut merged, std::mem::take(chunk));
        }
        self.chunks.splice(around, merged);
    }
}

fn append<T>(chunks: &mut Vec<Vec<T>>, mut chunk: Vec<T>) {
    match chunks.last_mut() {
        _ if chunk.is_empty() => {}
        Some(last) if last.len() + chunk.len() <= CHUNK_ENTRIES / 2 => last.append(&mut chunk),
        _ => chunks.push(chunk),
    }
    chunks.last_mut().into_iter().for_each(shrink);
}

impl<K: Ord, V> FromIterator<(K, V)> for Sorted<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut sorted = Sorted::default();
        entries.into_iter().for_each(|(key, value)| _ = sorted.insert(key, value));
        sorted
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    fn assert_same(sorted: &Sorted<u32, u32>, model: &BTreeMap<u32, u32>) {
        assert!(sorted.iter().map(|(k, v)| (k, v)).eq(model));
        assert_eq!(sorted.len(), model.len());
        assert!(sorted.chunks.iter().all(|chunk| (1..=CHUNK_ENTRIES).contains(&chunk.len())));
        assert!(sorted.chunks.len() <= 2 + 8 * model.len() / CHUNK_ENTRIES);
    }

    #[test]
    fn it_behaves_like_the_standard_map() {
        let mut dice = ChaCha8Rng::seed_from_u64(1);
        let (mut sorted, mut model) = (Sorted::default(), BTreeMap::new());
        for round in 0..200 {
            let [start, end] = [(); 2].map(|()| dice.random_range(0..6000));
            for step in 0..1000 {
                let key = if round % 7 == 0 { start + step } else { dice.random_range(0..5000) };
                assert_eq!(sorted.get(&key), model.get(&key));
                match round % 20 < 12 {
                    true => assert_eq!(sorted.insert(key, step), model.insert(key, step)),
                    false => assert_eq!(sorted.remove(&key), model.remove(&key)),
                }
            }
            assert_eq!(sorted.pop_last(), model.pop_last());
            assert_eq!(sorted.pop_first(), model.pop_first());
            let places = sorted.place(|key| *key < start)..sorted.place(|key| *key < end);
            let inside = Vec::from_iter(model.range(start..end.max(start)).map(|(k, v)| (*k, *v)));
            assert!(sorted.between(places.clone()).rev().eq(inside.iter().rev()));
            assert_eq!(sorted.count(places.clone()), inside.len());
            assert_eq!(sorted.rank(places.start), model.range(..start).count());
            assert!(sorted.at_rank(sorted.rank(places.start)) == places.start);

            let below = [0, 10, 500, 1000][dice.random_range(0..4)];
            let taken = BTreeMap::from_iter(inside.into_iter().filter(|(_, value)| *value < below));
            model.retain(|key, _| !taken.contains_key(key));
            let extracted = sorted.extract(places, |_, value| *value < below);
            assert_same(&extracted, &taken);
            assert_same(&sorted, &model);
            if round % 3 == 0 {
                sorted.absorb(extracted);
                model.extend(taken);
                assert_same(&sorted, &model);
            }
        }
    }
}
