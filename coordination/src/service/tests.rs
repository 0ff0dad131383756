//! The rules of levels 4 to 6, with their canaries.

mod changes;
mod filters;
mod floors;
mod long_batches;
mod moves;
mod scrubbing;

use protocol::application::OrderId;
use protocol::limits::SMALL_REPLY_BYTES;

use super::canary::ServiceCanary::*;
use super::*;
use crate::canary::catches;
use crate::limits::*;
use crate::*;

struct Server {
    service: Service,
    /// The order number of the last request, which is also its count.
    order: u64,
}

fn in_space(request: SpaceRequest) -> Vec<u8> {
    Request::Space(DEFAULT_SPACE.into(), request).encode()
}

fn then(operation: impl Into<Operation>) -> Batch {
    Batch::default().then(operation)
}

fn take(range: impl Into<Range>) -> Delete {
    Delete { old: true, ..Delete::new(range) }
}

fn wait(number: u64, lease: LeaseId, batch: Batch) -> SpaceRequest {
    let ticket = Ticket { run: 1, number };
    SpaceRequest::Wait { ticket, lease, tests: batch.tests, then: batch.then }
}

impl Server {
    fn at_level(level: u32) -> Server {
        Server { service: Service::at_level(level, MIN_CAPACITY).unwrap(), order: 0 }
    }

    fn restart(&mut self) {
        let chunks = self.service.snapshot();
        self.service.restore(&chunks).unwrap();
        assert_eq!(self.service.snapshot(), chunks);
    }

    fn execute(&mut self, client: u32, payload: &[u8]) -> Reply {
        Reply::decode_with_limits(&self.execute_raw(client, payload)).unwrap().0
    }

    fn execute_raw(&mut self, client: u32, payload: &[u8]) -> Vec<u8> {
        self.order += 1;
        let id = OrderId { client: ClientId(client), session: 1, count: self.order };
        let message = Delivered { order: OrderNumber(self.order), id, time: Micros(0), payload };
        self.service.execute(&message)
    }

    /// The server restarts afterwards, so the snapshot must hold all that the request has noted.
    fn send(&mut self, client: u32, request: LargeRequest) -> Result<Answer, Error> {
        let answer = self.execute(client, &request.encode()).answer;
        self.restart();
        answer
    }

    fn in_named(&mut self, space: &str, request: SpaceRequest) -> Reply {
        self.execute(0, &Request::Space(space.into(), request).encode())
    }

    fn create(&mut self, space: &str, users: Who) {
        self.in_named(space, SpaceRequest::Create(SpaceOptions::open_to(users))).answer.unwrap();
    }

    fn show(&mut self, space: &str) -> SpaceInfo {
        let Ok(Answer::Space(info)) = self.in_named(space, SpaceRequest::Show).answer else {
            panic!()
        };
        info
    }

    /// Imports no entries, and this revision.
    fn import(&mut self, space: &str, revision: Revision) {
        let step = ImportStep::Begin { oldest: 0 };
        self.send(0, LargeRequest::Import { space: space.into(), run: 1, index: 0, step }).unwrap();
        self.finish_import(space, revision);
    }

    fn finish_import(&mut self, space: &str, revision: Revision) {
        let step = ImportStep::Finish { revision, leases: Vec::new() };
        self.send(0, LargeRequest::Import { space: space.into(), run: 1, index: 1, step }).unwrap();
    }

    fn move_step(&mut self, space: &str, id: u64, step: MoveStep) {
        let request = LargeRequest::Move { space: space.into(), id, step };
        let (_, latest) = Reply::decode_with_move(&self.execute_raw(0, &request.encode())).unwrap();
        assert_eq!(latest.id, id);
    }

    /// Begins the move that follows `after`, and closes the space. Returns the move's id.
    fn begin_take_over(&mut self, space: &str, after: Option<u64>) -> u64 {
        let id = after.map_or(1, |latest| latest + 1);
        let (direction, if_undone) = (MoveDirection::Inward, self.show(space).options);
        let members = BTreeSet::new();
        self.move_step(space, id, MoveStep::Begin { after, direction, members, if_undone });
        self.move_step(space, id, MoveStep::Change(SpaceOptions::open_to(Who::NOBODY)));
        id
    }

