//! A service with an order counter, and short ways to write requests to the space `default`.

pub(crate) use coordination::limits::*;
pub(crate) use coordination::*;
pub(crate) use protocol::application::{Application, ClientId};
use protocol::application::{Delivered, Micros, OrderId, OrderNumber, Query};
pub(crate) use rand::{RngExt, SeedableRng};
pub(crate) use rand_chacha::ChaCha8Rng;

/// Limits that a few entries reach.
pub(crate) const SMALL: Sizes =
    Sizes { segment_bytes: 256, history_changes: 24, page_bytes: 60, reply_bytes: 200 };
pub(crate) const RUN: u64 = 77;
/// The lease that [`Server::new`] creates. It outlasts every test.
pub(crate) const LONG: LeaseId = 1000;

pub(crate) struct Server {
    pub(crate) service: Service,
    pub(crate) order: u64,
    sizes: Sizes,
}

impl Server {
    pub(crate) fn empty(sizes: Sizes) -> Server {
        Server { service: Service::with_sizes(sizes), order: 0, sizes }
    }

    pub(crate) fn sized(sizes: Sizes) -> Server {
        let mut server = Server::empty(sizes);
        server.ok(0, lease(LONG, MAX_TTL_MS));
        server
    }

    pub(crate) fn new() -> Server {
        Server::sized(Sizes::default())
    }

    pub(crate) fn with(options: SpaceOptions) -> Server {
        let mut server = Server::new();
        server.ok(0, SpaceRequest::Change(options));
        server
    }

    /// Replaces the service by one that has only its snapshot.
    pub(crate) fn restart(&mut self) {
        let chunks = self.service.snapshot();
        self.service = Service::with_sizes(self.sizes);
        self.service.restore(&chunks).unwrap();
        self.service.check_invariants();
    }

    pub(crate) fn execute(&mut self, client: u32, payload: &[u8]) -> Reply {
        self.exchange(client, payload).0
    }

    /// Also checks that a list has the same bytes and the same meaning as any other result.
    pub(crate) fn query(&self, client: u32, payload: &[u8], idle_ms: u64) -> Option<QueryReply> {
        let query = Query::new(ClientId(client), payload, Micros::from_ms(idle_ms));
        let bytes = self.service.query(&query)?;
        let result = QueryReply::decode(&bytes).unwrap();
        assert_eq!(result.encode(), bytes);
        assert_eq!(QueryReply::decode_shared(bytes).as_ref(), Some(&result));
        Some(result)
    }

    pub(crate) fn execute_raw(&mut self, client: u32, payload: &[u8]) -> Vec<u8> {
        self.order += 1;
        let id = OrderId { client: ClientId(client), ..OrderId::default() };
        let message = Delivered { order: OrderNumber(self.order), id, time: Micros(0), payload };
        let reply = self.service.execute(&message);
        self.check_if_due();
        reply
    }

    /// A check goes through the whole state, which can be large with the real limits.
    fn check_if_due(&self) {
        let is_small = self.sizes.history_changes < HISTORY_CHANGES;
        if self.order.is_power_of_two() || is_small && self.order.is_multiple_of(8) {
            self.service.check_invariants();
        }
    }

    /// Also checks that a query, unless it is declined, gives what ordering does.
    pub(crate) fn exchange(&mut self, client: u32, payload: &[u8]) -> (Reply, Option<LimitsInfo>) {
        let queried = self.query(client, payload, 0);
        let bytes = self.execute_raw(client, payload);
        let with_level = |_| Reply::decode_with_level(&bytes).map(|(reply, _)| (reply, None));
        let with_key = |_| Reply::decode_with_protection(&bytes).map(|(reply, _)| (reply, None));
        let decoded = Reply::decode_with_limits(&bytes).or_else(with_level).or_else(with_key);
        let (reply, limits) = decoded.unwrap();
        match queried {
            // A query may end a page of the history earlier.
            Some(it) if matches!(&it.reply.answer, Ok(Answer::Changes(page)) if page.more) => {}
            Some(it) => assert_eq!(
                (it.reply.revision, &it.reply.answer, it.limits),
                (reply.revision, &reply.answer, limits)
            ),
            None => {}
        }
        (reply, limits)
    }

    pub(crate) fn ask(&mut self, client: u32, request: impl IntoRequest) -> Reply {
        self.execute(client, &request.into_request().encode())
    }

    #[track_caller]
    pub(crate) fn ok(&mut self, client: u32, request: impl IntoRequest) -> Answer {
        self.ask(client, request).answer.unwrap()
    }

    /// Also checks that the space's revision and size stay the same.
    #[track_caller]
    pub(crate) fn refused(&mut self, client: u32, request: impl IntoRequest) -> Error {
        let before = self.ask(0, SpaceRequest::Show).answer;
        let error = self.ask(client, request).answer.unwrap_err();
        assert_eq!(self.ask(0, SpaceRequest::Show).answer, before);
        error
    }

    #[track_caller]
    pub(crate) fn denied(&mut self, client: u32, request: impl IntoRequest, action: Action) {
        assert_eq!(self.refused(client, request), Error::Denied { client, action });
    }

    #[track_caller]
    pub(crate) fn run(&mut self, client: u32, batch: impl IntoRequest) -> BatchOutcome {
        inner!(Answer::Batch, self.ok(client, batch))
    }

    #[track_caller]
    pub(crate) fn passes(&mut self, client: u32, test: Test) -> bool {
        self.run(client, test).passed
    }

