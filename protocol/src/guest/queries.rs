//! Answers queries from the replica's state, and holds the answers until they may leave (Q2, Q7).
//!
//! The answers have a queue of their own, so that no reply is given up for them (R9).

use std::collections::{BTreeSet, VecDeque};

use shared_registers::ids::{Batch, ClientId, Micros};

use super::{Connection, Core, Guest};
use crate::canary::{Canary, broken};
use crate::limits::{ANSWERS_HELD, QUERY_BYTES_HELD, QUERY_HELD_FOR};
use crate::queries::{AnswerFrame, QUERIES_ANSWERED, QueryFrame, QueryResult};

struct Waiting {
    to: Connection,
    /// The disk must have this batch first.
    batch: Batch,
    until: Micros,
    answer: AnswerFrame,
}

/// The answers that wait for the disk or for their connection, oldest first.
#[derive(Default)]
pub(super) struct QueryAnswers {
    waiting: VecDeque<Waiting>,
    bytes: usize,
    answered: u64,
    declined: u64,
}

impl QueryAnswers {
    fn has_room(&self) -> bool {
        self.waiting.len() < ANSWERS_HELD && self.bytes < QUERY_BYTES_HELD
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
                Some(replica).filter(|_| allowed && !is_recovering && self.queries.has_room())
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
        self.queries.answered += 1;
        self.queries.bytes += answer.carried_bytes();
        let until = now.plus(QUERY_HELD_FOR);
        self.queries.waiting.push_back(Waiting { to, batch, until, answer });
        None
    }

    /// Offers `send` the answers that may leave. It returns false if the connection has no room.
    pub(super) fn send_answers(
        &mut self,
        now: Micros,
        mut send: impl FnMut(Connection, &AnswerFrame) -> bool,
    ) {
        let (QueryAnswers { waiting, bytes, .. }, mut full) = (&mut self.queries, BTreeSet::new());
        waiting.retain(|Waiting { to, batch, until, answer }| {
            let may_leave = self.held.covers(*batch) || broken(Canary::Q2Unsynced);
            let has_left = may_leave && !full.contains(to) && send(*to, answer);
            if may_leave && !has_left {
                full.insert(*to);
            }
            let stays = !has_left && now < *until;
            *bytes -= if stays { 0 } else { answer.carried_bytes() };
            stays
        });
    }
}