    fn ask(&mut self, request: SpaceRequest) -> Reply {
        self.execute(0, &in_space(request))
    }

    fn run(&mut self, batch: Batch) -> Reply {
        self.ask(SpaceRequest::Batch(batch))
    }

    fn put(&mut self, key: i64, bytes: usize) -> Revision {
        let reply = self.run(then(Put::new(key![key], vec![key as u8; bytes])));
        reply.answer.map(|_| reply.revision).unwrap()
    }

    fn lease(&mut self, number: LeaseId, ttl_ms: u64) {
        self.ask(SpaceRequest::Lease { number: Some(number), ttl_ms }).answer.unwrap();
    }

    fn query(&self, client: u32, payload: &[u8]) -> Option<Reply> {
        let idle = Micros(2 * QUERY_IDLE_US);
        let bytes = self.service.query(&Query::new(ClientId(client), payload, idle))?;
        Some(QueryReply::decode(&bytes).unwrap().reply)
    }

    fn read_stale(&self, read: StaleRead) -> Answer {
        let query = StaleQuery { space: DEFAULT_SPACE.into(), is_marked: false, read };
        self.query(0, &query.encode()).unwrap().answer.unwrap()
    }

    fn has_any(&self, range: impl Into<Range>) -> bool {
        let test = StaleRead::Batch(Batch::default().when(Test::exists(range)));
        matches!(self.read_stale(test), Answer::Batch(done) if done.passed)
    }

    /// Also checks that a query gives the same as ordering. `None` without a receipt.
    fn recall(&mut self, client: u32, count: u64) -> Option<(Revision, Result<Answer, Error>)> {
        let request = LargeRequest::Recall { session: 1, count }.encode();
        let queried = self.query(client, &request).map(|it| (it.revision, it.answer));
        let ordered = self.execute(client, &request);
        let expected = queried.clone().unwrap_or((0, Err(Error::Expired(0))));
        assert_eq!((ordered.revision, ordered.answer), expected);
        queried
    }

    fn keep_revisions(&mut self, count: u64) {
        let limits = SpaceLimits { compaction: Compaction::Revisions(count), ..Default::default() };
        let request = LargeRequest::Limits(DEFAULT_SPACE.into(), Some(limits));
        self.execute(0, &request.encode()).answer.unwrap();
    }

    fn oldest(&mut self) -> Revision {
        let Ok(Answer::Space(info)) = self.ask(SpaceRequest::Show).answer else { panic!() };
        info.oldest
    }
}

#[test]
fn l7_each_kind_of_long_answer_is_rebuilt_after_later_writes_and_a_restart() {
    let mut s = Server::at_level(4);
    s.lease(1, MAX_TTL_MS);
    for key in 0..3000 {
        s.put(key, if key < 10 { 5000 } else { key as usize % 3 });
    }
    let first = Get { limit: Some(12), ..Get::new(Range::ALL) };
    let mixed = then(first.clone())
        .then(Put { old: true, ..Put::new(key![1], "new") })
        .then(then(Delete::new(key![2])).then(Get { keys_only: true, ..first.clone() }))
        .then(Put { old: true, ..Put::new(key![-1], "created") })
        .then(Get { revision: Some(5), backwards: true, ..first.clone() })
        .then(first);
    let conflict = then(take(key![3])).when(Test::absent(key![3])).otherwise(Get::new(key![3]));
    let long_key = key![vec![1u8; 9000].as_slice()];
    let refused = then(Put { content: None, ..Put::new(long_key, "") });
    s.ask(wait(1, 1, then(take(key![5])).when(Test::absent(key![0]))));
    let requests = [
        in_space(SpaceRequest::Batch(then(take(key![0])))),
        in_space(SpaceRequest::Batch(mixed)),
        in_space(SpaceRequest::Batch(conflict)),
        in_space(SpaceRequest::Batch(refused)),
        in_space(wait(2, 1, then(take(key![4])))),
        Request::Cancel { ticket: Ticket { run: 1, number: 1 }, give_back: false }.encode(),
        in_space(SpaceRequest::Batch(then(take(Range::ALL)))),
    ];
    let replies = requests.map(|request| (s.execute(0, &request), s.order));
    s.put(0, 7);
    s.restart();
    for (reply, count) in replies {
        assert!(reply.encode().len() > SMALL_REPLY_BYTES, "{reply:?}");
        assert_eq!(s.recall(0, count), Some((reply.revision, reply.answer)));
    }
}

