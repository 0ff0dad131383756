//! Level 3: bundles of renewals and many leases. Also which requests are heavy.

use protocol::limits::WORK_PER_CLIENT_TURN;

use crate::encryption::{SAFE, at_level, enveloped, import};
use crate::support::*;

fn bundle(space: &str, numbers: impl IntoIterator<Item = LeaseId>) -> Vec<u8> {
    LargeRequest::Renew(space.into(), numbers.into_iter().collect()).encode()
}

fn times(reply: Reply) -> Vec<(LeaseId, u64)> {
    let Ok(Answer::Leases { leases, .. }) = reply.answer else { panic!("{reply:?}") };
    leases.iter().map(|lease| (lease.number, lease.ttl_ms)).collect()
}

#[test]
fn u11_below_level_3_its_requests_are_answered_as_by_earlier_releases() {
    for level in 0..3 {
        let mut s = at_level(level);
        let unknown = s.execute(0, b"?");
        assert_eq!(s.execute(0, &bundle(DEFAULT_SPACE, [LONG])), unknown);
        assert_eq!(s.execute(0, &import(1, ImportStep::Leases(vec![(1, 1)]))), unknown);
    }
}

#[test]
fn l4_each_lease_of_a_bundle_is_judged_alone_and_the_stamp_counts_for_all() {
    let mut s = at_level(3);
    let mut send = |request| {
        s.execute(0, &enveloped(&Guard::default(), &to(SAFE, request).encode())).answer.unwrap();
    };
    send(SpaceRequest::Create(open()));
    for (number, name) in [(1, "mine"), (2, "theirs"), (3, "mine too")] {
        send(lease(number, 100));
        send(SpaceRequest::Batch(then(Put::new(key![name], vec![7; 50]).leased(number))));
    }
    s.pass_ms(60);
    let mine = Guard::new(Stamp::of(&[]), Some(vec![(key!["m"], Some(key!["n"]))]));
    let reply = s.execute(1, &enveloped(&mine, &bundle(SAFE, [2, 9, 1, 0, 1])));
    assert_eq!(times(reply), [(2, 0), (1, 100), (1, 100)]);
    let outdated = enveloped(&Guard::new(Stamp::of(b"old"), None), &bundle(SAFE, [3]));
    for (payload, why) in [(outdated, Objection::OldPolicy), (bundle(SAFE, [3]), Objection::NoKey)]
    {
        assert_eq!(Objection::of(&s.execute(1, &payload).answer.unwrap_err()), Some(why));
    }
    let long = s.execute(1, &enveloped(&mine, &bundle(SAFE, [3; LEASES_PER_BUNDLE + 1])));
    assert_eq!(long.answer, Err(too_large(Measure::Operations, LEASES_PER_BUNDLE)));
    s.pass_ms(60);
    assert_eq!([1, 2, 3].map(|number| s.service.has_lease(SAFE, number)), [true, false, false]);
}

#[test]
fn the_limit_of_leases_follows_the_level_the_capacity_and_the_rights() {
    let mut s = Server::with(SpaceOptions { add: Who::Only([1].into()), ..open() });
    let any = SpaceRequest::Lease { number: None, ttl_ms: 1000 }.into_request().encode();
    let fill = |s: &mut Server, client| {
        (0..).find_map(|count| Some((count, s.execute(client, &any).answer.err()?))).unwrap()
    };
    s.service.raise_level(2, MIN_CAPACITY).unwrap();
    assert_eq!(fill(&mut s, 1), (20_000, full(Capacity::Leases, 20_000)));
    s.service.raise_level(3, 0).unwrap();
    assert_eq!(fill(&mut s, 1), (12_768, full(Capacity::Leases, 32_768)));
    assert_eq!(fill(&mut s, 2), (20_000, full(Capacity::Leases, 20_000)));
}

#[test]
fn two_hundred_thousand_leases_are_imported_restored_renewed_and_ended() {
    let mut s = at_level(3);
    s.ok(0, to(SAFE, SpaceRequest::Create(open())));
    let leases = Vec::from_iter((1..=200_000).map(|number| (number, 100)));
    let count = |s: &Server| leases.iter().filter(|it| s.service.has_lease(SAFE, it.0)).count();
    let mut steps = vec![ImportStep::Begin { oldest: 0 }];
    steps.extend(leases.chunks(LEASES_PER_CLIENT).map(|some| ImportStep::Leases(some.to_vec())));
    steps.push(ImportStep::Finish { revision: 2, leases: Vec::new() });
    for (index, step) in (0..).zip(steps) {
        s.pass_ms(1000);
        assert!(!s.service.has_lease(SAFE, 1));
        s.execute(0, &import(index, step)).answer.unwrap();
    }
    s.restart();
    s.pass_ms(60);
    assert_eq!(count(&s), 200_000);
    for some in leases[..100_000].chunks(LEASES_PER_BUNDLE) {
        assert_eq!(times(s.execute(1, &bundle(SAFE, some.iter().map(|it| it.0)))), some);
    }
    for left in [100_000, 0] {
        s.pass_ms(60);
        assert_eq!(count(&s), left + 100_000 - EXPIRED_PER_REQUEST);
        while s.pass_ms(0).next_expiry_us == Some(0) {}
        assert_eq!(count(&s), left);
    }
}

#[test]
fn a_refused_import_leaves_none_of_its_leases() {
    let mut s = at_level(3);
    s.ok(0, to(SAFE, SpaceRequest::Create(open())));
    let before = s.service.level_info().data_bytes;
    s.execute(0, &import(0, ImportStep::Begin { oldest: 0 })).answer.unwrap();
    s.execute(0, &import(1, ImportStep::Leases(vec![(7, 100)]))).answer.unwrap();
    s.restart();
    let twice = import(2, ImportStep::Finish { revision: 2, leases: vec![(7, 100)] });
    assert_eq!(s.execute(0, &twice).answer, Err(Error::Exists(Taken::Lease(7))));
    s.pass_ms(1);
    s.restart();
    assert_eq!(s.service.level_info().data_bytes, before);
}

#[test]
fn p1_short_requests_that_go_through_much_of_the_state_are_heavy() {
    let mut s = at_level(3);
    s.ok(0, SpaceRequest::Change(SpaceOptions { per_client: Some(64 << 20), ..open() }));
    s.fill(0..20_000, 400);
    let mut work = |request: Request| {
        let estimate = s.service.work_of(ClientId(1), &request.encode());
        s.ok(1, request);
        assert_eq!(s.service.last_work(), estimate);
        estimate
    };
    for light in [
        SpaceRequest::Keep(LONG).into_request(),
        when(Test::exists(Range::ALL)).then(put("a", "1")).into_request(),
        Get { limit: Some(10), ..Get::new(Range::ALL) }.into_request(),
        Delete { limit: Some(1), ..Delete::new(pattern!["n", any]) }.into_request(),
    ] {
        assert_eq!(work(light), 0);
    }
    let kept = (1..=MAX_OPERATIONS).map(|i| Put { content: None, ..Put::new(nth(i), "") });
    for heavy in [
        all(kept).into_request(),
        Get::new(Range::ALL).into_request(),
        changes(1).into_request(),
        Delete::new(Range::ALL).into_request(),
    ] {
        assert!(work(heavy) >= WORK_PER_CLIENT_TURN);
    }
}
