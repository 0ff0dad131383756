//! Finds wrong results of queries (U20). Each server's result goes in with the name of its state,
//! and counts of wrong answers come out.
//!
//! A comparison outlives its read, because a liar may answer when the read is long decided.

use shared_registers::crypto::Digest;
use shared_registers::ids::{Micros, OrderNumber, ServerId};

use super::QueryResult;
use crate::canary::{Canary, broken};
use crate::ignored::Ignored;
use crate::limits::{QUERIES_COMPARED, QUERY_HELD_FOR};

/// What a server says that a query gives in a state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Statement {
    state: Digest,
    result: (OrderNumber, Digest, u32),
}

impl Statement {
    pub(super) fn of(state: Option<Digest>, result: Option<&QueryResult>) -> Option<Statement> {
        let result = result?;
        Some(Statement { state: state?, result: (result.order, result.digest, result.len) })
    }

    fn contradicts(&self, other: &Statement) -> bool {
        self.result != other.result && (self.state == other.state || broken(Canary::U20AnyState))
    }
}

#[derive(Default)]
struct Comparison {
    /// The query.
    number: u64,
    /// Until then, it keeps its slot while an answer is missing.
    until: Micros,
    /// One for each server that has answered. The statement is `None` if it has made none, or has
    /// been counted.
    answers: Vec<(ServerId, Option<Statement>)>,
}

/// The comparisons of recent queries.
#[derive(Default)]
pub(super) struct Comparisons {
    /// By [`slot_of`] the query. It grows on demand, because many clients read little.
    slots: Vec<Option<Comparison>>,
}

fn slot_of(number: u64) -> usize {
    (number % QUERIES_COMPARED) as usize
}

impl Comparisons {
    /// Begins to compare the answers of `n` servers, unless an older query still needs the slot.
    /// So a liar cannot escape by staying many queries behind.
    pub(super) fn begin(&mut self, now: Micros, number: u64, n: usize) {
        let slot = slot_of(number);
        if self.slots.len() <= slot {
            self.slots.resize_with(slot + 1, || None);
        }
        let comparison = self.slots[slot].get_or_insert_default();
        if comparison.answers.len() == n || comparison.until <= now {
            comparison.number = number;
            comparison.until = now.plus(QUERY_HELD_FOR);
            comparison.answers.clear();
        }
    }

    /// Ends all comparisons.
    pub(super) fn clear(&mut self) {
        self.slots.clear();
    }

    /// Takes a server's answer. Counts each statement that `f + 1` servers now contradict in
    /// `ignored`, which has an entry for each server.
    pub(super) fn on_answer(
        &mut self,
        number: u64,
        server: ServerId,
        statement: Option<Statement>,
        ignored: &mut [Ignored],
    ) {
        let Some(Some(comparison)) = self.slots.get_mut(slot_of(number)) else { return };
        if comparison.number != number || comparison.answers.iter().any(|(by, _)| *by == server) {
            return;
        }
        let is_disputed =
            statement.is_some_and(|new| comparison.statements().any(|it| it.contradicts(&new)));
        comparison.answers.push((server, statement));
        if !is_disputed {
            return;
        }
        let f = ignored.len() / 2;
        let needed = if broken(Canary::U20OnF) { f } else { f + 1 };
        let Some(agreed) = comparison.agreed_by(needed) else { return };
        for (server, statement) in &mut comparison.answers {
            if statement.take_if(|it| it.contradicts(&agreed)).is_some() {
                ignored[server.index()].wrong += 1;
            }
        }
    }
}

impl Comparison {
    fn statements(&self) -> impl Iterator<Item = &Statement> {
        self.answers.iter().filter_map(|(_, statement)| statement.as_ref())
    }

    fn agreed_by(&self, servers: usize) -> Option<Statement> {
        let all = || self.statements();
        all().find(|one| all().filter(|other| other == one).count() >= servers).copied()
    }
}