    #[track_caller]
    pub(crate) fn get(&mut self, client: u32, get: Get) -> Found {
        inner!(Outcome::Get, self.run(client, get).outcomes.remove(0))
    }

    /// The entry as client 1 reads it.
    pub(crate) fn entry(&mut self, name: &str) -> Option<Entry> {
        self.get(1, Get::new(key![name])).entries.pop()
    }

    /// The keys that client 1 reads.
    pub(crate) fn keys(&mut self) -> Vec<Key> {
        keys(&self.get(1, Get::new(Range::ALL)).entries)
    }

    pub(crate) fn revision(&mut self) -> Revision {
        self.ask(0, SpaceRequest::Show).revision
    }

    /// Client 1 writes `["n", i]` for each number, in batches.
    pub(crate) fn fill(&mut self, numbers: impl IntoIterator<Item = usize>, value_bytes: usize) {
        for chunk in Vec::from_iter(numbers).chunks(MAX_OPERATIONS) {
            self.ok(1, all(chunk.iter().map(|&i| Put::new(nth(i), vec![7; value_bytes]))));
        }
    }

    pub(crate) fn collect(&mut self, client: u32, after: u64) -> Collected {
        inner!(Answer::Collected, self.ok(client, Request::Collect { run: RUN, after }))
    }

    pub(crate) fn news(&self, client: u32) -> u64 {
        self.service.news(ClientId(client)).0
    }

    pub(crate) fn pass_ms(&mut self, millis: u64) -> Reply {
        self.service.advance(1000 * millis);
        self.ask(0, Request::Tick)
    }
}

pub(crate) trait IntoRequest {
    fn into_request(self) -> Request;
}

macro_rules! into_request {
    ($($($source:ty),+ => $convert:expr;)+) => {$($(
        impl IntoRequest for $source {
            fn into_request(self) -> Request {
                $convert(self)
            }
        }
    )+)+};
}

into_request! {
    Request => std::convert::identity;
    SpaceRequest => |request| to(DEFAULT_SPACE, request);
    Batch => |batch| SpaceRequest::Batch(batch).into_request();
    Test => |test| when(test).into_request();
    Get, Put, Delete => |operation| then(operation).into_request();
}

pub(crate) fn to(space: &str, request: SpaceRequest) -> Request {
    Request::Space(space.to_owned(), request)
}

pub(crate) fn limits(history_bytes: Option<u64>, compaction: Compaction) -> LargeRequest {
    let mut limits = SpaceLimits::default();
    (limits.history_bytes, limits.compaction) = (history_bytes, compaction);
    LargeRequest::Limits(DEFAULT_SPACE.into(), Some(limits))
}

pub(crate) fn open() -> SpaceOptions {
    SpaceOptions::open_to(Who::All)
}

pub(crate) fn nth(i: usize) -> Key {
    key!["n", i as i64]
}

pub(crate) fn keys(entries: &[Entry]) -> Vec<Key> {
    entries.iter().map(|entry| entry.key.clone()).collect()
}

pub(crate) fn when(test: Test) -> Batch {
    Batch::default().when(test)
}

pub(crate) fn then(operation: impl Into<Operation>) -> Batch {
    Batch::default().then(operation)
}

pub(crate) fn all(operations: impl IntoIterator<Item = impl Into<Operation>>) -> Batch {
    operations.into_iter().fold(Batch::default(), Batch::then)
}

pub(crate) fn put(name: &str, value: &str) -> Put {
    Put::new(key![name], value.to_owned())
}

pub(crate) fn put_for(name: &str, readers: &[u32], secret: bool) -> Put {
    let content = Content { value: "private".into(), readers: Some(readers.to_vec()), secret };
    Put { content: Some(content), ..put(name, "") }
}

pub(crate) fn delete(name: &str) -> Delete {
    Delete::new(key![name])
}

pub(crate) fn value_is(name: &str, value: &'static str) -> Test {
    Test::new(key![name], Compare::Equal, Subject::Value(value.into()))
}

pub(crate) fn lease(number: LeaseId, ttl_ms: u64) -> SpaceRequest {
    SpaceRequest::Lease { number: Some(number), ttl_ms }
}

pub(crate) fn ticket(number: u64) -> Ticket {
    Ticket { run: RUN, number }
}

pub(crate) fn wait(number: u64, lease: LeaseId, batch: Batch) -> SpaceRequest {
    SpaceRequest::Wait { ticket: ticket(number), lease, tests: batch.tests, then: batch.then }
}

/// Waits for an entry and takes it, with ticket 1.
pub(crate) fn take(name: &str, lease: LeaseId) -> SpaceRequest {
    wait(1, lease, when(Test::exists(key![name])).then(Delete { old: true, ..delete(name) }))
}

pub(crate) fn watch(number: u64, range: impl Into<Range>, after: Option<Revision>) -> SpaceRequest {
    let (ticket, range) = (ticket(number), range.into());
    SpaceRequest::Watch { ticket, lease: LONG, range, after, old: true }
}

pub(crate) fn changes(after: Revision) -> SpaceRequest {
    SpaceRequest::Changes { range: Range::ALL, from: Position::after(after), old: true }
}

pub(crate) fn cancel(number: u64, give_back: bool) -> Request {
    Request::Cancel { ticket: ticket(number), give_back }
}

pub(crate) fn too_large(what: Measure, most: usize) -> Error {
    Error::TooLarge(what, most as u64)
}

pub(crate) fn full(what: Capacity, most: usize) -> Error {
    Error::Full(what, most as u64)
}
