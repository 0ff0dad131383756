//! Holds each connection's poll until the application has a result for it (N4). The results join
//! the answers to queries, and wait for the disk there.

use std::collections::BTreeMap;

use shared_registers::ids::{Batch, ClientId, Micros, OrderNumber};

use super::{Connection, Guest};
use crate::application::{MAX_PREVIEW_BYTES, Polled};
use crate::canary::{Canary, broken};
use crate::limits::{POLLS_HELD, QUERY_HELD_FOR, QUERY_SHARES};
use crate::queries::{AnswerFrame, QueryFrame, QueryResult};

struct HeldPoll {
    client: ClientId,
    frame: QueryFrame,
    /// The application had no result after this batch.
    tried: Batch,
    until: Micros,
}

#[derive(Default)]
pub(super) struct Polls {
    /// At most [`POLLS_HELD`].
    held: BTreeMap<Connection, HeldPoll>,
    answered: u64,
    declined: u64,
}

impl Polls {
    fn has_room(&self, client: ClientId) -> bool {
        let own = self.held.values().filter(|poll| poll.client == client).count();
        let is_in_share = own < POLLS_HELD / QUERY_SHARES || broken(Canary::N4NoShare);
        self.held.len() < POLLS_HELD && is_in_share
    }

    pub(super) fn list(&self, out: &mut Vec<(String, u64)>) {
        out.push(("polls_answered".to_owned(), self.answered));
        out.push(("polls_declined".to_owned(), self.declined));
    }
}

impl Guest<'_> {
    /// Takes a poll in place of its connection's last one. Returns the answer if it declines.
    pub(super) fn on_poll(
        &mut self,
        now: Micros,
        (to, client): (Connection, ClientId),
        frame: &QueryFrame,
        allowed: bool,
    ) -> Option<AnswerFrame> {
        self.polls.held.retain(|on, poll| *on != to && now < poll.until);
        let allowed = allowed && self.polls.has_room(client);
        let until = now.plus(QUERY_HELD_FOR);
        let poll = HeldPoll { client, frame: frame.clone(), tried: Batch(0), until };
        self.try_poll(now, to, poll, allowed)
    }

    /// The connections whose polls were last tried before the last executed batch. Pass each to
    /// [`Port::retry_poll`](super::port::Port::retry_poll).
    pub fn due_polls(&self) -> Vec<Connection> {
        let replica = self.replica().filter(|it| !it.is_paused() && !broken(Canary::N4NoRetry));
        let Some(replica) = replica else { return Vec::new() };
        let due = self.polls.held.iter().filter(|(_, it)| it.tried != replica.reader().taken().0);
        due.map(|(on, _)| *on).collect()
    }

    /// Returns the answer if it declines.
    pub(super) fn retry_poll(
        &mut self,
        now: Micros,
        to: Connection,
        allowed: bool,
    ) -> Option<AnswerFrame> {
        let poll = self.polls.held.remove(&to).filter(|poll| now < poll.until)?;
        self.try_poll(now, to, poll, allowed)
    }

    fn try_poll(
        &mut self,
        now: Micros,
        to: Connection,
        poll: HeldPoll,
        allowed: bool,
    ) -> Option<AnswerFrame> {
        let HeldPoll { client, frame: QueryFrame { number, wants_bytes, .. }, .. } = poll;
        let may_answer =
            allowed && self.is_active() && !self.reads_only && self.queries.has_room(client);
        let replica = self.replica().filter(|_| may_answer);
        match replica.map(|it| (it.reader().taken().0, it.poll(client, &poll.frame.payload))) {
            Some((tried, Polled::NotYet)) => {
                self.polls.held.insert(to, HeldPoll { tried, ..poll });
            }
            Some((batch, Polled::Ready { bytes, mark })) => {
                let sends_bytes = wants_bytes || bytes.len() <= MAX_PREVIEW_BYTES;
                let result = Some(QueryResult::new(OrderNumber(mark), bytes, sends_bytes));
                let batch = if broken(Canary::N4Unsynced) { Batch(0) } else { batch };
                self.queries.push_poll(now, (to, client), batch, AnswerFrame { number, result });
                self.polls.answered += 1;
            }
            Some((_, Polled::Declined)) | None => {
                self.polls.declined += 1;
                return Some(AnswerFrame { number, result: None });
            }
        }
        None
    }
}
