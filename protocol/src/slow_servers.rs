//! Remembers which servers a client does not choose to send long results (Z8). The servers that
//! were too late go in, and those to avoid come out.

use shared_registers::ids::{Micros, ServerId};

use crate::client_session::slow_link::{LONG_BYTES, LinkCanary, is_broken};
use crate::limits::{AVOID_CAP, AVOID_FIRST, AVOID_STRIKE_GAP, AVOID_STRIKES, OUTPACED_BY};

#[derive(Clone, Copy, Default)]
struct Record {
    /// It is avoided until then.
    until: Micros,
    /// For how long it was last avoided.
    length: Micros,
    /// How often it was late while `f` others were avoided.
    strikes: u32,
    struck_at: Micros,
    /// The bytes that have arrived from it.
    received: u64,
}

/// How far a sender was when another server was asked for the same bytes.
#[derive(Clone, Copy)]
pub(crate) struct RaceStart {
    pub(crate) sender: ServerId,
    received: u64,
}

/// At most `f` servers are avoided, so a correct one is always left.
pub(crate) struct SlowServers {
    records: Vec<Record>,
    /// The last server that its owner has found slow, until the caller is told.
    pub(crate) found: Option<ServerId>,
}

impl SlowServers {
    pub(crate) fn new(n: usize) -> SlowServers {
        SlowServers { records: vec![Record::default(); n], found: None }
    }

    pub(crate) fn contains(&self, now: Micros, server: ServerId) -> bool {
        now < self.records[server.index()].until
    }

    pub(crate) fn on_bytes(&mut self, server: ServerId, bytes: u64) {
        self.records[server.index()].received += bytes;
    }

    pub(crate) fn start_race(&self, sender: ServerId) -> RaceStart {
        RaceStart { sender, received: self.records[sender.index()].received }
    }

    /// Whether the sender has brought far less than a rival's `bytes`. If the client's own link is
    /// slow, they share it, and either may finish first.
    pub(crate) fn is_outpaced(&self, start: RaceStart, bytes: usize) -> bool {
        // G8: the race may have begun among other servers.
        let Some(record) = self.records.get(start.sender.index()) else { return false };
        let enough = bytes.max(LONG_BYTES) as u64 / OUTPACED_BY;
        record.received.checked_sub(start.received).is_some_and(|brought| brought < enough)
            || is_broken(LinkCanary::Z8AnyLead)
    }

    /// Notes that a server was late. Returns whether it is to be [added](Self::add). One pause of
    /// a quick server must not bring a slow one back.
    pub(crate) fn on_late(&mut self, now: Micros, server: ServerId) -> bool {
        if self.contains(now, server) || is_broken(LinkCanary::Z8Forgets) {
            return false;
        }
        let has_room = self.count(now) < self.records.len() / 2;
        let record = &mut self.records[server.index()];
        let gap = now.since(record.struck_at);
        if gap >= AVOID_STRIKE_GAP {
            record.strikes = if gap < AVOID_FIRST { record.strikes + 1 } else { 1 };
            record.struck_at = now;
        }
        let is_slow = has_room || record.strikes >= AVOID_STRIKES;
        if is_slow {
            self.found = Some(server);
        }
        is_slow
    }

    /// Avoids a server: twice as long as last time, unless it has been quick for that long.
    pub(crate) fn add(&mut self, now: Micros, server: ServerId) {
        if self.contains(now, server) {
            return;
        }
        if self.count(now) >= self.records.len() / 2 && !is_broken(LinkCanary::Z8AvoidsAll) {
            let avoided = self.records.iter_mut().filter(|it| now < it.until);
            let Some(first) = avoided.min_by_key(|it| it.until) else { return };
            first.until = now;
        }
        let record = &mut self.records[server.index()];
        let is_repeated = now.since(record.until) < record.length;
        let doubled = Micros(2 * record.length.0).min(AVOID_CAP);
        record.length = if is_repeated { doubled } else { AVOID_FIRST };
        record.until = now.plus(record.length);
        record.strikes = 0;
    }

    fn count(&self, now: Micros) -> usize {
        self.records.iter().filter(|it| now < it.until).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client_session::slow_link::catches;

    #[test]
    fn z8_at_most_f_servers_are_avoided_and_a_faulty_one_cannot_keep_the_others_out() {
        catches(&[LinkCanary::Z8AvoidsAll], || {
            let mut slow = SlowServers::new(3);
            slow.add(Micros(0), ServerId(1));
            let mut times = (1..1000).map(|step| Micros::from_ms(10 * step));
            let now = times.find(|now| slow.on_late(*now, ServerId(2))).unwrap();
            assert_eq!(now, Micros::from_ms(1_000));
            slow.add(now, ServerId(2));
            assert_eq!([1, 2].map(|id| slow.contains(now, ServerId(id))), [false, true]);
        });
    }

    #[test]
    fn z8_a_server_that_stays_slow_is_tried_ever_more_rarely() {
        let mut slow = SlowServers::new(3);
        let tries = (0..500).filter(|second| {
            let now = Micros::from_ms(1_000 * second);
            let is_tried = !slow.contains(now, ServerId(1));
            slow.add(now, ServerId(1));
            is_tried
        });
        assert_eq!(Vec::from_iter(tries), [0, 10, 30, 70, 150, 310, 470]);
    }
}
