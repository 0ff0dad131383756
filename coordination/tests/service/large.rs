//! The large limits: the switch, sizes, and a history that lasts until it is compacted.

use std::sync::Mutex;

use coordination::usage::STORED_BYTES;

use crate::support::*;

const MIB: usize = 1 << 20;

fn switched() -> Server {
    let mut s = Server::new();
    assert_eq!(s.execute(0, &LargeRequest::Raise.encode()).answer, Ok(Answer::Done));
    s
}

fn marked(s: &mut Server, request: impl IntoRequest) -> Result<Answer, Error> {
    let mut bytes = request.into_request().encode();
    Request::mark(&mut bytes);
    s.execute(1, &bytes).answer
}

fn set(s: &mut Server, history_bytes: Option<u64>, compaction: Compaction) -> LimitsInfo {
    s.exchange(0, &limits(history_bytes, compaction).encode()).1.unwrap()
}

fn limits_of(s: &mut Server, space: &str) -> LimitsInfo {
    s.exchange(1, &LargeRequest::Limits(space.into(), None).encode()).1.unwrap()
}

fn oldest(s: &mut Server) -> Revision {
    inner!(Answer::Space, s.ok(0, SpaceRequest::Show)).oldest
}

fn in_etcd(batch: Batch) -> Request {
    to(ETCD_SPACE, SpaceRequest::Batch(batch))
}

fn snapshot_bytes(s: &mut Server) -> usize {
    s.service.snapshot().iter().map(Bytes::len).sum()
}

/// Lets batches pass until all is freed, each on a restored state too. Returns their number.
pub(crate) fn finish_upkeep(s: &mut Server) -> usize {
    s.ask(0, SpaceRequest::End(LONG));
    let mut batches = 0;
    while s.service.waits_for_lease_clock() {
        let mut twin = Service::default();
        twin.restore(&s.service.snapshot()).unwrap();
        twin.advance(0);
        s.service.advance(0);
        assert!(twin.snapshot() == s.service.snapshot());
        batches += 1;
    }
    batches
}

#[test]
fn before_the_switch_new_requests_get_what_earlier_releases_answer() {
    let mut s = Server::new();
    let unknown = s.execute(1, b"\xf5 no request");
    assert_eq!(unknown.answer, Err(Mistake::Encoding.into()));
    assert_eq!(s.execute(1, &LargeRequest::Raise.encode()), unknown);
    assert_eq!(s.execute(0, &limits(None, Compaction::Manual).encode()), unknown);
    assert_eq!(marked(&mut s, Request::Tick), unknown.answer);
    let huge = SpaceRequest::Change(SpaceOptions { bytes: MAX_SPACE_BYTES, ..open() });
    assert_eq!(s.refused(0, huge.clone()), Error::TooLarge(Measure::Setting, TOTAL_BYTES));
    assert!(s.service.snapshot()[0].starts_with(b"difato coordination 1"));
    switched().ok(0, huge);
}

#[test]
fn the_space_etcd_gets_etcds_sizes_and_keeps_a_size_that_was_chosen() {
    let mut s = switched();
    let info = limits_of(&mut s, ETCD_SPACE);
    assert_eq!((info.max_entry_bytes, info.history_bytes), (LARGE_ENTRY_BYTES, ETCD_SPACE_BYTES));
    assert_eq!(limits_of(&mut s, DEFAULT_SPACE).max_entry_bytes, DEFAULT_ENTRY_BYTES);

    let mut s = Server::new();
    s.ok(0, to(ETCD_SPACE, SpaceRequest::Change(SpaceOptions { bytes: 5000, ..open() })));
    s.service.raise_limits();
    assert_eq!(limits_of(&mut s, ETCD_SPACE).history_bytes, 5000);
}

#[test]
fn only_a_marked_request_gets_a_reply_over_the_old_size() {
    let mut s = switched();
    let value = |extra| vec![1; LARGE_ENTRY_BYTES as usize - 1 + extra];
    for _ in 0..2 {
        s.ok(1, in_etcd(then(Put::new(key!["k"], value(0)))));
    }
    let over = s.refused(1, in_etcd(then(Put::new(key!["k"], value(1)))));
    assert_eq!(over, Error::TooLarge(Measure::Entry, LARGE_ENTRY_BYTES));
    let read = s.ask(1, in_etcd(then(Get::new(key!["k"]))));
    assert!(read.answer.is_ok() && read.encode().len() <= MAX_MESSAGE_BYTES);

    let both = to(ETCD_SPACE, changes(2));
    assert!(matches!(s.refused(1, both.clone()), Error::TooLarge(Measure::Reply, _)));
    let event = inner!(Answer::Changes, marked(&mut s, both).unwrap()).events.remove(0);
    assert!(event.old.unwrap().value == value(0) && event.new.unwrap().value == value(0));

    s.ok(1, to(ETCD_SPACE, lease(LONG, MAX_TTL_MS)));
    s.ok(1, to(ETCD_SPACE, watch(1, Range::ALL, Some(2))));
    assert!(matches!(s.collect(1, 0).updates[0].changes, Err(Error::TooLarge(Measure::Reply, _))));
    let again = marked(&mut s, Request::Collect { run: RUN, after: 0 }).unwrap();
    assert_eq!(
        inner!(Answer::Collected, again).updates[0].changes.as_ref().unwrap().events.len(),
        1
    );
}

