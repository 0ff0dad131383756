//! Answers queries from the replica's state, and holds the answers until they may leave (Q2, Q7).
//!
//! The answers have queues of their own, so that no reply is given up for them (R9).

mod vouchers;

use std::collections::{BTreeMap, VecDeque};

use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ClientId, Micros};

use super::{Connection, Core, Guest};
use crate::canary::{Canary, broken};
use crate::limits::{ANSWERS_HELD, LONGEST_POLL, QUERY_BYTES_HELD, QUERY_HELD_FOR, QUERY_SHARES};
use crate::polls::is_poll;
use crate::queries::{
    AnswerFrame, NamedAnswer, QUERIES_ANSWERED, QUERIES_VOUCHED, QueryFrame, QueryResult,
};
use vouchers::{Unvouched, Vouchers};

struct Waiting {
    /// The disk must have this batch first.
    batch: Batch,
    until: Micros,
    answer: NamedAnswer,
}

/// How many answers wait, and their bytes.
#[derive(Clone, Copy, Default)]
struct Amount {
    count: usize,
    bytes: usize,
}

impl Amount {
    /// Whether it is less than one of so many equal shares of what a guest holds.
    fn is_below_share(self, shares: usize) -> bool {
        self.count * shares < ANSWERS_HELD && self.bytes * shares < QUERY_BYTES_HELD
    }

    fn add(&mut self, named: &NamedAnswer) {
        self.count += 1;
        self.bytes += named.answer.carried_bytes();
    }

    fn remove(&mut self, named: &NamedAnswer) {
        self.count -= 1;
        self.bytes -= named.answer.carried_bytes();
    }
}

/// The answers of one client. There is at least one.
#[derive(Default)]
struct ClientAnswers {
    /// Each has its oldest first, and is not empty.
    queues: BTreeMap<Connection, VecDeque<Waiting>>,
    /// It includes those that wait for a voucher.
    amount: Amount,
}

/// The answers that wait for a voucher, for the disk or for their connection.
#[derive(Default)]
pub(super) struct QueryAnswers {
    clients: BTreeMap<ClientId, ClientAnswers>,
    vouchers: Vouchers,
    total: Amount,
    answered: u64,
    declined: u64,
}

impl QueryAnswers {
    /// A client whose processes do not read must leave room for the other clients.
    pub(super) fn has_room(&self, client: ClientId) -> bool {
        let own = self.clients.get(&client).map(|it| it.amount).unwrap_or_default();
        self.total.is_below_share(1) && own.is_below_share(QUERY_SHARES)
    }

    fn push(&mut self, to: Connection, client: ClientId, waiting: Waiting) {
        self.charge(client, &waiting.answer);
        self.enqueue(to, client, waiting);
    }

    /// N4: queues the result of a poll, which follows from this batch.
    pub(super) fn push_poll(
        &mut self,
        now: Micros,
        (to, client): (Connection, ClientId),
        batch: Batch,
        answer: AnswerFrame,
    ) {
        let until = now.plus(LONGEST_POLL);
        self.push(to, client, Waiting { batch, until, answer: answer.into() });
    }

    fn charge(&mut self, client: ClientId, answer: &NamedAnswer) {
        self.clients.entry(client).or_default().amount.add(answer);
        self.total.add(answer);
    }

    /// Takes an answer that is [charged](Self::charge).
    fn enqueue(&mut self, to: Connection, client: ClientId, waiting: Waiting) {
        self.clients.entry(client).or_default().queues.entry(to).or_default().push_back(waiting);
    }

    /// Replaces a result for which there will be no voucher.
    fn decline(&mut self, Unvouched { to, client, waiting, .. }: Unvouched) {
        self.clients.entry(client).or_default().amount.remove(&waiting.answer);
        self.total.remove(&waiting.answer);
        let answer = AnswerFrame { number: waiting.answer.answer.number, result: None }.into();
        self.charge(client, &answer);
        self.enqueue(to, client, Waiting { batch: Batch(0), until: waiting.until, answer });
        self.declined += 1;
    }

    /// Removes each connection's answers, up to the first that is not `done`.
    fn remove_while(&mut self, mut done: impl FnMut(Connection, &Waiting) -> bool) {
        self.clients.retain(|_, ClientAnswers { queues, amount }| {
            queues.retain(|to, queue| {
                while let Some(first) = queue.front().filter(|first| done(*to, first)) {
                    amount.remove(&first.answer);
                    self.total.remove(&first.answer);
                    queue.pop_front();
                }
                !queue.is_empty()
            });
            amount.count > 0
        });
    }

