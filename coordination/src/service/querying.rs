//! Answers reads without changing the state (Q4, Q5, Q7, Q8). A query goes in. Its result comes
//! out, or nothing if the read must be ordered.

use bytes::Bytes;
use protocol::application::Query;
use protocol::canary::{Canary, broken};

use super::Service;
use super::budget::Budget;
use super::canary::{ServiceCanary, is_broken};
use super::items::Version;
use super::large::Room;
use super::protection::Caller;
use super::reading::View;
use super::space::SpaceId;
use crate::limits::{EXAMINED_PER_READ, QUERY_IDLE_US};
use crate::query::{QueryReply, SpaceIdentity, StaleQuery, StaleRead};
use crate::validation::Allowed;
use crate::wire::list::Page;
use crate::wire::{self, Command, Delivery, Response};
use crate::{
    Answer, Batch, BatchOutcome, Error, LargeRequest, LeaseId, Measure, Mistake, Operation,
    Outcome, Reply, Request, Revision, SpaceRequest, codec,
};

/// The result of a query.
enum Queried {
    Reply(Box<QueryReply>),
    /// One page, which was encoded straight from the store.
    List(Bytes),
}

impl From<QueryReply> for Queried {
    fn from(reply: QueryReply) -> Queried {
        Queried::Reply(Box::new(reply))
    }
}

impl Service {
    pub(super) fn answer_query(&self, query: &Query<'_>) -> Option<Bytes> {
        let client = query.client.0;
        let (envelope, command) = wire::decode(query.payload, client, Delivery::Query, self.rules);
        let caller = Caller { client, envelope: envelope.as_ref() };
        let result = match command {
            Command::Stale(stale) => {
                let result = self.answer_stale(caller, stale)?;
                let is_refused = matches!(&result, Queried::Reply(it) if it.reply.answer.is_err());
                (!is_refused || broken(Canary::Q8Error)).then_some(result)
            }
            Command::Large(LargeRequest::Recall { session, count }) => {
                let Response { answer, revision, .. } = self.recall(client, session, count)?;
                let mut result = self.query_reply(None, answer);
                result.reply.revision = revision;
                Some(result.into())
            }
            _ if self.may_have_expired(query.idle.0) => None,
            Command::Basic { request, is_marked } => {
                self.read_only(caller, request, self.room(is_marked))
            }
            Command::Large(LargeRequest::Limits(name, None)) => {
                Some(self.read_limits(caller, &name).into())
            }
            // A client of release 0.7.0 learns from this that the cluster has no large limits.
            Command::TooEarly(LargeRequest::Limits(_, None)) => {
                Some(self.query_reply(None, Err(Mistake::Encoding.into())).into())
            }
            Command::Large(_) | Command::TooEarly(_) | Command::Invalid(_) => None,
        };
        Some(match result? {
            Queried::Reply(reply) => reply.encode().into(),
            Queried::List(bytes) => bytes,
        })
    }

    /// Q5: whether an ordered request might end a lease. Only such a request moves the clock.
    fn may_have_expired(&self, idle_us: u64) -> bool {
        let now_us = self.head.clock_us.saturating_add(idle_us);
        let next_end_us = self.leases.next_end_us().filter(|_| !broken(Canary::Q5Unchecked));
        next_end_us.is_some_and(|end_us| end_us <= now_us || idle_us > QUERY_IDLE_US)
    }

    fn read_only(&self, caller: Caller<'_>, request: Request, room: Room) -> Option<Queried> {
        // U22: a long batch is too much work for a query, so it must be ordered.
        let allowed = Allowed { long: is_broken(ServiceCanary::LongQueries), ..self.allowed() };
        let is_valid = request.validate_within(self.rules.space_bytes, allowed).is_ok();
        if !request.only_reads() || !is_valid {
            return None;
        }
        let answer = match request {
            Request::Space(name, request) => {
                let read = |view: &mut View<'_>| self.read_in(view, &name, request, room);
                return self.read_space(caller, &name, read);
            }
            Request::Spaces { after } => self.list_spaces(caller.client, after.as_deref()),
            _ => Answer::Settings(self.head.settings.clone()),
        };
        Some(self.query_reply(None, Ok(answer)).into())
    }

    fn read_in(
        &self,
        view: &mut View<'_>,
        name: &str,
        request: SpaceRequest,
        room: Room,
    ) -> Result<Queried, Error> {
        let head = &view.space.head;
        if let Some(get) = request.lone_get() {
            let page = view.page(get, None, room.for_lone_read(), |version, _, _| version)?;
            return self.list_reply(head.id, head.revision, &page, room);
        }
        let answer = match request {
            SpaceRequest::Batch(batch) => Answer::Batch(view.read_batch(&batch, room)?),
            SpaceRequest::Changes { range, from, old } => {
                Answer::Changes(view.changes(&range, from, old, room)?)
            }
            _ => Answer::Space(view.space.info(name)),
        };
        Ok(self.query_reply(Some(head.id), Ok(answer)).into())
    }

    fn read_limits(&self, caller: Caller<'_>, name: &str) -> QueryReply {
        match self.usable_space(caller, name) {
            Ok(id) => {
                let limits = Some(self.limits_info(id));
                QueryReply { limits, ..self.query_reply(Some(id), Ok(Answer::Done)) }
            }
            Err(error) => self.query_reply(None, Err(error)),
        }
    }

