//! Encoded keys and ranges behave as their definitions on lists of fields say.

use std::collections::BTreeSet;
use std::mem::discriminant;

use crate::dice::Dice;
use crate::support::*;

/// The definition of a range.
pub(crate) fn contains(range: &Range, key: &Key) -> bool {
    let fields = |key: &Key| Vec::from_iter(key.fields());
    let key = fields(key);
    match range {
        Range::Key(one) => key == fields(one),
        Range::Between(start, end) => {
            start.iter().all(|s| fields(s) <= key) && end.iter().all(|e| key < fields(e))
        }
        Range::Under(start) => key.starts_with(&fields(start)),
        Range::Prefix(start) => fields(start).split_last().is_none_or(|(last, before)| {
            match (key.strip_prefix(before).and_then(<[_]>::first), last) {
                (Some(Field::Text(a)), Field::Text(b)) => a.starts_with(b),
                (Some(Field::Bytes(a)), Field::Bytes(b)) => a.starts_with(b),
                (field, _) => field == Some(last),
            }
        }),
        Range::Pattern(all) => all.len() == key.len() && all.iter().zip(&key).all(matches),
    }
}

fn matches((pattern, field): (&FieldPattern, &Field)) -> bool {
    match pattern {
        FieldPattern::Any => true,
        FieldPattern::Is(wanted) => field == wanted,
        FieldPattern::Between(start, end) => {
            start.iter().chain(end).all(|bound| discriminant(bound) == discriminant(field))
                && start.iter().all(|start| start <= field)
                && end.iter().all(|end| field < end)
        }
    }
}

/// Fields that look like the encoding's own marks, or lie at its edges.
fn awkward() -> Dice {
    let bytes: [&[u8]; 9] = [&[], &[0], &[0, 0], &[0, 1], &[0, 255], &[1], &[255], &[255, 0], b"a"];
    let mut fields = Vec::from(bytes.map(Field::from));
    fields.extend(["", "\0", "\0\u{1}", "a", "a\0", "ab", "é"].map(Field::from));
    fields.extend([i64::MIN, -1, 0, 1, 255, 256, i64::MAX].map(Field::from));
    fields.extend([false, true].map(Field::from));
    Dice { fields, ..Dice::new(1) }
}

#[test]
fn keys_keep_their_fields_and_sort_by_them() {
    let mut dice = awkward();
    for _ in 0..20_000 {
        let (a, b) = (dice.list(3, Dice::field), dice.list(3, Dice::field));
        let key = Key::new(a.clone());
        assert_eq!(key.cmp(&Key::new(b.clone())), a.cmp(&b), "{a:?} {b:?}");
        assert_eq!(Vec::from_iter(key.fields()), a);
        assert_eq!(Key::from_bytes(key.as_bytes()), Some(key));
    }
}

#[test]
fn a_key_has_only_one_encoding() {
    let mut dice = Dice::new(1);
    for _ in 0..50_000 {
        let bytes = dice.list(7, |dice| dice.pick(&[0, 0, 1, 1, 2, 3, 4, 255]));
        assert!(Key::from_bytes(&bytes).is_none_or(|k| Key::new(k.fields()).as_bytes() == bytes));
    }
}

#[test]
fn a_read_finds_exactly_the_keys_of_its_range() {
    let (mut s, mut dice) = (Server::new(), awkward());
    let stored = BTreeSet::from_iter((0..300).map(|_| dice.key()));
    for key in &stored {
        s.ok(1, Put::new(key.clone(), ""));
    }
    for _ in 0..1000 {
        let range = dice.range();
        let expected = Vec::from_iter(stored.iter().filter(|key| contains(&range, key)).cloned());
        let found = s.get(1, Get::new(range.clone()));
        assert_eq!((found.count as usize, keys(&found.entries)), (expected.len(), expected));
    }
}

#[test]
fn a_large_index_stays_right_while_it_grows_and_shrinks() {
    let (mut s, mut dice, mut stored) = (Server::new(), Dice::new(1), BTreeSet::new());
    for round in 0..60 {
        let start = dice.below(8000) as usize;
        let span = start..start + dice.below(3000) as usize;
        let range = Range::Between(Some(nth(span.start)), Some(nth(span.end)));
        let found = keys(&s.get(1, Get::new(range.clone())).entries);
        assert_eq!(found, Vec::from_iter(stored.range(span.clone()).copied().map(nth)));
        if round % 2 == 0 {
            s.fill(span.clone(), 0);
            stored.extend(span);
        } else {
            s.ok(1, Delete::new(range));
            stored.retain(|i| !span.contains(i));
        }
    }
}
