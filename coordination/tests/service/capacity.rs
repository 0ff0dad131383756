//! The level and the capacity (U11 to U13), with the real sizes. The simulator has random loads.

use coordination::level::{LEVEL, data_limit, history_limit};

use crate::support::*;

const CAPACITY: u64 = MIN_CAPACITY;
const FULL: Error = Error::Full(Capacity::Service, CAPACITY);

/// Without a capacity, and with a space that is no limit.
fn at_level_0() -> Server {
    let mut s = Server::with(SpaceOptions { bytes: 1 << 30, per_client: Some(1 << 30), ..open() });
    s.service.raise_limits();
    let mut limits = SpaceLimits::default();
    limits.max_entry_bytes = Some(LARGE_ENTRY_BYTES);
    large(&mut s, 0, LargeRequest::Limits(DEFAULT_SPACE.into(), Some(limits))).unwrap();
    s
}

fn server() -> Server {
    let mut s = at_level_0();
    large(&mut s, 0, LargeRequest::Level { level: LEVEL, capacity: CAPACITY }).unwrap();
    s
}

fn large(s: &mut Server, client: u32, request: LargeRequest) -> Result<Answer, Error> {
    s.execute(client, &request.encode()).answer
}

fn value(number: usize, bytes: usize) -> Put {
    Put::new(nth(number), vec![7; bytes])
}

fn footprint(s: &Server) -> u64 {
    s.service.level_info().footprint
}

fn finish_upkeep(s: &mut Server) {
    assert!((0..1000).any(|_| !s.service.has_upkeep() || s.pass_ms(1).answer.is_err()));
}

#[test]
fn u11_level_0_answers_the_new_requests_as_earlier_releases_do() {
    let raise = |level| LargeRequest::Level { level, capacity: CAPACITY };
    for mut s in [Server::new(), at_level_0()] {
        for (client, request) in
            [(1, raise(1)), (0, raise(0)), (0, raise(LEVEL + 1)), (0, LargeRequest::Capacity(None))]
        {
            assert_eq!(large(&mut s, client, request), Err(Mistake::Encoding.into()));
        }
        assert!(s.service.capacity().is_none());
        large(&mut s, 0, raise(1)).unwrap();
        large(&mut s, 0, raise(0)).unwrap();
        let denied = Error::Denied { client: 1, action: Action::Configure };
        assert_eq!(large(&mut s, 1, LargeRequest::Capacity(Some(1 << 30))), Err(denied));
        assert_eq!(s.service.capacity(), Some(CAPACITY));
    }
}

#[test]
fn u11_a_capacity_is_never_below_the_data_and_history_goes_in_steps() {
    let mut s = at_level_0();
    (0..90).for_each(|number| _ = s.ok(1, value(number % 30, 1 << 20)));
    large(&mut s, 0, LargeRequest::Level { level: 1, capacity: CAPACITY }).unwrap();
    let info = s.service.level_info();
    assert!(data_limit(info.capacity) >= info.data_bytes && info.footprint > 2 * info.capacity);
    assert_eq!(large(&mut s, 0, LargeRequest::Capacity(Some(CAPACITY))), Err(FULL));
    s.ok(1, value(0, 1 << 19));
    assert!(footprint(&s) < info.footprint);
    finish_upkeep(&mut s);
    assert!(footprint(&s) <= info.capacity);
}

#[test]
fn u13_history_gives_way_to_a_program_that_never_compacts() {
    let mut s = server();
    s.ok(1, to(ETCD_SPACE, SpaceRequest::Batch(then(put("quiet", "")))));
    for number in 0..1000 {
        s.ok(1, value(number % 10, 100_000));
        assert!(footprint(&s) <= history_limit(CAPACITY));
    }
    let now = s.revision();
    s.ok(1, changes(now - 200));
    assert!(matches!(s.refused(1, changes(now - 400)), Error::TooOld { .. }));
    s.restart();
    s.ok(1, SpaceRequest::Forget(now - 400));
    assert!(matches!(s.refused(1, SpaceRequest::Forget(now - 400)), Error::TooOld { .. }));
    s.ok(1, to(ETCD_SPACE, changes(1)));
}