#[test]
fn l7_every_reply_that_servers_may_drop_has_a_receipt() {
    let most = u64::MAX;
    let answer = Ok(Answer::Done);
    let head = Reply { revision: most, news: most, next_expiry_us: Some(most), answer };
    assert!(head.encode().len() + RECEIPT_FROM_BYTES <= SMALL_REPLY_BYTES);
}

#[test]
fn l7_a_receipt_is_for_its_own_client_and_for_a_limited_time() {
    catches(&[AnyClientRecalls], || {
        let mut s = Server::at_level(4);
        s.put(1, 5000);
        s.run(then(take(key![1])));
        s.service.advance(RECEIPT_US - 1);
        assert!(s.recall(0, 2).is_some());
        assert_eq!(s.recall(1, 2), None);
        assert_eq!(s.recall(0, 1), None, "a short reply");
        s.service.advance(1);
        assert_eq!(s.recall(0, 2), None);
    });
}

#[test]
fn l7_after_a_compaction_a_receipt_tells_whether_the_write_took_effect() {
    catches(&[DeniesEffect], || {
        let mut s = Server::at_level(4);
        s.put(1, 5000);
        s.run(then(Get::new(key![1])).then(take(key![2])));
        let taken_at = s.run(then(take(key![1]))).revision;
        let last = s.put(2, 1);
        s.ask(SpaceRequest::Forget(last)).answer.unwrap();
        s.service.advance(1);
        assert!(matches!(s.recall(0, 2), Some((_, Err(Error::TooOld { .. })))));
        assert_eq!(s.recall(0, 3), Some((taken_at, Ok(Answer::Done))));
    });
}

#[test]
fn l7_a_client_that_floods_the_receipts_loses_only_its_own() {
    catches(&[EvictsAnyClient], || {
        let mut s = Server::at_level(4);
        s.put(1, 5000);
        s.run(then(take(key![1])));
        let missing = Put { content: None, ..Put::new(key![vec![1u8; 16_000].as_slice()], "") };
        let flood = in_space(SpaceRequest::Batch(then(missing)));
        for _ in 0..2 * RECEIPTS_BYTES / 16_000 {
            s.execute(1, &flood);
        }
        assert!(s.recall(1, s.order).is_some() && s.recall(1, 3).is_none());
        assert!(s.recall(0, 2).is_some());
        assert!(s.service.snapshot().concat().len() <= RECEIPTS_BYTES);
    });
}

fn cancel(number: u64) -> Vec<u8> {
    Request::Cancel { ticket: Ticket { run: 1, number }, give_back: false }.encode()
}

#[test]
fn l7_a_burst_of_cancels_keeps_every_taken_entry() {
    const BYTES: usize = 50_000;
    catches(&[KeepsWholeGrants], || {
        let mut s = Server::at_level(4);
        s.lease(1, MAX_TTL_MS);
        let mut replies = Vec::new();
        // All grants read the same entry, so that the history need not hold a copy for each.
        s.put(0, BYTES);
        for number in 1..=(2 * RECEIPTS_BYTES / BYTES) as i64 {
            let taker = then(take(key![number])).then(Get::new(key![0]));
            s.ask(wait(number as u64, 1, taker.when(Test::exists(key![number]))));
            s.put(number, 10);
            replies.push((s.execute(0, &cancel(number as u64)), s.order));
        }
        for (reply, count) in replies {
            assert!(reply.encode().len() > BYTES, "{reply:?}");
            assert!(s.recall(0, count) == Some((reply.revision, reply.answer)));
        }
    });
}

#[test]
fn l7_a_grant_that_the_history_has_lost_is_kept_whole() {
    let mut s = Server::at_level(4);
    s.lease(1, MAX_TTL_MS);
    s.ask(wait(1, 1, then(take(key![1])).when(Test::exists(key![1]))));
    s.put(1, 5000);
    let last = s.put(2, 1);
    s.ask(SpaceRequest::Forget(last)).answer.unwrap();
    s.service.advance(1);
    let reply = s.execute(0, &cancel(1));
    assert!(reply.encode().len() > 5000, "{reply:?}");
    assert_eq!(s.recall(0, s.order), Some((reply.revision, reply.answer)));
}

