//! The part of a server that does not depend on the protocol. It holds requests until they are
//! ordered, executes batches, replies, and collects the effects of a step.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use protocol::application::Application;
use serde::Serialize;
use shared_registers::ids::Micros;

use crate::bft2f::versions::Version;
use crate::config::{Protocol, RivalConfig};
use crate::crypto::{Hash, Keys, Signed};
use crate::ledger::{Answer, Ledger, Standing};
use crate::limits::MAX_BATCH_BYTES;
use crate::message::{Message, Reply, Request, RequestBatch, encode, request_id};
use crate::server::{Effects, Note, Progress, Recipient};

/// No correct server or client sends this message. It is counted and dropped.
pub(crate) struct Invalid;

pub(crate) fn require(condition: bool) -> Result<(), Invalid> {
    if condition { Ok(()) } else { Err(Invalid) }
}

pub(crate) struct Replica {
    pub(crate) config: RivalConfig,
    pub(crate) keys: Keys,
    pub(crate) ledger: Ledger,
    pub(crate) now: Micros,
    pub(crate) effects: Effects,
    pub(crate) invalid: u64,
    /// By client: the request that can be executed next, and since when it waits.
    ready: BTreeMap<u16, (Micros, Signed<Request>)>,
    /// By client: the newest request that is ahead of this server.
    early: BTreeMap<u16, Signed<Request>>,
}

impl Replica {
    pub(crate) fn new(keys: Keys, application: Box<dyn Application>) -> Replica {
        let config = keys.config();
        let ledger = Ledger::new(application, config.protocol == Protocol::Bft2f);
        let (now, effects, invalid, ready, early) = Default::default();
        Replica { config, keys, ledger, now, effects, invalid, ready, early }
    }

    pub(crate) fn send(&mut self, to: Recipient, message: impl Into<Message>) {
        self.effects.messages.push((to, message.into()));
    }

    pub(crate) fn store(&mut self, record: &impl Serialize) {
        self.effects.records.push(encode(record));
    }

    pub(crate) fn note(&mut self, note: Note) {
        self.effects.notes.push(note);
    }

    /// Drops the records and messages that replaying the disk has produced again.
    pub(crate) fn end_replay(&mut self) {
        self.effects = Effects { notes: take(&mut self.effects.notes), ..Effects::default() };
    }

    /// Takes a request. Returns its standing, unless it is old or already held.
    pub(crate) fn admit(&mut self, request: &Signed<Request>) -> Result<Option<Standing>, Invalid> {
        let (client, standing) = (request.signer, self.ledger.standing(request));
        let is_known = match standing {
            Standing::Old => true,
            Standing::Next => self.ready.contains_key(&client),
            Standing::Early => {
                self.early.get(&client).is_some_and(|held| held.body.count >= request.body.count)
            }
            Standing::Answered | Standing::Forked => false,
        };
        if is_known {
            return Ok(None);
        }
        require(request.is_valid(&self.keys))?;
        self.hold(request.clone());
        Ok(Some(standing))
    }

    fn hold(&mut self, request: Signed<Request>) {
        let client = request.signer;
        match self.ledger.standing(&request) {
            Standing::Next => drop(self.ready.insert(client, (self.now, request))),
            Standing::Early => drop(self.early.insert(client, request)),
            Standing::Forked => self.note(Note::Refused(request_id(client, request.body.count))),
            Standing::Old | Standing::Answered => {}
        }
    }

    /// Sorts the held requests again after the ledger has changed.
    pub(crate) fn review_requests(&mut self) {
        self.ready.retain(|_, (_, request)| self.ledger.standing(request) == Standing::Next);
        take(&mut self.early).into_values().for_each(|request| self.hold(request));
    }

    /// The requests that can be executed next, and since when each waits.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = &(Micros, Signed<Request>)> {
        self.ready.values()
    }

    /// A batch of the oldest requests that are in none of the batches `under_way`.
    pub(crate) fn next_batch<'a>(
        &self,
        under_way: impl Iterator<Item = &'a RequestBatch>,
    ) -> RequestBatch {
        let name = |request: &Signed<Request>| (request.signer, request.body.count);
        let proposed: BTreeSet<_> = under_way.flat_map(|batch| &batch.requests).map(name).collect();
        let mut waiting: Vec<_> =
            self.waiting().filter(|(_, request)| !proposed.contains(&name(request))).collect();
        waiting.sort_by_key(|(since, _)| *since);
        let mut bytes = 0;
        let requests = waiting.into_iter().map(|(_, request)| request).take_while(|request| {
            bytes += request.body.payload.len();
            bytes <= MAX_BATCH_BYTES
        });
        RequestBatch { time: self.now, requests: requests.cloned().collect() }
    }

    /// Executes the next batch. Returns the clients that are owed a reply.
    pub(crate) fn execute(&mut self, batch: &RequestBatch, digest: Hash) -> Vec<u16> {
        let committed = self.ledger.execute(batch, digest);
        let clients = committed.executed.iter().map(|done| done.id.client.0 as u16).collect();
        self.note(Note::Committed(committed));
        self.review_requests();
        clients
    }

    /// Sends a client its last answer.
    pub(crate) fn reply(&mut self, client: u16, version: Option<Signed<Version>>) {
        if let Some(Answer { count, order, result, .. }) = self.ledger.answers.get(&client).cloned()
        {
            let reply = self.keys.sign(Reply { client, count, order, result, version });
            self.send(Recipient::Client(client), Message::Reply(reply));
        }
    }

    pub(crate) fn progress(&self, round: u64, leader: u16) -> Progress {
        let (head, invalid) = (self.ledger.head, self.invalid);
        Progress { head, round, leader, invalid, ..Progress::default() }
    }
}
