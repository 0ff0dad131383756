//! Finds the end of the log: the order number of its last message (P10).
//!
//! A server that is cut off from the others answers at once, and may be thousands of messages
//! behind. So the first `f + 1` answers can be far too low, and the highest one can be a lie. The
//! search therefore takes the `f + 1`-th highest answer, which a correct server has reached, and
//! calls it certain only once it is no lower than any server's first answer. A busy log grows
//! between two answers, so the servers are asked again until that holds, or [`PATIENCE`] is over.
//!
//! This is a state machine without I/O. Statuses and the time go in, and questions come out.

use shared_registers::ids::{Micros, OrderNumber, ServerId};

use crate::canary::{Canary, broken};
use crate::messages::Status;

/// How long the search waits for the other servers once `f + 1` have answered.
pub const PATIENCE: Micros = Micros::from_ms(1_000);
/// The pause between a server's answer and the next question.
const PAUSE: Micros = Micros::from_ms(20);
/// A question is repeated after this time, because a server drops answers that it has no room for.
const ASK_AGAIN: Micros = Micros::from_ms(1_000);

/// Where the log ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    /// The order number of the last message, or 0 if there is none. It is never too high.
    pub last: OrderNumber,
    /// Set if a server did not answer in time, or claimed more than the others confirmed. Later
    /// messages may then exist. Otherwise `last` covers all that were answered before the search.
    pub may_be_early: bool,
}

/// What one server has said on its present connection.
#[derive(Clone, Copy, Default)]
struct Server {
    /// The questions that have no answer yet.
    open: u32,
    /// Those of them that an earlier search has asked. Their answers may be out of date.
    outdated: u32,
    ask_at: Micros,
    /// Its first and its latest answer in this search.
    said: Option<(OrderNumber, OrderNumber)>,
}

/// The state machine: see the [module](self). It runs one search at a time.
pub struct EndSearch {
    servers: Vec<Server>,
    is_running: bool,
    /// Set while `f + 1` servers have answered.
    give_up_at: Option<Micros>,
}

impl EndSearch {
    /// For a cluster of `n` servers. No search runs yet.
    pub fn new(n: usize) -> EndSearch {
        EndSearch { servers: vec![Server::default(); n], is_running: false, give_up_at: None }
    }

    /// Begins a search, in place of any that runs.
    pub fn begin(&mut self) {
        for server in &mut self.servers {
            *server = Server { open: server.open, outdated: server.open, ..Server::default() };
        }
        (self.is_running, self.give_up_at) = (true, None);
    }

    /// Ends the search without a result.
    pub fn stop(&mut self) {
        self.is_running = false;
    }

    /// G8: goes on with the `n` servers of the next generation.
    pub fn follow(&mut self, n: usize) {
        *self = EndSearch { is_running: self.is_running, ..EndSearch::new(n) };
    }

    /// E5: discards what a server has said, because its connection has ended.
    pub fn forget(&mut self, server: ServerId) {
        self.servers[server.index()] = Server::default();
    }

    /// Whether a question to this server is open.
    pub fn awaits_status(&self, server: ServerId) -> bool {
        self.servers[server.index()].open > 0
    }

    /// Takes the answer to the oldest open question of a server.
    pub fn on_status(&mut self, now: Micros, server: ServerId, status: &Status) {
        let server = &mut self.servers[server.index()];
        server.open = server.open.saturating_sub(1);
        // Even if questions are open, because their answers may have been dropped.
        server.ask_at = now.plus(PAUSE);
        if server.outdated > 0 {
            server.outdated -= 1;
        } else if status.catching_up.is_none() {
            // A guest that has restarted reports less than it had delivered, until it has caught
            // up.
            let first = server.said.map_or(status.delivered, |(first, _)| first);
            server.said = Some((first, status.delivered));
        }
    }

    /// Returns the result, and ends the search, if it is time. Otherwise calls `ask` for each
    /// server that is due for a question. `ask` returns whether that server is connected.
    pub fn advance(&mut self, now: Micros, mut ask: impl FnMut(ServerId) -> bool) -> Option<End> {
        if !self.is_running {
            return None;
        }
        if let Some(end) = self.result(now) {
            self.is_running = false;
            return Some(end);
        }
        for (id, server) in (0..).map(ServerId).zip(&mut self.servers) {
            if server.ask_at <= now {
                server.open = server.open.saturating_add(u32::from(ask(id)));
                server.ask_at = now.plus(ASK_AGAIN);
            }
        }
        None
    }

    fn result(&mut self, now: Micros) -> Option<End> {
        let said = || self.servers.iter().filter_map(|server| server.said);
        let mut latest: Vec<OrderNumber> = said().map(|(_, latest)| latest).collect();
        latest.sort_unstable();
        let possible_liars = if broken(Canary::P10TrustsOne) { 0 } else { self.servers.len() / 2 };
        let Some(&last) = latest.iter().nth_back(possible_liars) else {
            self.give_up_at = None;
            return None;
        };
        let has_heard_all = latest.len() == self.servers.len() || broken(Canary::P10Hasty);
        let is_certain = has_heard_all && said().all(|(first, _)| first <= last);
        let give_up_at = *self.give_up_at.get_or_insert(now.plus(PATIENCE));
        (is_certain || now >= give_up_at).then_some(End { last, may_be_early: !is_certain })
    }

    /// When [`Self::advance`] is due next.
    pub fn next_deadline(&self) -> Option<Micros> {
        let questions = self.servers.iter().map(|server| server.ask_at);
        questions.chain(self.give_up_at).min().filter(|_| self.is_running)
    }
}