#[test]
fn l8_ticks_alone_end_any_number_of_leases_from_level_4_on() {
    for level in [3, 4] {
        let mut s = Server::at_level(level);
        for number in 1..=3000 {
            s.lease(number, 5000);
            s.run(then(Put::new(key![number], "").leased(number)));
        }
        s.service.advance(4_999_999);
        assert!(s.has_any(key![1]));
        s.service.advance(1);
        while s.service.has_upkeep() {
            s.service.advance(0);
        }
        assert_eq!(s.has_any(Range::ALL), level == 3);
    }
}

#[test]
fn l8_a_grant_between_two_requests_is_news_of_the_second() {
    catches(&[ForgetsNews], || {
        let mut s = Server::at_level(4);
        s.lease(1, 5000);
        s.lease(2, MAX_TTL_MS);
        s.run(then(Put::new(key!["lock"], "").leased(1)));
        s.ask(wait(1, 2, then(Put::new(key!["next"], "")).when(Test::absent(key!["lock"]))));
        s.service.advance(5_000_000);
        assert!(s.has_any(key!["next"]));
        assert_eq!(s.service.news(ClientId(0)).0, 0);
        s.restart();
        assert_eq!(s.execute(0, &Request::Tick.encode()).news, s.order);
    });
}

#[test]
fn l5_a_query_finds_a_lease_until_it_is_revoked_even_at_an_idle_server() {
    let mut s = Server::at_level(3);
    let created = |s: &Server| match s.read_stale(StaleRead::Lease(1)) {
        Answer::Leases { leases, .. } => leases.first().map(|lease| lease.created),
        other => panic!("{other:?}"),
    };
    s.lease(1, 5000);
    assert_eq!(created(&s), Some(1));
    s.ask(SpaceRequest::End(1));
    assert_eq!(created(&s), None);
}

#[test]
fn u11_a_server_confirms_only_the_levels_that_it_has_reached() {
    let confirmed = |server: &Server| -> Vec<u32> {
        let is_confirmed = |level: &u32| {
            let read = StaleRead::Level(*level);
            let query = StaleQuery { space: String::new(), is_marked: false, read };
            server.query(7, &query.encode()).is_some()
        };
        [4, 5, 6, u32::MAX].into_iter().filter(is_confirmed).collect()
    };
    assert_eq!(confirmed(&Server { service: Service::default(), order: 0 }), [0; 0]);
    assert_eq!(confirmed(&Server::at_level(4)), [4]);
    assert_eq!(confirmed(&Server::at_level(5)), [4, 5]);
    assert_eq!(confirmed(&Server::at_level(6)), [4, 5, 6]);
}

#[test]
fn u21_a_compaction_by_revisions_spares_five_minutes_and_then_catches_up() {
    catches(&[CompactsAtOnce], || {
        let mut s = Server::at_level(4);
        s.keep_revisions(3);
        let mut by_second = Vec::new();
        for second in 0..700usize {
            s.service.advance(1_000_000);
            by_second.push(s.put(1, 1));
            let needed = second.checked_sub(300).map_or(0, |then| by_second[then]);
            assert!(s.oldest() <= needed, "at second {second}");
        }
        assert!(s.oldest() >= by_second[360]);
        s.restart();
        for _ in 0..340 / 2 {
            s.service.advance(2_000_000);
        }
        assert_eq!(s.oldest(), by_second[699] - 3);
        assert!(!s.service.waits_for_lease_clock());
    });
}

#[test]
fn u21_an_explicit_compaction_and_the_capacity_do_not_wait() {
    let mut s = Server::at_level(4);
    s.keep_revisions(3);
    let revision = s.put(1, 1);
    s.ask(SpaceRequest::Forget(revision)).answer.unwrap();
    assert_eq!(s.oldest(), revision);
    for _ in 0..MIN_CAPACITY / 50_000 {
        s.put(1, 60_000);
    }
    assert!(s.oldest() > revision && s.service.level_info().footprint <= MIN_CAPACITY);
}
