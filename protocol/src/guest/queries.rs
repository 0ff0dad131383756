//! Answers queries from the replica's state, and holds the answers until they may leave (Q2, Q7).
//!
//! The answers have queues of their own, so that no reply is given up for them (R9).

use std::collections::{BTreeMap, VecDeque};

use shared_registers::ids::{Batch, ClientId, Micros};

use super::{Connection, Core, Guest};
use crate::canary::{Canary, broken};
use crate::limits::{ANSWERS_HELD, QUERY_BYTES_HELD, QUERY_HELD_FOR, QUERY_SHARES};
use crate::queries::{AnswerFrame, QUERIES_ANSWERED, QueryFrame, QueryResult};

struct Waiting {
    /// The disk must have this batch first.
    batch: Batch,
    until: Micros,
    answer: AnswerFrame,
}

/// The answers of one connection, oldest first. There is at least one.
#[derive(Default)]
struct Queue {
    waiting: VecDeque<Waiting>,
    bytes: usize,
}

/// The answers that wait for the disk or for their connection.
#[derive(Default)]
pub(super) struct QueryAnswers {
    queues: BTreeMap<Connection, Queue>,
    /// Of all queues.
    count: usize,
    bytes: usize,
    answered: u64,
    declined: u64,
}

impl QueryAnswers {
    /// A connection that does not read must leave room for the others.
    fn has_room(&self, to: Connection) -> bool {
        let fits = |count, bytes| count < ANSWERS_HELD && bytes < QUERY_BYTES_HELD;
        let is_in_share =
            |it: &Queue| fits(it.waiting.len() * QUERY_SHARES, it.bytes * QUERY_SHARES);
        fits(self.count, self.bytes) && self.queues.get(&to).is_none_or(is_in_share)
    }

    fn push(&mut self, to: Connection, waiting: Waiting) {
        let (queue, bytes) = (self.queues.entry(to).or_default(), waiting.answer.carried_bytes());
        queue.waiting.push_back(waiting);
        queue.bytes += bytes;
        self.bytes += bytes;
        self.count += 1;
        self.answered += 1;
    }

    /// Removes each connection's answers, up to the first that is not `done`.
    fn remove_while(&mut self, mut done: impl FnMut(Connection, &Waiting) -> bool) {
        self.queues.retain(|to, queue| {
            while let Some(first) = queue.waiting.front().filter(|first| done(*to, first)) {
                let bytes = first.answer.carried_bytes();
                queue.waiting.pop_front();
                queue.bytes -= bytes;
                self.bytes -= bytes;
                self.count -= 1;
            }
            !queue.waiting.is_empty()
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
        QueryFrame { number, wants_bytes, payload }: &QueryFrame,
        allowed: bool,
    ) -> Option<AnswerFrame> {
        let is_recovering = self.reads_only && !broken(Canary::Q2Recovering);
        let replica = match &self.core {
            Core::Replica { replica, active } if *active || broken(Canary::Q2CatchingUp) => {
                Some(replica).filter(|_| allowed && !is_recovering && self.queries.has_room(to))
            }
            Core::Replica { .. } | Core::CatchingUp(_) => None,
        };
        let found = replica.and_then(|it| Some((it, it.query(now, client, payload)?)));
        let Some((replica, bytes)) = found else {
            self.queries.declined += 1;
            return Some(AnswerFrame { number: *number, result: None });
        };
        let result = Some(QueryResult::new(replica.last_delivered(), bytes, *wants_bytes));
        let (answer, batch) = (AnswerFrame { number: *number, result }, replica.reader().taken().0);
        if !self.held.covers(batch) {
            self.held.sync_at_once(now);
        }
        self.queries.push(to, Waiting { batch, until: now.plus(QUERY_HELD_FOR), answer });
        None
    }

    /// Offers `send` the answers that may leave. It returns false if the connection has no room.
    pub(super) fn send_answers(
        &mut self,
        now: Micros,
        mut send: impl FnMut(Connection, &AnswerFrame) -> bool,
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
    fn q7_a_connection_that_does_not_read_leaves_room_and_costs_one_look() {
        for (len, held) in [(0, ANSWERS_HELD / QUERY_SHARES), (1 << 20, 8)] {
            let result = Some(QueryResult::new(OrderNumber(1), vec![0; len], true));
            let (answer, mut answers) =
                (AnswerFrame { number: 1, result }, QueryAnswers::default());
            while answers.has_room(1) {
                answers
                    .push(1, Waiting { batch: Batch(1), until: Micros(0), answer: answer.clone() });
            }
            assert_eq!((answers.count, answers.has_room(2)), (held, true));
            let mut looks = 0;
            answers.remove_while(|_, _| {
                looks += 1;
                false
            });
            assert_eq!(looks, 1);
            answers.remove_while(|_, _| true);
            assert_eq!((answers.count, answers.bytes, answers.queues.len()), (0, 0, 0));
        }
    }
}