#[test]
fn u13_kept_values_are_checked_one_by_one() {
    let mut s = server();
    let kept = |count| all((0..count).map(|number| Put { content: None, ..value(number, 0) }));
    (0..8).for_each(|number| _ = s.ok(1, value(number, 1_400_000)));
    for _ in 0..10 {
        s.ok(1, kept(8));
        assert!(footprint(&s) <= CAPACITY);
    }
    (8..16).for_each(|number| _ = s.ok(1, value(number, 1_400_000)));
    assert_eq!(s.ask(1, kept(16)).answer, Err(FULL));
    assert!(footprint(&s) <= CAPACITY);
}

#[test]
fn u13_a_full_service_hands_a_lock_on_and_gets_its_room_back() {
    let mut s = server();
    let lock =
        |lease| wait(1, lease, when(Test::absent(key!["l"])).then(put("l", "").leased(lease)));
    s.ok(2, lease(2, 60_000));
    s.ok(2, lock(2));
    assert_eq!(s.ok(3, lock(LONG)), Answer::Pending);
    let mut numbers = 0..;
    for bytes in [100_000, 1000, 0] {
        let refusal = numbers.find_map(|number| s.ask(1, value(number, bytes)).answer.err());
        assert_eq!(refusal, Some(FULL));
    }
    assert!(data_limit(CAPACITY) - s.service.level_info().data_bytes < 200);
    for request in [lease(3, 1), watch(2, Range::ALL, None), lock(LONG)] {
        assert_eq!(s.refused(1, request), FULL);
    }
    s.ok(1, value(0, 99_000));
    s.ok(2, SpaceRequest::Keep(2));
    s.ok(2, delete("l"));
    assert_eq!(s.entry("l").unwrap().owner, 3);

    let revision = s.ask(1, Delete::new(Range::ALL)).revision;
    s.ok(1, changes(revision - 1));
    s.ok(1, SpaceRequest::Forget(revision));
    s.restart();
    finish_upkeep(&mut s);
    assert!(footprint(&s) < 2 << 20, "{}", footprint(&s));
    assert_eq!(s.refused(1, changes(revision - 1)), Error::TooOld { oldest: revision + 1 });
    s.ok(1, changes(revision));
    s.ok(1, Get { revision: Some(revision), ..Get::new(Range::ALL) });
}

#[test]
fn u13_an_import_that_does_not_fit_is_refused_and_leaves_nothing() {
    let mut s = server();
    let mut step = |index, step| large(&mut s, 0, crate::imports::request(RUN, index, step));
    step(0, ImportStep::Begin { oldest: 0 }).unwrap();
    let refusal = (1..30).find_map(|index| {
        let new =
            ImportedVersion { value: vec![7; 1 << 20].into(), created: 1, version: 1, lease: None };
        let change = ImportedChange { key: nth(index as usize), revision: 5, new: Some(new) };
        step(index, ImportStep::Changes(vec![change])).err()
    });
    assert_eq!(refusal, Some(FULL));
    (0..20).for_each(|number| _ = s.ok(1, value(number, 1 << 20)));
}

#[test]
fn u13_a_reader_costs_no_history_and_an_old_mass_deletion_costs_other_spaces_none() {
    let mut s = server();
    let only = Who::Only([1].into());
    s.ok(
        0,
        SpaceRequest::Change(SpaceOptions {
            add: only.clone(),
            take: only,
            per_client: Some(1 << 30),
            ..open()
        }),
    );
    (0..20).for_each(|number| _ = s.ok(1, value(number % 15, 1 << 20)));
    let copies = all((0..15).map(|number| Put { content: None, ..value(number, 0) }));
    assert!(matches!(s.refused(2, copies), Error::Denied { .. }));

    s.ok(1, Delete::new(Range::ALL));
    for _ in 0..200 {
        s.ok(1, to(ETCD_SPACE, SpaceRequest::Batch(then(value(0, 100_000)))));
        assert!(footprint(&s) <= history_limit(CAPACITY));
    }
    s.ok(1, to(ETCD_SPACE, changes(1)));
}

