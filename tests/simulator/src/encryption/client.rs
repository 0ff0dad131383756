//! What the client library does with a request, without its I/O. Plain requests go in, and plain
//! answers come out.

use std::rc::Rc;

use coordination::encryption::{Comparison, SpaceKey, tests_of_values};
use coordination::{
    Answer, Batch, Bytes, Entry, Envelope, Error, Get, Guard, ImportStep, LargeRequest, Objection,
    Operation, Outcome, Range, Reply, Request, Revision, SpaceOptions, SpaceRequest, Stamp, Who,
};

use super::dice::{Dice, RUN};
use super::servers::{Servers, has_marker};
use super::{Checked, SPACE, require, same};

#[derive(Clone)]
pub(super) struct Client {
    pub(super) id: u32,
    pub(super) key: Option<Rc<SpaceKey>>,
    pub(super) guard: Guard,
}

pub(super) fn only(operation: impl Into<Operation>) -> SpaceRequest {
    SpaceRequest::Batch(Batch::default().then(operation))
}

pub(super) fn objection<T>(answer: &Result<T, Error>) -> Option<Objection> {
    answer.as_ref().err().and_then(Objection::of)
}

impl Client {
    pub(super) fn new(id: u32, key: Option<Rc<SpaceKey>>) -> Client {
        Client { id, key, guard: Guard::default() }
    }

    pub(super) fn guarded(&self, guard: Guard) -> Client {
        Client { guard, ..self.clone() }
    }

    /// New servers that have the space, with this client's key.
    pub(super) fn create(&self, dice: &mut Dice) -> Checked<Servers> {
        let mut servers = Servers::new(dice)?;
        servers.is_blind = self.key.is_some();
        self.ok(&mut servers, dice, SpaceRequest::Create(SpaceOptions::open_to(Who::All)))?;
        Ok(servers)
    }

    /// Sends an encoded request in this client's envelope.
    pub(super) fn send_bytes(&self, servers: &mut Servers, payload: &[u8]) -> Checked<Reply> {
        let Some(key) = &self.key else { return servers.ask(self.id, payload) };
        require(!has_marker(payload), || "a client with the key sends a value".into())?;
        servers.ask(self.id, &[&Envelope::encode(key.id(), &self.guard), payload].concat())
    }

    pub(super) fn send(&self, servers: &mut Servers, request: SpaceRequest) -> Checked<Reply> {
        self.send_bytes(servers, &Request::Space(SPACE.into(), request).encode())
    }

    /// The request with encrypted values, and with verdicts on what it has read just now.
    pub(super) fn seal(
        &self,
        servers: &mut Servers,
        dice: &mut Dice,
        mut request: SpaceRequest,
    ) -> Checked<SpaceRequest> {
        let Some(key) = &self.key else { return Ok(request) };
        key.seal_request(&mut request, &mut dice.nonces());
        for test in tests_of_values(&mut request) {
            let mut comparison = Comparison::new(test);
            while let Some(get) = comparison.next_read() {
                // A low limit stands for a full page.
                let limit = dice.pick(&[Some(1), Some(2), get.limit]);
                match self.send(servers, only(Get { limit, ..get.clone() }))?.answer {
                    Ok(Answer::Batch(mut done)) => {
                        let Some(Outcome::Get(page)) = done.outcomes.pop() else { break };
                        comparison.take(key, page).map_err(|why| why.to_string())?;
                    }
                    _ => break,
                }
            }
            test.subject = comparison.verdict();
        }
        Ok(request)
    }

    pub(super) fn ask(
        &self,
        servers: &mut Servers,
        dice: &mut Dice,
        request: SpaceRequest,
    ) -> Checked<Reply> {
        let sealed = self.seal(servers, dice, request.clone())?;
        let mut reply = self.send(servers, sealed)?;
        if let (Some(key), Ok(answer)) = (&self.key, &mut reply.answer) {
            key.open_answer(&request, answer).map_err(|why| why.to_string())?;
        }
        Ok(reply)
    }

    pub(super) fn ok(
        &self,
        servers: &mut Servers,
        dice: &mut Dice,
        request: SpaceRequest,
    ) -> Checked<Answer> {
        let answer = self.ask(servers, dice, request.clone())?.answer;
        answer.map_err(|error| format!("{request:?} fails: {error}"))
    }

    /// The revision, and all entries that this client may read.
    pub(super) fn list(
        &self,
        servers: &mut Servers,
        dice: &mut Dice,
    ) -> Checked<(Revision, Vec<Entry>)> {
        let reply = self.ask(servers, dice, only(Get::new(Range::ALL)))?;
        if let Ok(Answer::Batch(done)) = &reply.answer
            && let [Outcome::Get(page)] = &done.outcomes[..]
        {
            return Ok((reply.revision, page.entries.clone()));
        }
        Err(format!("a list gets {reply:?}"))
    }

    pub(super) fn import(
        &self,
        servers: &mut Servers,
        index: u64,
        step: ImportStep,
    ) -> Checked<Result<Answer, Error>> {
        let request = LargeRequest::Import { space: SPACE.into(), run: RUN, index, step };
        Ok(self.send_bytes(servers, &request.encode())?.answer)
    }

    /// The decrypted policy of an encrypted space, and its stamp.
    pub(super) fn policy(&self, servers: &mut Servers) -> Checked<(Bytes, Stamp)> {
        let request = LargeRequest::Protection { space: SPACE.into(), with_policy: true };
        let reply = Reply::decode_with_protection(&servers.execute(self.id, &request.encode())?);
        let (stored, key) = (reply.map_err(|it| it.to_string())?.1, self.key.as_ref());
        let key = key.ok_or("only an encrypted space has a policy")?;
        same("the space's key", stored.key, key.id())?;
        match Stamp::of(&stored.policy) {
            stamp if stored.policy.is_empty() => Ok((stored.policy, stamp)),
            stamp => Ok((key.open_policy(stored.policy).map_err(|why| why.to_string())?, stamp)),
        }
    }
}
