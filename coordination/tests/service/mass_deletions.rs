//! Deletions of many keys: they are one item of the state, and no request can tell.

use crate::support::*;

const KEYS: usize = 3 * MASS_DELETION_KEYS;

fn switched(options: SpaceOptions) -> Server {
    let mut s = Server::with(options);
    s.service.raise_limits();
    s
}

fn between(start: usize, end: usize) -> Range {
    Range::Between(Some(nth(start)), Some(nth(end)))
}

/// Runs a request, checks that it has stored less than a byte per key, and restarts.
fn at_once(s: &mut Server, client: u32, request: impl IntoRequest) -> Answer {
    let bytes = |s: &mut Server| s.service.snapshot().iter().map(Bytes::len).sum::<usize>();
    let before = bytes(s);
    let answer = s.ok(client, request);
    assert!(bytes(s) < before + MASS_DELETION_KEYS);
    s.restart();
    answer
}

/// The keys of a range that were deleted after a revision. All were deleted in the next one.
fn deleted_after(s: &mut Server, revision: Revision, range: Range) -> Vec<Key> {
    let (mut from, mut deleted) = (Position::after(revision), Vec::new());
    loop {
        let request = SpaceRequest::Changes { range: range.clone(), from, old: true };
        let page = inner!(Answer::Changes, s.ok(1, request));
        for event in page.events {
            assert_eq!((event.at.revision, event.new), (revision + 1, None));
            deleted.push(event.old.unwrap().key);
        }
        if !page.more {
            return deleted;
        }
        from = page.next;
    }
}

fn count(s: &mut Server, revision: Option<Revision>) -> u64 {
    s.get(1, Get { revision, limit: Some(1), ..Get::new(Range::ALL) }).count
}

#[test]
fn a_large_delete_is_one_revision_that_watches_and_old_reads_see_whole() {
    let mut s = switched(open());
    s.fill(0..KEYS, 300);
    let before = s.revision();
    s.ok(1, watch(1, nth(KEYS / 2), None));
    s.ok(2, watch(1, nth(0), None));
    at_once(&mut s, 1, Delete::new(between(1, KEYS - 1)));
    assert_eq!((s.news(1), s.news(2)), (s.order, 0));
    assert_eq!(s.keys(), [nth(0), nth(KEYS - 1)]);
    assert_eq!(deleted_after(&mut s, before, Range::ALL), Vec::from_iter((1..KEYS - 1).map(nth)));
    assert_eq!(deleted_after(&mut s, before, between(700, 702)), [nth(700), nth(701)]);

    s.fill(0..KEYS, 1);
    at_once(&mut s, 1, Delete::new(Range::ALL));
    assert_eq!([Some(before), Some(before + 1), None].map(|at| count(&mut s, at)), [3000, 2, 0]);
    let old = s.get(1, Get { revision: Some(before), ..Get::new(between(5, 8)) }).entries;
    assert_eq!(Vec::from_iter(old.iter().map(|entry| entry.value.len())), [300; 3]);
}

#[test]
fn a_large_lease_takes_only_its_own_keys_with_it() {
    let mut s = switched(open());
    s.ok(1, lease(1, 1000));
    for i in 0..KEYS {
        s.ok(1, Put::new(nth(i), "").leased([1, LONG][i % 2]));
    }
    let before = s.revision();
    at_once(&mut s, 1, SpaceRequest::End(1));
    let even = Vec::from_iter((0..KEYS).step_by(2).map(nth));
    assert_eq!(deleted_after(&mut s, before, Range::ALL), even);

    at_once(&mut s, 1, Delete::new(between(2, KEYS)));
    let shown = s.ok(1, SpaceRequest::ShowLease { number: LONG, keys: true });
    assert_eq!(inner!(Answer::Lease, shown).keys, [nth(1)]);
}

#[test]
fn a_large_delete_keeps_to_its_limit_and_its_rights_and_is_undone_with_its_batch() {
    let mut s = switched(SpaceOptions { owner_only: true, drop_oldest: true, ..open() });
    s.fill((0..KEYS).filter(|&i| i != 7), 1);
    s.ok(2, Put::new(nth(7), ""));
    let twice = then(Delete::new(Range::ALL)).then(Put::new(nth(9), ""));
    assert_eq!(s.refused(1, twice), Mistake::ChangedTwice(nth(9)).into());
    assert_eq!(count(&mut s, None), KEYS as u64);

    at_once(&mut s, 1, Delete { limit: Some(KEYS as u64 - 2), ..Delete::new(Range::ALL) });
    assert_eq!(s.keys(), [nth(7), nth(KEYS - 1)]);
}

#[test]
fn a_mass_deletion_is_freed_in_steps_that_a_restart_continues() {
    let mut s = switched(open());
    s.fill(0..3 * SWEPT_PER_BATCH, 300);
    at_once(&mut s, 1, Delete::new(Range::ALL));
    s.ok(1, put("last", ""));
    let revision = s.revision();
    s.ok(1, SpaceRequest::Forget(revision));
    assert!(crate::large::finish_upkeep(&mut s) >= 6);
    assert!(s.service.snapshot().iter().map(Bytes::len).sum::<usize>() < 4 * SEGMENT_BYTES);
}
