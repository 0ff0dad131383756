//! The keys that a transaction writes, to find one that it may write twice.
//!
//! A transaction can have tens of thousands of operations. So deleted ranges are kept sorted and
//! joined, and of two sets the smaller is always checked against the larger.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::check::Op;
use crate::errors::{DUPLICATE_KEY, Result, require};
use crate::keys::Keys;
use crate::messages::{RequestOp, TxnRequest};

#[derive(Default)]
pub(super) struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deleted_keys: BTreeSet<&'a [u8]>,
    /// The first key of each deleted range, with the first key after it, if any. No two overlap.
    deleted_spans: BTreeMap<&'a [u8], Option<&'a [u8]>>,
}

impl<'a> Writes<'a> {
    pub(super) fn add_put(&mut self, key: &'a [u8]) {
        self.puts.insert(key);
    }

    pub(super) fn add_delete(&mut self, keys: Keys<'a>) {
        let (mut start, mut end) = match keys {
            Keys::One(key) => {
                self.deleted_keys.insert(key);
                return;
            }
            Keys::Span(start, end) => (start, end),
        };
        let upto = end.map_or(Bound::Unbounded, Bound::Included);
        while let Some((&other, &other_end)) =
            self.deleted_spans.range::<&[u8], _>((Bound::Unbounded, upto)).next_back()
            && other_end.is_none_or(|other_end| start <= other_end)
        {
            self.deleted_spans.remove(other);
            start = start.min(other);
            end = end.zip(other_end).map(|(end, other_end)| end.max(other_end));
        }
        self.deleted_spans.insert(start, end);
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let before = (Bound::Unbounded, Bound::Included(key));
        let span = self.deleted_spans.range::<[u8], _>(before).next_back();
        self.puts.contains(key)
            || self.deleted_keys.contains(key)
            || span.is_some_and(|(start, end)| Keys::Span(start, *end).contains(key))
    }

    /// What either branch writes. Fails if any way through them puts a key and writes it again.
    pub(super) fn of_txn(request: &'a TxnRequest) -> Result<Writes<'a>> {
        let branches = (Writes::of_branch(&request.success)?, Writes::of_branch(&request.failure)?);
        let (smaller, larger) = by_size(branches);
        Ok(larger.with(smaller))
    }

    fn of_branch(branch: &'a [RequestOp]) -> Result<Writes<'a>> {
        let mut all = Writes::default();
        for op in branch {
            let mut new = Writes::default();
            match Op::of(op)? {
                Op::Range(_) => continue,
                Op::Put(put) => new.add_put(&put.key),
                Op::Delete(delete) => new.add_delete(Keys::new(&delete.key, &delete.range_end)),
                Op::Txn(txn) => new = Writes::of_txn(txn)?,
            }
            let (smaller, larger) = by_size((new, all));
            require(!smaller.puts.iter().any(|key| larger.contains(key)), DUPLICATE_KEY)?;
            require(!smaller.deletes().any(|keys| larger.puts_one_of(keys)), DUPLICATE_KEY)?;
            all = larger.with(smaller);
        }
        Ok(all)
    }

    fn deletes(&self) -> impl Iterator<Item = Keys<'a>> {
        let spans = self.deleted_spans.iter().map(|(start, end)| Keys::Span(start, *end));
        self.deleted_keys.iter().map(|key| Keys::One(key)).chain(spans)
    }

    fn puts_one_of(&self, keys: Keys<'a>) -> bool {
        let (Keys::One(first) | Keys::Span(first, _)) = keys;
        self.puts.range(first..).next().is_some_and(|key| keys.contains(key))
    }

    fn with(mut self, other: Writes<'a>) -> Writes<'a> {
        other.deletes().for_each(|keys| self.add_delete(keys));
        self.puts.extend(other.puts);
        self
    }

    fn len(&self) -> usize {
        self.puts.len() + self.deleted_keys.len() + self.deleted_spans.len()
    }
}

/// Returns the smaller set first.
fn by_size<'a>((a, b): (Writes<'a>, Writes<'a>)) -> (Writes<'a>, Writes<'a>) {
    if a.len() <= b.len() { (a, b) } else { (b, a) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::cases;

    #[test]
    fn joined_ranges_contain_exactly_the_keys_of_their_parts() {
        let keys: [&[u8]; 8] = [b"", b"\0", b"a", b"a\0", b"b", b"c", b"d", b"e"];
        for mut random in cases() {
            let ends = random.list(6, |random| (random.pick(&keys[1..]), random.pick(&keys)));
            let deletes = ends.iter().map(|(key, end)| Keys::new(key, end));
            let mut writes = Writes::default();
            deletes.clone().for_each(|deleted| writes.add_delete(deleted));
            for key in keys {
                let expected = deletes.clone().any(|deleted| deleted.contains(key));
                assert_eq!(writes.contains(key), expected, "{key:?} in {ends:?}");
            }
        }
    }
}
