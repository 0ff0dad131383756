//! The servers of a feed, and their only writer. Writes go in, and the true history comes out.

use coordination::level::LEVEL;
use coordination::limits::DEFAULT_CAPACITY;
use coordination::{
    Answer, Batch, DEFAULT_SPACE, FeedPoll, Key, Position, Put, Reply, Request, Revision, Service,
    Sizes, SpaceRequest, key,
};
use protocol::application::Application;
use protocol::messages::{Body, ToClient};
use shared_registers::ids::{ClientId, Micros, OrderId};
use testing::guests::{self, Guests};
use testing::hosts::id;
use testing::keys::order;
use testing::memory::FaultyWords;

use super::truth::Truth;

const WRITER: ClientId = ClientId(0);
pub(super) const FOLLOWER: ClientId = ClientId(1);
/// No fault here ends its term.
pub(super) const SEQUENCER: usize = 0;
/// A page with such a value has only one sender (N4). Two of them do not fit into one page.
pub(super) const LONG_VALUE_BYTES: usize = 9 << 10;
/// So many rounds commit a request.
const ROUNDS: usize = 10;

pub(super) struct Cluster {
    pub(super) guests: Guests,
    pub(super) truth: Truth,
    /// A backup that answers polls, but reads no records.
    pub(super) lagging: Option<usize>,
    space_id: u64,
    requests: u64,
}

fn service() -> Box<dyn Application> {
    let mut service = Service::with_sizes(Sizes { page_bytes: 12 << 10, ..Sizes::default() });
    service.raise_level(LEVEL, DEFAULT_CAPACITY).expect("this level is known");
    Box::new(service)
}

impl Cluster {
    pub(super) fn new(f: usize, durable: bool) -> Cluster {
        let mut shape = guests::roomy(f);
        shape.limits.max_payload_bytes = 32 << 10;
        shape.limits.ring_bytes = 1 << 21;
        shape.limits.write_ring_bytes = 1 << 19;
        shape.durable = durable;
        if durable {
            shape.words = FaultyWords::on_disk;
        }
        let guests = Guests::running(shape, guests::config(&shape), service);
        let mut cluster =
            Cluster { guests, truth: Truth::default(), lagging: None, space_id: 0, requests: 0 };
        cluster.guests.pass(20);
        let Some(Answer::Space(space)) = cluster.ask(SpaceRequest::Show) else {
            panic!("the space is not shown");
        };
        cluster.space_id = space.id;
        cluster.truth.revision = space.revision;
        cluster
    }

    /// Asks for the next change of the keys `a` and `c`.
    pub(super) fn next_poll(&self) -> FeedPoll {
        FeedPoll {
            space: DEFAULT_SPACE.into(),
            space_id: self.space_id,
            is_marked: false,
            ranges: vec![key!["a"].into(), key!["c"].into()],
            old: false,
            from: Position::after(self.truth.revision),
            until: self.truth.revision,
            waits: true,
        }
    }

    fn ask(&mut self, request: SpaceRequest) -> Option<Answer> {
        self.commit(request);
        self.guests.pass(20);
        let request = OrderId { client: WRITER, session: 1, count: self.requests };
        self.guests.fetch_reply(SEQUENCER, request);
        let received = self.guests.received.get(&(WRITER, id(SEQUENCER)))?;
        let ToClient::Reply(reply) = received.last()? else { return None };
        let Body::Here(bytes) = &reply.body else { return None };
        Reply::decode(bytes).ok()?.answer.ok()
    }

    pub(super) fn commit(&mut self, request: SpaceRequest) {
        self.requests += 1;
        let payload = Request::Space(DEFAULT_SPACE.into(), request).encode();
        self.guests.send(SEQUENCER, order(self.guests.n(), WRITER.0, 1, self.requests, &payload));
        self.settle();
        let delivered = self.guests.replica(SEQUENCER).last_delivered();
        assert_eq!(delivered.0, self.requests, "a request is not committed");
    }

    /// Makes one revision. The keys are in ascending order.
    pub(super) fn write(&mut self, keys: &[Key], value_bytes: usize) {
        let value = format!("{:value_bytes$}", self.requests).into_bytes();
        let puts = keys.iter().map(|key| Put::new(key.clone(), value.clone()));
        self.commit(SpaceRequest::Batch(puts.fold(Batch::default(), Batch::then)));
        self.truth.add(self.guests.now(), keys, &value);
    }

    pub(super) fn compact(&mut self, oldest: Revision) {
        self.commit(SpaceRequest::Forget(oldest));
        self.truth.oldest = oldest;
    }

    pub(super) fn pass(&mut self, time: Micros) {
        self.guests.hosts.pass(time);
        self.settle();
    }

    fn settle(&mut self) {
        for _ in 0..ROUNDS {
            let mut is_busy = false;
            for server in (0..self.guests.n()).filter(|it| self.lagging != Some(*it)) {
                is_busy |= self.guests.turn(server);
                self.guests.retry_polls(server);
                is_busy |= self.guests.hosts.admit(server);
            }
            is_busy |= self.guests.hosts.spread();
            if !is_busy {
                return;
            }
        }
    }
}