#[test]
fn limits_need_the_rights_of_other_options_and_outlast_an_old_change() {
    let mut s = switched();
    let denied = |action| Err(Error::Denied { client: 1, action });
    let (small, large) =
        (limits(Some(9), Compaction::Revisions(5)), limits(Some(1 << 30), Compaction::Manual));
    assert_eq!(s.execute(1, &small.encode()).answer, denied(Action::Administer));
    let options = SpaceRequest::Change(SpaceOptions { administer: Who::All, ..open() });
    s.ok(0, options.clone());
    assert_eq!(s.execute(1, &large.encode()).answer, denied(Action::Create));
    let info = s.exchange(1, &small.encode()).1.unwrap();
    s.ok(1, options);
    s.restart();
    assert_eq!(limits_of(&mut s, DEFAULT_SPACE), info);
}

#[test]
fn history_lasts_until_it_is_compacted_and_is_then_freed_in_steps() {
    let mut s = switched();
    s.fill(0..12_000, 100);
    let (full, one_copy) = (s.revision(), snapshot_bytes(&mut s));
    s.fill(0..12_000, 500);
    s.ok(1, Delete::new(Range::ALL));
    assert_eq!(oldest(&mut s), 0);
    let found = s.get(1, Get { revision: Some(full), ..Get::new(Range::ALL) });
    assert_eq!((found.count, found.entries[0].value.len()), (12_000, 100));

    s.ok(1, put("last", ""));
    let now = s.revision();
    s.ok(1, SpaceRequest::Forget(now));
    assert_eq!(s.refused(1, changes(full)), Error::TooOld { oldest: now });
    assert!(finish_upkeep(&mut s) >= 36_000 / SWEPT_PER_BATCH);
    // The open segment is never rewritten.
    assert!(snapshot_bytes(&mut s) < one_copy);
}

#[test]
fn a_budget_drops_the_oldest_changes_says_so_and_never_refuses_a_write() {
    static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let mut s = switched();
    s.service = s.service.warning_to(|text| WARNINGS.lock().unwrap().push(text.into()));
    set(&mut s, Some(MIB as u64), Compaction::Manual);
    s.fill([0], 50_000);
    let stored =
        |s: &Server| s.service.gauges().into_iter().find(|it| it.0 == STORED_BYTES).unwrap().1;
    let before = stored(&s);
    (0..100).for_each(|_| s.fill([0], 50_000));
    assert!(stored(&s) < before + 100, "history does not count against the service's total");
    let used = limits_of(&mut s, DEFAULT_SPACE).history_used_bytes as usize;
    assert!((MIB - 51_000..=MIB).contains(&used), "{used}");
    assert_eq!(s.revision() + 1 - oldest(&mut s), (MIB / 50_200) as u64);
    let warnings = WARNINGS.lock().unwrap();
    assert!(warnings.len() == 1 && warnings[0].contains("space default"), "{warnings:?}");

    // A watch can begin at the current revision, however large that is.
    s.fill(0..30, 50_000);
    s.ok(1, Delete::new(Range::ALL));
    assert_eq!(oldest(&mut s), s.revision());
}

#[test]
fn automatic_compaction_keeps_a_number_of_revisions_or_a_time() {
    let mut s = switched();
    set(&mut s, None, Compaction::Revisions(5));
    (0..20).for_each(|i| s.fill([i], 1));
    assert_eq!(oldest(&mut s), s.revision() - 5);

    set(&mut s, None, Compaction::Periodic { ms: 100_000 });
    for second in 0..300 {
        s.fill([0], 1);
        s.pass_ms(1000);
        let kept = s.revision() - oldest(&mut s);
        assert!(second < 110 || (100..=110).contains(&kept), "{kept} after {second} s");
    }
    (0..111).for_each(|_| _ = s.pass_ms(1000));
    assert_eq!(oldest(&mut s), s.revision());
    assert_eq!(finish_upkeep(&mut s), 0);
}

