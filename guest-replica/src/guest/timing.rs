//! Times requests from their arrival to their reply, for the operator. Requests and replies go in,
//! and two sums come out, whose growth gives the mean time.
//!
//! One request is timed at a time. That is every request of a quiet cluster, and costs a busy one
//! almost nothing.

use shared_registers::ids::{Micros, OrderId};

use crate::limits::LONGEST_TIMED;

#[derive(Default)]
pub(super) struct Timing {
    /// The request that is being timed, and when it arrived.
    current: Option<(OrderId, Micros)>,
    requests: u64,
    total: Micros,
}

impl Timing {
    /// The guest has taken a new request from its client.
    pub(super) fn on_request(&mut self, id: OrderId, now: Micros) {
        // A request that is refused or skipped gets no reply.
        if self.current.is_none_or(|(_, arrived)| now.since(arrived) >= LONGEST_TIMED) {
            self.current = Some((id, now));
        }
    }

    pub(super) fn on_reply(&mut self, id: OrderId, now: Micros) {
        if let Some((_, arrived)) = self.current.take_if(|(timed, _)| *timed == id) {
            self.requests += 1;
            self.total = self.total.plus(now.since(arrived));
        }
    }

    pub(super) fn counters(&self) -> [(&'static str, u64); 2] {
        [("requests_timed", self.requests), ("requests_timed_us", self.total.0)]
    }
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::ClientId;

    use super::*;

    #[test]
    fn one_request_is_timed_at_a_time_and_one_without_a_reply_is_given_up() {
        let id = |client| OrderId { client: ClientId(client), ..OrderId::default() };
        let mut timing = Timing::default();
        timing.on_request(id(1), Micros(10));
        timing.on_request(id(2), Micros(20));
        timing.on_reply(id(2), Micros(30));
        timing.on_reply(id(1), Micros(50));
        timing.on_reply(id(1), Micros(60));
        assert_eq!((timing.requests, timing.total), (1, Micros(40)));
        timing.on_request(id(3), Micros(0));
        timing.on_request(id(4), LONGEST_TIMED);
        timing.on_reply(id(4), LONGEST_TIMED.plus(Micros(5)));
        assert_eq!((timing.requests, timing.total), (2, Micros(45)));
    }
}