    fn answer_stale(&self, caller: Caller<'_>, query: StaleQuery) -> Option<Queried> {
        let StaleQuery { space: name, is_marked, read } = query;
        let room = self.room(is_marked);
        let request = |batch| Request::Space(name.clone(), SpaceRequest::Batch(batch));
        let (get, of, until, every) = match read {
            StaleRead::Batch(batch) => return self.read_only(caller, request(batch), room),
            StaleRead::Lease(number) => return self.read_lease(caller, &name, number),
            StaleRead::Level(level) => {
                return self
                    .has_reached(level)
                    .then(|| self.query_reply(None, Ok(Answer::Done)).into());
            }
            StaleRead::Page { of, get, until } => (get, Some(of), until, None),
            StaleRead::Boundaries { get, every } => (get, None, None, Some(every)),
        };
        self.validate(&request(Batch::default().then(get.clone()))).ok()?;
        get.revision?;
        let is_other = of.is_some() && self.spaces.find(&name).map(SpaceIdentity) != of;
        if is_other && !broken(Canary::Q8OtherSpace) {
            return None;
        }
        let mut result = self.read_space(caller, &name, |view| {
            let page = match every {
                Some(every) => view.boundaries(&get, every as usize)?,
                None => view.page(&get, until.as_ref(), room.for_lone_read(), |it, _, _| it)?,
            };
            self.list_reply(view.space.head.id, 0, &page, room)
        })?;
        if let Queried::Reply(refusal) = &mut result {
            refusal.reply.revision = 0;
        }
        Some(result)
    }

    fn read_lease(&self, caller: Caller<'_>, name: &str, number: LeaseId) -> Option<Queried> {
        self.read_space(caller, name, |view| {
            let lease = self.renewable_lease(view.space.head.id, caller, number, view.work)?;
            let answer = Answer::Leases { leases: Vec::from_iter(lease), more: false };
            // Without the revision, servers agree even while others write.
            Ok(self.query_reply(None, Ok(answer)).into())
        })
    }

    /// Q7: declines if the read needs more work than a query may take.
    fn read_space(
        &self,
        caller: Caller<'_>,
        name: &str,
        read: impl FnOnce(&mut View<'_>) -> Result<Queried, Error>,
    ) -> Option<Queried> {
        let id = match self.usable_space(caller, name) {
            Ok(id) => id,
            Err(error) => return Some(self.query_reply(None, Err(error)).into()),
        };
        let mut work = Budget::of(Measure::Examined, EXAMINED_PER_READ);
        match read(&mut self.view(id, caller.client, &mut work)) {
            Err(Error::TooLarge(Measure::Examined, _)) => None,
            Err(error) => Some(self.query_reply(Some(id), Err(error)).into()),
            Ok(result) => Some(result),
        }
    }

    fn list_reply(
        &self,
        space: SpaceId,
        revision: Revision,
        page: &Page<Version<'_>>,
        room: Room,
    ) -> Result<Queried, Error> {
        Budget::of(Measure::Reply, room.reply_bytes).spend(page.outcome_bytes())?;
        Ok(Queried::List(page.encode(revision, SpaceIdentity(space), &self.list_buffer)))
    }

    fn query_reply(&self, space: Option<SpaceId>, answer: Result<Answer, Error>) -> QueryReply {
        let revision = space.map_or(0, |id| self.spaces.get(id).head.revision);
        let reply = Reply { revision, news: 0, next_expiry_us: None, answer };
        QueryReply { reply, limits: None, space: space.map(SpaceIdentity) }
    }
}

impl View<'_> {
    /// Runs a batch that only reads, with the result that ordering it would give.
    fn read_batch(&mut self, batch: &Batch, room: Room) -> Result<BatchOutcome, Error> {
        let passed = self.passes(&batch.tests)?;
        let branch = if passed { &batch.then } else { &batch.otherwise };
        let mut verdicts = Vec::new();
        self.decide(branch, &mut verdicts)?;
        let room = if let [Operation::Get(_)] = branch[..] { room.for_lone_read() } else { room };
        let mut reply = Budget::of(Measure::Reply, room.reply_bytes);
        let outcomes = self.read_branch(branch, &mut verdicts.into_iter(), (room, &mut reply))?;
        Ok(BatchOutcome { passed, outcomes })
    }

    fn read_branch(
        &mut self,
        branch: &[Operation],
        verdicts: &mut impl Iterator<Item = bool>,
        (room, reply): (Room, &mut Budget),
    ) -> Result<Vec<Outcome>, Error> {
        let run = |operation: &Operation| match operation {
            Operation::Get(get) => {
                let outcome = Outcome::Get(self.get(get, room)?);
                reply.spend(codec::size(&outcome)).map(|()| outcome)
            }
            Operation::Batch(batch) => {
                let passed = verdicts.next().expect("each batch that runs was decided");
                let branch = if passed { &batch.then } else { &batch.otherwise };
                let outcomes = self.read_branch(branch, verdicts, (room, reply))?;
                Ok(Outcome::Batch(BatchOutcome { passed, outcomes }))
            }
            Operation::Put(_) | Operation::Delete(_) => unreachable!("the batch only reads"),
        };
        branch.iter().map(run).collect()
    }
}
