//! The replicated state: the application and the last answer to each client. Ordered batches go in,
//! and results come out.

use std::collections::BTreeMap;

use bytes::Bytes;
use protocol::application::{Application, Delivered};
use serde::{Deserialize, Serialize};
use shared_registers::codec::Malformed;
use shared_registers::ids::{Micros, OrderNumber};

use crate::canary::{RivalCanary, broken};
use crate::crypto::{Hash, Signed};
use crate::limits::MAX_PAYLOAD_BYTES;
use crate::message::{Request, RequestBatch, encode, request_id};
use crate::server::{CommittedBatch, Execution, Head};

/// The last answer to a client, with the number and the digest of its batch.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) count: u64,
    pub(crate) order: OrderNumber,
    pub(crate) result: Bytes,
    pub(crate) number: u64,
    pub(crate) digest: Hash,
}

/// The whole state.
#[derive(Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) head: Head,
    pub(crate) answers: BTreeMap<u16, Answer>,
    time: Micros,
    chunks: Vec<Bytes>,
}

/// How a request relates to the history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// Its client has moved on.
    Old,
    /// It is the last one that was executed.
    Answered,
    /// It can be executed now.
    Next,
    /// It follows one that this server has not executed yet.
    Early,
    /// Its client has accepted a result from another history.
    Forked,
}

pub(crate) struct Ledger {
    application: Box<dyn Application>,
    /// Whether a request must name the digest of the last answer to its client (BFT2F).
    compares_digests: bool,
    time: Micros,
    pub(crate) head: Head,
    pub(crate) answers: BTreeMap<u16, Answer>,
}

impl Ledger {
    pub(crate) fn new(application: Box<dyn Application>, compares_digests: bool) -> Ledger {
        let (time, head, answers) = Default::default();
        Ledger { application, compares_digests, time, head, answers }
    }

    pub(crate) fn standing(&self, request: &Signed<Request>) -> Standing {
        let last = self.answers.get(&request.signer);
        let accepted = request.body.accepted;
        let differs = self.compares_digests
            && accepted.map(|version| version.digest) != last.map(|answer| answer.digest)
            && !broken(RivalCanary::DigestUnchecked);
        let is_ahead = accepted.is_some_and(|version| version.number > self.head.number);
        match request.body.count.checked_sub(last.map_or(0, |answer| answer.count)) {
            None => Standing::Old,
            Some(0) => Standing::Answered,
            Some(1) if differs => Standing::Forked,
            Some(1) => Standing::Next,
            Some(_) if differs && !is_ahead => Standing::Forked,
            Some(_) => Standing::Early,
        }
    }

    /// Executes the next batch, after which the history has this digest.
    pub(crate) fn execute(&mut self, batch: &RequestBatch, digest: Hash) -> CommittedBatch {
        let previous = std::mem::replace(&mut self.head.digest, digest);
        self.head.number += 1;
        self.time = self.time.max(batch.time);
        let (number, time, mut executed) = (self.head.number, self.time, Vec::new());
        // These protocols have no lease clock and send no news.
        self.application.advance(0);
        for request in &batch.requests {
            if self.standing(request) != Standing::Next {
                continue;
            }
            self.head.order = self.head.order.next();
            let Request { count, payload, .. } = request.body.clone();
            let (order, id) = (self.head.order, request_id(request.signer, count));
            let result =
                self.application.execute(&Delivered { order, id, time, payload: &payload });
            let result =
                if result.len() > MAX_PAYLOAD_BYTES { Bytes::new() } else { result.into() };
            executed.push(Execution { order, id, payload, result: result.clone() });
            self.answers.insert(request.signer, Answer { count, order, result, number, digest });
        }
        self.application.take_clients_with_news();
        CommittedBatch { previous, head: self.head, time, executed }
    }

    /// An encoded [`Snapshot`].
    pub(crate) fn snapshot(&mut self) -> Bytes {
        let (answers, chunks) = (self.answers.clone(), self.application.snapshot());
        encode(&Snapshot { head: self.head, answers, time: self.time, chunks })
    }

    pub(crate) fn restore(&mut self, snapshot: Snapshot) -> Result<(), Malformed> {
        self.application.restore(&snapshot.chunks)?;
        (self.head, self.answers, self.time) = (snapshot.head, snapshot.answers, snapshot.time);
        Ok(())
    }
}
