//! The limits at their real values, and requests that are not valid.

use crate::support::*;

fn entry_limit(max_entry_bytes: u64) -> Request {
    Request::Settings(Some(Settings { creators: Who::NOBODY, max_entry_bytes }))
}

/// Checks that a request is accepted at a limit and refused just above it.
#[track_caller]
fn limit<R: IntoRequest>(what: Measure, most: usize, request: impl Fn(usize) -> R) {
    let mut s = Server::new();
    assert_eq!(s.refused(0, request(most + 1)), too_large(what, most));
    s.ok(0, request(most));
}

#[test]
fn each_size_is_accepted_up_to_its_limit() {
    let widest = Delete::new(Range::Pattern(vec![FieldPattern::Any; MAX_FIELDS]));
    let deletes = |n| all(vec![widest.clone(); n]);
    let tests = |n| vec![Test::absent(Range::ALL); n];
    limit(Measure::Entry, 64 << 10, |n| put("a", &"x".repeat(n - 1)));
    limit(Measure::Key, MAX_KEY_BYTES, |n| put(&"\0".repeat(n), ""));
    limit(Measure::Operations, 128, deletes);
    limit(Measure::Operations, 128, |n| Batch { otherwise: deletes(n).then, ..deletes(128) });
    limit(Measure::Operations, 128, |n| Batch { tests: tests(n), ..deletes(128) });
    limit(Measure::Steps, MAX_STEPS, |n| all(vec![deletes(127); 31]).then(deletes(n - 3969)));
    limit(Measure::Depth, MAX_DEPTH, |n| (1..n).fold(Batch::default(), |batch, _| then(batch)));
    limit(Measure::Clients, MAX_LISTED_CLIENTS, |n| put_for("a", &vec![1; n], false));
    limit(Measure::Ttl, MAX_TTL_MS as usize, |n| lease(1, n as u64));
    limit(Measure::Setting, 512 << 10, |n| entry_limit(n as u64));
}

#[test]
fn each_mistake_is_named() {
    let mut s = Server::new();
    let fields = |n| Put::new(Key::new(vec![Field::Int(0); n]), "");
    let mixed = FieldPattern::Between(Some(1.into()), Some("a".into()));
    s.ok(0, fields(16));
    for (request, mistake) in [
        (fields(0).into_request(), Mistake::Fields(0)),
        (Put { numbered: true, ..fields(16) }.into_request(), Mistake::Fields(17)),
        (Get::new(Range::Pattern(vec![mixed])).into_request(), Mistake::MixedTypes),
        (to("", SpaceRequest::Show), Mistake::Name),
        (to("a\nb", SpaceRequest::Show), Mistake::Name),
        (lease(0, 1).into_request(), Mistake::ZeroLease),
        (lease(1, 0).into_request(), Mistake::ZeroLease),
        (entry_limit(1), Mistake::EntryLimit),
    ] {
        assert_eq!(s.refused(0, request), mistake.into());
    }
}

#[test]
fn hostile_bytes_are_refused() {
    let mut s = Server::new();
    let empty = Batch::default().into_request().encode();
    let start = &empty[..empty.len() - 3];
    let nested = |n| [start, &[0, 1, 3].repeat(n), &vec![0; n + 3]].concat();
    assert!(s.execute(1, &nested(3)).answer.is_ok());
    let endless_list = [start, &[0xff; 8], &[1]].concat();
    let wide = Get::new(Range::Pattern(vec![FieldPattern::Any; MAX_DECODED_PARTS / 2]));
    let inflating = all([wide.clone(), wide]).into_request().encode();
    let trailing = [&empty[..], &[0]].concat();
    for bytes in [vec![], b"hello".into(), nested(400_000), endless_list, inflating, trailing] {
        assert_eq!(s.execute(1, &bytes).answer, Err(Mistake::Encoding.into()));
    }
    let huge = s.execute(1, &vec![0; MAX_MESSAGE_BYTES + 1]);
    assert_eq!(huge.answer, Err(too_large(Measure::Request, MAX_MESSAGE_BYTES)));
    assert!(s.execute(1, &nested(15)).answer.is_ok(), "the decoder keeps nothing of a failure");
}

#[test]
fn the_largest_numbers_do_not_overflow() {
    let mut s = Server::new();
    assert!(matches!(s.refused(1, changes(u64::MAX)), Error::FutureRevision { .. }));
    let last = s.ok(1, SpaceRequest::Leases { after: Some(LeaseId::MAX) });
    assert_eq!(last, Answer::Leases { leases: vec![], more: false });
    for number in [LeaseId::MIN, LeaseId::MAX] {
        s.service.advance(u64::MAX);
        assert_eq!(s.ask(u32::MAX, lease(number, MAX_TTL_MS)).next_expiry_us, Some(0));
    }
}

