//! Entries, revisions, tests, operations and the history.

use crate::support::*;

#[test]
fn an_entry_records_its_revisions_its_version_and_its_writer() {
    let mut s = Server::new();
    let facts = |s: &mut Server| s.entry("a").map(|e| (e.created, e.changed, e.version, e.owner));
    s.ok(1, put("a", "x"));
    assert_eq!(facts(&mut s), Some((2, 2, 1, 1)));
    s.ok(2, put("a", "x"));
    assert_eq!(facts(&mut s), Some((2, 3, 2, 2)));
    s.ok(1, delete("a"));
    s.ok(1, put("a", "x"));
    assert_eq!(facts(&mut s), Some((5, 5, 1, 1)));
}

#[test]
fn the_revision_grows_by_one_with_each_request_that_changes_something() {
    let mut s = Server::new();
    assert_eq!(s.ask(1, delete("a")).revision, 1);
    assert_eq!(s.ask(1, all([put("a", ""), put("b", "")])).revision, 2);
    assert_eq!(s.ask(1, Get::new(Range::ALL)).revision, 2);
    assert_eq!(s.ask(1, SpaceRequest::Keep(5)).revision, 2, "errors carry it too");
    assert_eq!(s.ask(1, to(ETCD_SPACE, SpaceRequest::Show)).revision, 1);
}

#[test]
fn a_numbered_key_gets_a_growing_number_and_replaces_nothing() {
    let (mut s, next) = (Server::new(), Put { numbered: true, ..put("n", "") });
    s.fill([2], 0);
    let numbers = [1, 3].map(|number| Outcome::Put { number: Some(number), old: None });
    assert_eq!(s.run(1, all([next.clone(), next.clone()])).outcomes, numbers);
    s.ok(1, then(Delete::new(Range::ALL)).then(next));
    assert_eq!(s.keys(), [nth(4)]);
}

#[test]
fn a_missing_key_or_empty_range_has_the_numbers_0_and_no_value() {
    use Subject::{Changed, Count, Created, Lease, Value, Version};
    let mut s = Server::new();
    for range in [key!["a"].into(), Range::ALL, Range::Between(Some(nth(2)), Some(nth(1)))] {
        for zero in [Created(0), Changed(0), Version(0), Lease(0), Count(0)] {
            assert!(s.passes(1, Test::new(range.clone(), Compare::Equal, zero.clone())));
            assert!(!s.passes(1, Test::new(range.clone(), Compare::NotEqual, zero)));
        }
        for compare in [Compare::Equal, Compare::NotEqual, Compare::Less, Compare::Greater] {
            assert!(!s.passes(1, Test::new(range.clone(), compare, Value("x".into()))));
        }
    }
}

#[test]
fn a_test_must_hold_for_all_entries_of_its_range() {
    let mut s = Server::new();
    s.ok(1, all([put("a", "1"), put("b", "3")]));
    assert!(s.passes(1, Test::new(Range::ALL, Compare::Less, Subject::Value("4".into()))));
    assert!(!s.passes(1, Test::new(Range::ALL, Compare::Less, Subject::Value("2".into()))));
    assert!(s.passes(1, Test::new(Range::ALL, Compare::Equal, Subject::Count(2))));
}

#[test]
fn nested_tests_see_the_old_state_and_operations_the_new_one() {
    let nested = when(Test::exists(key!["a"])).otherwise(Get::new(key!["a"]));
    let mut outer = Server::new().run(1, then(put("a", "x")).then(nested));
    let nested = inner!(Outcome::Batch, outer.outcomes.remove(1));
    assert!(!nested.passed);
    assert_eq!(inner!(Outcome::Get, &nested.outcomes[0]).entries[0].value, "x");
}

#[test]
fn a_batch_that_fails_or_changes_a_key_twice_changes_nothing() {
    let (mut s, twice) = (Server::new(), Error::from(Mistake::ChangedTwice(key!["a"])));
    s.ok(1, put("a", "old"));
    let before = s.entry("a");
    assert_eq!(s.refused(1, then(put("a", "")).then(then(put("a", "")))), twice);
    assert_eq!(s.refused(1, then(put("a", "")).then(Delete::new(Range::ALL))), twice);
    assert_eq!(s.refused(1, then(delete("a")).then(put("a", ""))), twice);
    assert_eq!(s.refused(1, then(delete("a")).then(put("b", "").leased(5))), Error::Expired(5));
    assert_eq!(s.entry("a"), before);
    s.ok(1, all([delete("a"), delete("a")]));
}

#[test]
fn a_put_can_keep_the_value_or_the_lease_of_an_existing_entry() {
    let mut s = Server::new();
    let same_value = Put { content: None, ..put("a", "").leased(LONG) };
    let same_lease = Put { lease: LeaseChange::Keep, old: true, ..put("a", "new") };
    assert_eq!(s.refused(1, same_value.clone()), Error::NotFound(key!["a"]));
    assert_eq!(s.refused(1, same_lease.clone()), Error::NotFound(key!["a"]));
    s.ok(1, put("a", "old"));
    s.ok(1, same_value);
    let old = s.entry("a");
    assert_eq!(old.as_ref().unwrap().value, "old");
    assert_eq!(s.run(1, same_lease).outcomes, [Outcome::Put { number: None, old }]);
    assert_eq!(s.entry("a").unwrap().lease, Some(LONG));
}

#[test]
fn pages_at_one_revision_join_up_from_either_end_while_the_space_changes() {
    for backwards in [false, true] {
        let mut s = Server::sized(SMALL);
        s.fill(0..10, 0);
        let mut get = Get { revision: Some(2), backwards, ..Get::new(Range::ALL) };
        let mut seen = Vec::new();
        for page in 0..5 {
            let found = s.get(1, get.clone());
            assert_eq!(found.count as usize, 10 - seen.len());
            seen.extend(keys(&found.entries));
            get.resume = found.next;
            s.ok(1, then(Delete::new(nth(3 + page))).then(Put::new(nth(20 + page), "")));
        }
        assert_eq!(get.resume, None);
        assert_eq!(seen, Vec::from_iter((0..10).map(|i| nth(if backwards { 9 - i } else { i }))));
    }
}

#[test]
fn forget_keeps_its_own_revision_readable_and_watchable() {
    let mut s = Server::new();
    for value in ["2", "3", "4"] {
        s.ok(1, put("a", value));
    }
    let at = |revision| Get { revision: Some(revision), ..Get::new(key!["a"]) };
    s.ok(1, SpaceRequest::Forget(3));
    assert_eq!(s.get(1, at(3)).entries[0].value, "3");
    let page = inner!(Answer::Changes, s.ok(1, changes(2)));
    assert_eq!((page.events.len(), page.complete()), (2, 4));
    assert_eq!(page.events[0].old.as_ref().unwrap().value, "2");
    let read = |revision| SpaceRequest::Batch(then(at(revision)));
    for old in [read(2), changes(1), watch(1, Range::ALL, Some(1)), SpaceRequest::Forget(3)] {
        assert_eq!(s.refused(1, old), Error::TooOld { oldest: 3 });
    }
    for new in [read(5), changes(5), watch(1, Range::ALL, Some(5)), SpaceRequest::Forget(5)] {
        assert_eq!(s.refused(1, new), Error::FutureRevision { asked: 5, current: 4 });
    }
}
