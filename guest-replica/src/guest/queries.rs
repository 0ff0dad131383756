//! Limits the queries that a guest executes (Q7). Queries go in, and reach the core with a
//! verdict. Beyond a limit they are declined, so the requests behind them are still read.

use protocol::queries::QueryFrame;
use shared_registers::ids::{ClientId, Micros};
use shared_registers::limits::MAX_CLIENTS;

use super::Guest;
use crate::limits::{QUERY_BURST, QUERY_PERCENT, RATE_BURST, SEQUENCER_QUERY_PERCENT, SEQUENCING};
use crate::net::Token;
use crate::rate::Rate;

/// What the queries may still take.
pub(super) struct QueryLimits {
    /// As many a second as requests, for each client.
    rate: Rate,
    /// When the queries so far will have had no more than their share of the time.
    paid_at: Micros,
    /// When a client's request was last taken. Clients send those to the sequencer.
    request_at: Option<Micros>,
}

impl QueryLimits {
    pub(super) fn new(client_rate: u64) -> QueryLimits {
        let rate = Rate::new(client_rate, RATE_BURST, MAX_CLIENTS);
        QueryLimits { rate, paid_at: Micros(0), request_at: None }
    }

    pub(super) fn on_request(&mut self, now: Micros) {
        self.request_at = Some(now);
    }

    fn admit(&mut self, now: Micros, client: ClientId) -> bool {
        let is_within =
            self.paid_at <= now.plus(QUERY_BURST) && self.rate.check(now, client.index()).is_ok();
        if is_within {
            self.rate.take(now, client.index());
        }
        is_within
    }

    fn charge(&mut self, began: Micros, ended: Micros) {
        let orders = self.request_at.is_some_and(|at| began.since(at) < SEQUENCING);
        let percent = if orders { SEQUENCER_QUERY_PERCENT } else { QUERY_PERCENT };
        self.paid_at = self.paid_at.max(began).plus(Micros(ended.since(began).0 * 100 / percent));
    }
}

impl Guest<'_> {
    /// N4: each try of a poll counts against the time for queries.
    pub(super) fn retry_polls(&mut self) {
        for token in self.core.due_polls() {
            let began = self.clock.now();
            let allowed = self.query_limits.paid_at <= began.plus(QUERY_BURST);
            let (mut port, mut io) = self.split();
            port.retry_poll(token, allowed, &mut io);
            self.now = self.clock.now();
            self.query_limits.charge(began, self.now);
        }
    }

    pub(super) fn handle_query(&mut self, token: Token, client: ClientId, query: &QueryFrame) {
        let began = self.clock.now();
        let allowed = self.query_limits.admit(began, client);
        let (mut port, mut io) = self.split();
        port.query((token, client), (query, allowed), &mut io);
        if allowed {
            self.now = self.clock.now();
            self.query_limits.charge(began, self.now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The percentage of 10 s that a client gets whose queries take 2 ms each.
    fn share(has_requests: bool) -> u64 {
        let (mut limits, mut now, mut used) = (QueryLimits::new(0), Micros(0), 0);
        while now < Micros::from_ms(10_000) {
            if has_requests {
                limits.on_request(now);
            }
            let cost = if limits.admit(now, ClientId(1)) { 2_000 } else { 0 };
            limits.charge(now, now.plus(Micros(cost)));
            (now, used) = (now.plus(Micros(cost + 10)), used + cost);
        }
        used / 100_000
    }

    #[test]
    fn q7_queries_get_their_share_of_the_time_and_less_where_requests_arrive() {
        assert_eq!(share(false), QUERY_PERCENT);
        assert_eq!(share(true), SEQUENCER_QUERY_PERCENT);
    }

    #[test]
    fn q7_each_client_has_its_own_rate_of_queries() {
        let mut limits = QueryLimits::new(100);
        let mut burst = |client| (0..50).filter(|_| limits.admit(Micros(0), client)).count();
        assert_eq!([burst(ClientId(1)), burst(ClientId(2))], [11, 11]);
    }
}