    pub(super) fn list(&self, out: &mut Vec<(String, u64)>) {
        out.push((QUERIES_ANSWERED.to_owned(), self.answered));
        out.push(("queries_declined".to_owned(), self.declined));
        out.push((QUERIES_VOUCHED.to_owned(), self.vouchers.received));
    }
}

impl Guest<'_> {
    /// Executes a query, unless it is not `allowed`. Returns the answer if it declines.
    pub(super) fn on_query(
        &mut self,
        now: Micros,
        (to, client): (Connection, ClientId),
        query: &QueryFrame,
        allowed: bool,
    ) -> Option<AnswerFrame> {
        if is_poll(query.number) {
            return self.on_poll(now, (to, client), query, allowed);
        }
        let QueryFrame { number, wants_bytes, .. } = query;
        let (nonce, payload) = query.split_nonce();
        let is_recovering = self.reads_only && !broken(Canary::Q2Recovering);
        let replica = match &self.core {
            Core::Replica { replica, active } if *active || broken(Canary::Q2CatchingUp) => {
                Some(replica).filter(|_| allowed && !is_recovering && self.queries.has_room(client))
            }
            Core::Replica { .. } | Core::CatchingUp(_) => None,
        };
        let replica = replica.filter(|it| nonce.is_none() || vouchers::is_settled(it));
        let found = replica.and_then(|it| Some((it, it.query(now, client, payload)?)));
        let Some((replica, bytes)) = found else {
            self.queries.declined += 1;
            return Some(AnswerFrame { number: *number, result: None });
        };
        let result = Some(QueryResult::shared(replica.last_delivered(), bytes, *wants_bytes));
        // U20: a replica declines within a batch, so the chain value names its state.
        let (batch, mut chain) = replica.reader().taken();
        if broken(Canary::U20ByOrder) {
            chain = Digest::of(&[&replica.last_delivered().0.to_le_bytes()]);
        }
        let state = query.wants_state().then_some(chain);
        let answer =
            NamedAnswer { answer: AnswerFrame { number: *number, result }, state, voucher: None };
        if !self.held.covers(batch) {
            self.held.sync_at_once(now);
        }
        let waiting = Waiting { batch, until: now.plus(QUERY_HELD_FOR), answer };
        if let Some(nonce) = nonce {
            self.queries.charge(client, &waiting.answer);
            self.queries.vouchers.unasked.push_back(Unvouched { to, client, nonce, waiting });
        } else {
            self.queries.answered += 1;
            self.queries.push(to, client, waiting);
        }
        None
    }

    /// Offers `send` the answers that may leave. It returns false if the connection has no room.
    pub(super) fn send_answers(
        &mut self,
        now: Micros,
        mut send: impl FnMut(Connection, &NamedAnswer) -> bool,
    ) {
        self.queries.remove_while(|to, Waiting { batch, until, answer }| {
            let may_leave = self.held.covers(*batch) || broken(Canary::Q2Unsynced);
            may_leave && send(to, answer) || now >= *until
        });
    }
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::OrderNumber;

    use super::*;

    #[test]
    fn q7_processes_that_do_not_read_leave_room_for_other_keys_and_cost_one_look_each() {
        for (len, held) in [(0, ANSWERS_HELD / QUERY_SHARES), (1 << 20, 8)] {
            let result = Some(QueryResult::new(OrderNumber(1), vec![0; len], true));
            let answer = NamedAnswer::from(AnswerFrame { number: 1, result });
            let mut answers = QueryAnswers::default();
            while answers.has_room(ClientId(1)) {
                let waiting = Waiting { batch: Batch(1), until: Micros(0), answer: answer.clone() };
                answers.push(answers.total.count as u64 % 8, ClientId(1), waiting);
            }
            assert_eq!((answers.total.count, answers.has_room(ClientId(2))), (held, true));
            let mut looks = 0;
            answers.remove_while(|_, _| {
                looks += 1;
                false
            });
            assert_eq!(looks, 8);
            answers.remove_while(|_, _| true);
            assert_eq!(
                (answers.total.count, answers.total.bytes, answers.clients.len()),
                (0, 0, 0)
            );
        }
    }
}