#[test]
fn reads_tests_and_the_history_stop_at_10_000_but_deletes_do_not() {
    let mut s = Server::new();
    s.fill(0..10_000, 0);
    s.ok(1, changes(1));
    s.fill([10_000], 0);
    assert_eq!(s.refused(1, changes(1)), Error::TooOld { oldest: 3 });
    let last = Get::new(pattern![any, 10_000]);
    let page = s.get(1, last.clone());
    assert_eq!((page.entries.len(), &page.next), (0, &Some(nth(10_000))));
    assert_eq!(page.uncounted, page.next);
    assert_eq!(s.get(1, Get { resume: page.next, ..last.clone() }).entries.len(), 1);
    assert_eq!(s.get(1, Get::new(pattern!["n", 10_000])).entries.len(), 1, "one look-up");
    assert_eq!(s.get(1, Get { limit: Some(0), ..Get::new(Range::ALL) }).count, 10_001);
    let examined = |most| too_large(Measure::Examined, most);
    assert_eq!(s.refused(1, Test::exists(last.range.clone())), examined(10_000));
    assert_eq!(s.refused(1, all(vec![last; 51])), examined(EXAMINED_PER_REQUEST));
    let outcomes = s.run(1, Delete::new(pattern![any, any])).outcomes;
    assert_eq!(outcomes, [Outcome::Delete { deleted: 10_001, old: vec![] }]);
}

#[test]
fn pages_replies_and_the_history_are_bounded_in_bytes() {
    let (mut s, largest) = (Server::new(), (512 << 10) - 9);
    s.fill(0..5, 60_000);
    assert_eq!(s.get(1, Get::new(Range::ALL)).next, Some(nth(4)));
    s.ok(0, entry_limit(512 << 10));
    (0..24).for_each(|i| s.fill([i % 4], largest));
    assert_eq!(s.keys(), [nth(0)], "one entry may exceed a page");
    let take_all = Delete { old: true, ..Delete::new(Range::ALL) };
    assert_eq!(s.refused(1, take_all), too_large(Measure::Reply, MAX_REPLY_BYTES));
    let now = s.revision();
    assert_eq!(s.refused(1, changes(now - 16)), Error::TooOld { oldest: now - 14 });
    s.ok(2, watch(1, Range::ALL, Some(now - 15)));
    assert!(s.service.news_preview(ClientId(2)).is_empty());
    assert_eq!(s.collect(2, 0).updates.remove(0).changes.unwrap().events.len(), 1);
}

/// Client 0 sends `count` requests. Returns why one more is refused.
fn exhaust<R: IntoRequest>(s: &mut Server, count: usize, request: impl Fn(u64) -> R) -> Error {
    for number in 0..count as u64 {
        s.ok(0, request(number));
    }
    s.refused(0, request(count as u64))
}

#[test]
fn waits_watches_leases_and_spaces_are_counted() {
    let s = &mut Server::new();
    let idle = |n| wait(n, LONG, when(Test::exists(key!["a"])));
    assert_eq!(exhaust(s, 64, idle), full(Capacity::Waits, 64));
    assert_eq!(exhaust(s, 256, |n| watch(100 + n, nth(0), None)), full(Capacity::Watches, 256));
    let spaces = |n: u64| to(&n.to_string(), SpaceRequest::Create(open()));
    assert_eq!(exhaust(s, MAX_SPACES - 2, spaces), full(Capacity::Spaces, MAX_SPACES));
    let any = |_| SpaceRequest::Lease { number: None, ttl_ms: 1 };
    assert_eq!(exhaust(s, LEASES_PER_CLIENT - 1, any), full(Capacity::Leases, LEASES_PER_CLIENT));
    for (after, expected) in [(None, true), (Some(10_000), false)] {
        let page = s.ok(1, SpaceRequest::Leases { after });
        let Answer::Leases { leases, more } = page else { panic!("{page:?}") };
        assert_eq!((leases.len(), more), (LEASES_PER_PAGE, expected));
    }
    s.ok(1, idle(0));
    s.ok(1, any(0));
    s.ok(0, cancel(0, false));
    s.ok(0, idle(0));
}

#[test]
fn the_bytes_of_waits_and_of_grants_are_bounded() {
    let (s, error) = (&mut Server::new(), full(Capacity::WaitingBytes, WAITING_BYTES_PER_CLIENT));
    let large = Test::new(key!["b"], Compare::Equal, Subject::Value(vec![0; 1_040_000].into()));
    assert_eq!(exhaust(s, 8, |n| wait(n, LONG, when(large.clone()))), error);
    s.ok(0, wait(9, LONG, when(Test::exists(Range::ALL)).then(Get::new(Range::ALL))));
    s.fill(0..2, 60_000);
    assert_eq!(s.collect(0, 0).grants[0].outcome, Err(error));
}

#[test]
fn waits_that_make_the_writes_of_others_expensive_fail() {
    let mut s = Server::new();
    s.fill(0..6000, 0);
    let barrier =
        |count| when(Test::new(pattern!["n", any], Compare::Equal, Subject::Count(count)));
    for n in 0..20 {
        s.ok(2, wait(n, LONG, barrier(7000 + n)));
        s.ok(3, wait(n, LONG, barrier(6002)));
    }
    // An entry that is held elsewhere does not make a test more expensive.
    s.ok(4, take("a", LONG));
    s.ok(1, put("a", ""));
    s.fill([6000], 0);
    let failed = Vec::from_iter(s.collect(2, 0).grants.into_iter().map(|grant| grant.outcome));
    assert_eq!(failed, vec![Err(too_large(Measure::Examined, EXAMINED_IN_VAIN)); 4]);
    assert_eq!(s.news(3), 0, "equal tests are examined once");
    s.fill([6001], 0);
    assert_eq!(s.collect(3, 0).grants.iter().filter(|grant| grant.outcome.is_ok()).count(), 20);
}