#[test]
fn an_old_revision_is_read_and_counted_however_much_has_changed_since() {
    let mut s = switched();
    s.fill(0..11_000, 0);
    let revision = Some(s.revision());
    s.fill(5_000..5_001 + CHANGES_PER_COUNT, 1);
    let mut get = Get { revision, limit: Some(0), ..Get::new(Range::ALL) };
    assert_eq!(s.get(1, get.clone()).count, 11_000);
    let mut counts = Vec::new();
    loop {
        let mut done = inner!(Answer::Batch, marked(&mut s, get.clone()).unwrap());
        let found = inner!(Outcome::Get, done.outcomes.remove(0));
        counts.push(found.count);
        let Some(rest) = found.uncounted else { break };
        get.resume = Some(rest);
    }
    assert!(counts.len() > 1 && counts.iter().sum::<u64>() == 11_000, "{counts:?}");
    // A scan of all later changes for each key would exceed what a request may examine.
    let gets = all((5_000..5_128).map(|i| Get { revision, ..Get::new(nth(i)) }));
    for outcome in s.run(1, gets).outcomes {
        assert_eq!(inner!(Outcome::Get, outcome).entries[0].version, 1);
    }
}

#[test]
fn a_deleted_space_is_gone_at_once_and_freed_in_steps() {
    let mut s = switched();
    s.fill(0..10_000, 300);
    s.ok(0, SpaceRequest::Delete);
    s.ok(0, SpaceRequest::Create(open()));
    assert_eq!(s.keys(), []);
    assert!(finish_upkeep(&mut s) >= 20_000 / SWEPT_PER_BATCH);
    // The open segment is never rewritten.
    assert!(snapshot_bytes(&mut s) < MIB + 1000);
}

#[test]
fn leases_that_run_out_together_end_with_several_requests() {
    let mut s = switched();
    for number in 1..=EXPIRED_PER_REQUEST {
        s.ok(1, lease(-(number as LeaseId), 10));
        s.ok(1, Put::new(nth(number), "").leased(-(number as LeaseId)));
    }
    assert_eq!(s.pass_ms(10).next_expiry_us, Some(0));
    assert_eq!(s.keys(), []);
}

#[test]
fn the_keys_of_a_lease_come_in_pages() {
    let mut s = switched();
    let keys = Vec::from_iter((0..2000).map(|i| nth(i).with("x".repeat(1000))));
    for keys in keys.chunks(MAX_OPERATIONS) {
        s.ok(1, all(keys.iter().map(|key| Put::new(key.clone(), "").leased(LONG))));
    }
    let mut listed: Vec<Key> = Vec::new();
    loop {
        let (space, after) = (DEFAULT_SPACE.into(), listed.last().cloned());
        let request = LargeRequest::LeaseKeys { space, number: LONG, after };
        let page = inner!(Answer::Lease, s.execute(1, &request.encode()).answer.unwrap()).keys;
        if page.is_empty() {
            break;
        }
        assert!(page.len() < 300);
        listed.extend(page);
    }
    assert!(listed == keys);
}

#[test]
fn large_revisions_in_a_row_free_as_much_as_they_add() {
    let mut s = switched();
    set(&mut s, Some(MIB as u64), Compaction::Manual);
    s.fill(0..20_000, 100);
    let mut sizes = Vec::new();
    for _ in 0..8 {
        s.ok(1, wait(1, LONG, when(Test::exists(key!["go"])).then(Delete::new(Range::ALL))));
        s.ok(1, put("go", ""));
        s.ok(1, cancel(1, true));
        s.ok(1, delete("go"));
        sizes.push(snapshot_bytes(&mut s));
    }
    assert!(sizes[7] < 2 * sizes[0], "{sizes:?}");
}

#[test]
fn keys_and_readers_count_against_the_size_of_a_change() {
    let mut s = switched();
    let readers = Some(Vec::from_iter((0..MAX_LISTED_CLIENTS as u32).map(|id| u32::MAX - id)));
    let content = Some(Content { value: vec![1; 983_040].into(), readers, secret: false });
    let put = Put { content, ..Put::new(key![&[0; MAX_KEY_BYTES][..]], "") };
    (0..2).for_each(|_| _ = s.ok(1, in_etcd(then(put.clone()))));
    let refusal = s.refused(1, to(ETCD_SPACE, changes(2)));
    assert!(matches!(refusal, Error::TooLarge(Measure::Reply, _)));
}