#[test]
fn u13_a_lock_is_handed_on_while_a_grant_holds_more_than_the_data_may() {
    let mut s = server();
    s.ok(1, all([put("l", ""), Put::new(key!["job"], vec![7; 500_000])]));
    s.ok(
        2,
        wait(1, LONG, when(Test::absent(key!["l"])).then(Delete { old: true, ..delete("job") })),
    );
    s.ok(3, wait(1, LONG, when(Test::absent(key!["l"])).then(put("l", ""))));
    assert_eq!((0..).find_map(|number| s.ask(1, value(number, 100_000)).answer.err()), Some(FULL));
    s.ok(1, delete("l"));
    assert!(s.service.level_info().data_bytes > data_limit(CAPACITY));
    assert_eq!(s.entry("l").unwrap().owner, 3);
}

#[test]
fn u13_a_periodic_compaction_frees_a_deletion_that_is_over_the_budget() {
    let mut s = server();
    (0..10).for_each(|number| _ = s.ok(1, value(number, 1 << 20)));
    large(&mut s, 0, limits(Some(1 << 20), Compaction::Periodic { ms: 10 })).unwrap();
    s.ok(1, Delete::new(Range::ALL));
    (0..3).for_each(|_| _ = s.pass_ms(10));
    assert!(footprint(&s) < 2 << 20);
}

const SCATTERED_KEYS: usize = 15_000;

/// Has values of 1 KiB. Two of every five are deleted, and their history is still there.
fn after_a_scattered_delete(mut s: Server) -> Server {
    s.fill(0..SCATTERED_KEYS, 1024);
    s.pass_ms(1);
    for some in Vec::from_iter((0..SCATTERED_KEYS).filter(|it| it % 5 < 2)).chunks(100) {
        s.ok(1, all(some.iter().map(|&number| Delete::new(nth(number)))));
    }
    s
}

fn forget_all(s: &mut Server) {
    let revision = s.revision();
    s.ok(1, SpaceRequest::Forget(revision));
}

/// Overwrites 50 of the keys that [`after_a_scattered_delete`] has left, and compacts.
fn overwrite(s: &mut Server, rng: &mut ChaCha8Rng) {
    let first = rng.random_range(0..SCATTERED_KEYS / 5);
    let step = rng.random_range(1..60);
    s.ok(1, all((0..50).map(|at| value((first + step * at) * 5 % SCATTERED_KEYS + 4, 1024))));
    forget_all(s);
    s.pass_ms(1);
}

#[test]
fn u16_room_comes_back_after_a_scattered_delete_also_across_restores() {
    let [mut s, mut twin] = [server(), server()].map(after_a_scattered_delete);
    [&mut s, &mut twin].into_iter().for_each(forget_all);
    for _ in 0..20 {
        twin.restart();
        assert_eq!(s.service.has_upkeep(), twin.service.has_upkeep());
        assert_eq!(s.pass_ms(1), twin.pass_ms(1));
        assert!(s.service.snapshot() == twin.service.snapshot());
    }
    assert!(!s.service.has_upkeep());
    let info = s.service.level_info();
    assert!(info.footprint < info.data_bytes / 100 * 105, "{info:?}");
    assert_eq!(s.get(1, Get::new(nth(4))).entries.len(), 1);
}

#[test]
fn u16_level_0_is_not_defragmented() {
    let mut s = after_a_scattered_delete(at_level_0());
    forget_all(&mut s);
    finish_upkeep(&mut s);
    assert!(footprint(&s) > s.service.level_info().data_bytes / 2 * 3);
}

#[test]
fn u16_a_defragmentation_ends_under_load_and_overwrites_begin_none() {
    let (mut s, mut rng) = (after_a_scattered_delete(server()), ChaCha8Rng::seed_from_u64(1));
    forget_all(&mut s);
    (0..20).for_each(|_| overwrite(&mut s, &mut rng));
    let mut most = 0;
    for _ in 0..500 {
        overwrite(&mut s, &mut rng);
        assert!(!s.service.has_upkeep());
        most = footprint(&s).max(most);
    }
    // Removed items pile up as they do without this rule.
    assert!(most > s.service.level_info().data_bytes / 100 * 115);
}
