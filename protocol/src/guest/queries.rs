//! Answers queries from the replica's state, and holds the answers until they may leave (Q2, Q7).
//!
//! The answers have queues of their own, so that no reply is given up for them (R9).

use std::collections::{BTreeMap, VecDeque};

use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ClientId, Micros};

use super::{Connection, Core, Guest};
use crate::canary::{Canary, broken};
use crate::limits::{ANSWERS_HELD, QUERY_BYTES_HELD, QUERY_HELD_FOR, QUERY_SHARES};
use crate::queries::{AnswerFrame, NamedAnswer, QUERIES_ANSWERED, QueryFrame, QueryResult};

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
    amount: Amount,
}

/// The answers that wait for the disk or for their connection.
#[derive(Default)]
pub(super) struct QueryAnswers {
    clients: BTreeMap<ClientId, ClientAnswers>,
    total: Amount,
    answered: u64,
    declined: u64,
}

impl QueryAnswers {
    /// A client whose processes do not read must leave room for the other clients.
    fn has_room(&self, client: ClientId) -> bool {
        let own = self.clients.get(&client).map(|it| it.amount).unwrap_or_default();
        self.total.is_below_share(1) && own.is_below_share(QUERY_SHARES)
    }

    fn push(&mut self, to: Connection, client: ClientId, waiting: Waiting) {
        let own = self.clients.entry(client).or_default();
        own.amount.add(&waiting.answer);
        self.total.add(&waiting.answer);
        own.queues.entry(to).or_default().push_back(waiting);
        self.answered += 1;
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
            !queues.is_empty()
        });
    }

    pub(super) fn list(&self, out: &mut Vec<(String, u64)>) {
        out.push((QUERIES_ANSWERED.to_owned(), self.answered));
        out.push(("queries_declined".to_owned(), self.declined));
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
        let QueryFrame { number, wants_bytes, payload } = query;
        let is_recovering = self.reads_only && !broken(Canary::Q2Recovering);
        let replica = match &self.core {
            Core::Replica { replica, active } if *active || broken(Canary::Q2CatchingUp) => {
                Some(replica).filter(|_| allowed && !is_recovering && self.queries.has_room(client))
            }
            Core::Replica { .. } | Core::CatchingUp(_) => None,
        };
        let found = replica.and_then(|it| Some((it, it.query(now, client, payload)?)));
        let Some((replica, bytes)) = found else {
            self.queries.declined += 1;
            return Some(AnswerFrame { number: *number, result: None });
        };
        let result = Some(QueryResult::new(replica.last_delivered(), bytes, *wants_bytes));
        // U20: a replica declines within a batch, so the chain value names its state.
        let (batch, mut chain) = replica.reader().taken();
        if broken(Canary::U20ByOrder) {
            chain = Digest::of(&[&replica.last_delivered().0.to_le_bytes()]);
        }
        let state = query.wants_state().then_some(chain);
        let answer = NamedAnswer { answer: AnswerFrame { number: *number, result }, state };
        if !self.held.covers(batch) {
            self.held.sync_at_once(now);
        }
        self.queries.push(to, client, Waiting { batch, until: now.plus(QUERY_HELD_FOR), answer });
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
                answers.push(answers.answered % 8, ClientId(1), waiting);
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
