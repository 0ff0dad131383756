//! One session and the real service. The test decides what becomes of each request.

use std::collections::VecDeque;

use protocol::application::{Application, ClientId, Delivered, Micros, OrderId, OrderNumber};
use protocol::news::News;

use crate::session::{Call, Handle, Input, Output, Session};
use crate::{
    Answer, Batch, DEFAULT_SPACE, Delete, Get, LeaseId, Operation, Outcome, Put, Range, Reply,
    Request, Service, SpaceRequest, Test, key,
};

pub(super) const LEASE: Handle = Handle(0);
const CLIENT: ClientId = ClientId(1);

pub(super) struct World {
    service: Service,
    pub(super) session: Session,
    pub(super) now: Micros,
    pub(super) order: u64,
    /// The session's requests that are not ordered yet.
    pub(super) sent: VecDeque<(Call, Request)>,
    /// Its other outputs.
    pub(super) told: Vec<Output>,
    pub(super) ticks: usize,
    /// The number of [`LEASE`].
    pub(super) lease: LeaseId,
}

impl World {
    /// The shortest lease is 5 s. [`LEASE`] is valid.
    pub(super) fn new(ttl_ms: u64) -> World {
        let mut world = World {
            service: Service::default(),
            session: Session::new(77, Micros::from_ms(5000)),
            now: Micros(0),
            order: 0,
            sent: VecDeque::new(),
            told: Vec::new(),
            ticks: 0,
            lease: 0,
        };
        let (space, ttl) = (DEFAULT_SPACE.into(), Micros::from_ms(ttl_ms));
        world.step(Input::Lease { lease: LEASE, space, ttl });
        world.settle();
        let Some(Output::Valid { number, .. }) = world.told.pop() else { panic!("no lease") };
        World { lease: number, ..world }
    }

    pub(super) fn step(&mut self, input: Input) {
        let mut outputs = Vec::new();
        self.session.step(self.now, input, &mut outputs);
        assert!(self.session.next_deadline().is_none_or(|at| at > self.now));
        for output in outputs {
            match output {
                Output::Send { call, request } => self.sent.push_back((call, request)),
                other => self.told.push(other),
            }
        }
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.now = self.now.plus(Micros::from_ms(ms));
        self.service.advance(ms * 1000);
        if self.session.next_deadline().is_some_and(|at| at <= self.now) {
            self.step(Input::Timer);
        }
    }

    fn execute(&mut self, client: ClientId, request: &Request) -> Reply {
        self.order += 1;
        self.ticks += usize::from(*request == Request::Tick);
        let (order, id) = (OrderNumber(self.order), OrderId { client, session: 1, count: 1 });
        let message = Delivered { order, id, time: self.now, payload: &request.encode() };
        Reply::decode(&self.service.execute(&message)).unwrap()
    }

    /// Orders the session's next request, and returns the reply without delivering it.
    pub(super) fn order_next(&mut self) -> Input {
        let (call, request) = self.sent.pop_front().expect("a request");
        let reply = self.execute(CLIENT, &request);
        Input::Replied { call, order: OrderNumber(self.order), reply }
    }

    pub(super) fn answer_next(&mut self) {
        let reply = self.order_next();
        self.step(reply);
    }

    /// Fails the next request with an unknown outcome.
    pub(super) fn fail_next(&mut self, ordered: bool) {
        let (call, request) = self.sent.pop_front().expect("a request");
        if ordered {
            self.execute(CLIENT, &request);
        }
        self.step(Input::Failed { call, maybe_ordered: true });
    }

    pub(super) fn settle(&mut self) {
        while !self.sent.is_empty() {
            self.answer_next();
        }
    }

    /// Lets time pass with prompt replies, but without news.
    pub(super) fn run(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.pass(10);
            self.settle();
        }
    }

    pub(super) fn news(&self, with_preview: bool) -> Input {
        let preview = if with_preview { self.service.news_preview(CLIENT) } else { Vec::new() };
        Input::News(News { upto: self.service.news(CLIENT), preview: preview.into() })
    }

    /// A request of another client.
    pub(super) fn other(&mut self, request: SpaceRequest) -> Answer {
        self.execute(ClientId(2), &Request::Space(DEFAULT_SPACE.into(), request)).answer.unwrap()
    }

    pub(super) fn apply(&mut self, operation: impl Into<Operation>) -> Outcome {
        let answer = self.other(SpaceRequest::Batch(Batch::default().then(operation)));
        let Answer::Batch(mut batch) = answer else { panic!("{answer:?}") };
        batch.outcomes.remove(0)
    }

    pub(super) fn put(&mut self, number: i64) {
        self.apply(Put::new(key![number], "v"));
    }

    pub(super) fn has(&mut self, number: i64) -> bool {
        matches!(self.apply(Get::new(key![number])), Outcome::Get(it) if !it.entries.is_empty())
    }

    /// Waits for the entry with this number, under a handle with the same number.
    pub(super) fn wait(&mut self, number: i64, take: bool) {
        let then = take.then(|| Delete::new(key![number]).into()).into_iter().collect();
        let tests = vec![Test::exists(key![number])];
        self.step(Input::Wait { id: Handle(number as u64), lease: LEASE, tests, then });
    }

    pub(super) fn watch(&mut self, range: Range) {
        self.step(Input::Watch { id: Handle(9999), lease: LEASE, range, from: None, old: false });
        self.settle();
    }

    /// The revisions of all reported changes.
    pub(super) fn changes(&self) -> Vec<u64> {
        let events = self.told.iter().flat_map(|output| match output {
            Output::Changes { events, .. } => &events[..],
            _ => &[],
        });
        events.map(|event| event.at.revision).collect()
    }
}
