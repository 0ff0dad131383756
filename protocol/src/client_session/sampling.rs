//! Samples answered requests and produces `SENT` reports for the backups (P7). A report says how
//! long ago the request went to the sequencer.
//!
//! About one request is sampled per `note_every` spent waiting for answers. A mostly idle client
//! therefore reports few requests, unless they are slow. The sample is drawn after the answer, with
//! a key that no guest has, so a sequencer cannot favour sampled requests. Requests that may have
//! waited [inside the client](super::own_end) are excluded.

use shared_registers::crypto::MacKey;
use shared_registers::ids::{Micros, OrderId, ServerId};

use super::{ClientSession, Entry, Output};
use crate::limits::heard_every;
use crate::messages::ToServer;

/// Draws that one MAC makes: two bytes each.
const DRAWS: u64 = 16;

/// Draws requests.
pub(super) struct Sampling {
    every: u64,
    session: u64,
    /// The number of requests, the time of the last one, and the approximate wait per request.
    count: u64,
    last: Micros,
    mean: u64,
    /// When the last one was taken.
    taken: Micros,
    drawn: [u8; 2 * DRAWS as usize],
}

impl Sampling {
    pub(super) fn new(every: Micros, session: u64) -> Sampling {
        let (every, drawn) = (every.0, [0; 2 * DRAWS as usize]);
        let [last, taken] = [Micros(0); 2];
        Sampling { every, session, count: 0, last, mean: 0, taken, drawn }
    }

    /// Decides whether to report the request that was just answered, `ago` after it was sent.
    pub(super) fn should_report(&mut self, now: Micros, ago: Micros, key: &MacKey) -> bool {
        if self.every == u64::MAX {
            return false;
        }
        // A request's latency must affect only the sampling of later requests, not its own.
        let waited = now.since(self.last).min(ago).0.min(self.every);
        let mean = self.mean;
        // The mean rises fast to detect a slowdown, and falls slowly to detect intermittent delays.
        let of = if waited > mean { 4 } else { 64 };
        self.mean = ((of - 1) * mean + waited) / of;
        self.last = now;
        let draw = 2 * (self.count % DRAWS) as usize;
        if draw == 0 {
            let of = [self.session.to_le_bytes(), self.count.to_le_bytes()].concat();
            self.drawn = key.mac(&[b"sent", &of]).0;
        }
        self.count += 1;
        let drawn = u16::from_le_bytes([self.drawn[draw], self.drawn[draw + 1]]);
        // Bursts of answers inflate the mean. Servers ignore a report that follows another too
        // soon.
        let taken = now.since(self.taken) >= heard_every(Micros(self.every))
            && u64::from(drawn) * self.every < mean << 16;
        if taken {
            self.taken = now;
        }
        taken
    }
}

impl ClientSession {
    /// P7: if the answered request is sampled, reports its latency to the backups.
    pub(super) fn report_latency(&mut self, now: Micros, entry: &Entry, out: &mut Vec<Output>) {
        let Some((sent, to)) = entry.sent else { return };
        // Do not blame the current sequencer for a delay under an earlier one.
        if to != self.agreed_term().sequencer(self.config.n) {
            return;
        }
        let ago = now.since(sent);
        if !self.sampling.should_report(now, ago, &self.config.order_keys[0]) {
            return;
        }
        let (OrderId { session, count, .. }, ago) = (entry.message.id, ago.0);
        let others = ServerId::all(self.config.n).filter(|server| *server != self.sequencer);
        for server in others.filter(|s| self.servers[s.index()].is_up()) {
            out.push(Output::Send(server, ToServer::Sent { session, count, ago }));
        }
    }
}

#[cfg(test)]
mod tests {
    use shared_registers::crypto::Secret;

    use super::*;

    const EVERY: Micros = Micros::from_ms(100);

    /// Has a request answered every so often for 100 s, after `ago`; returns which were taken.
    fn taken(sampling: &mut Sampling, from: Micros, each: u64, ago: u64) -> Vec<u64> {
        let key = Secret::new([3; 32]).mac_key();
        let orders = (1..=100_000_000 / each).map(|i| (i, Micros(from.0 + i * each)));
        orders
            .filter(|(_, now)| sampling.should_report(*now, Micros(ago), &key))
            .map(|(i, _)| i)
            .collect()
    }

    #[test]
    fn about_one_order_is_taken_in_its_time_whatever_the_rate() {
        let (mut sampling, mut from) = (Sampling::new(EVERY, 1), Micros(0));
        for each in [100, 3_000, 20_000, 100] {
            let count = taken(&mut sampling, from, each, 1_000_000).len();
            assert!((700..=1400).contains(&count), "{count} in 100 s, one order every {each} us");
            from = Micros(from.0 + 100_000_000);
        }
        // If they come many at a time more are, but no more than are heard.
        let key = Secret::new([3; 32]).mac_key();
        let all = (1..=100_000_000 / 15).map(|i| Micros(from.0 + i / 20 * 300));
        let count = all.filter(|now| sampling.should_report(*now, Micros(900), &key)).count();
        assert!((700..=4000).contains(&count), "{count} in 100 s, 20 answers every 300 us");
        from = Micros(from.0 + 100_000_000);
        // Of those that are sent now and then few are, and all if each takes long.
        let count = taken(&mut sampling, from, 100_000, 2_000).len();
        assert!((10..=60).contains(&count), "{count} of 1000");
        from = Micros(from.0 + 100_000_000);
        assert!(taken(&mut sampling, from, 100_000, 100_000).len() > 900);
        assert!(taken(&mut Sampling::new(Micros(u64::MAX), 1), from, 1_000, 1_000).is_empty());
    }

    #[test]
    fn which_is_taken_follows_no_pattern() {
        let all = taken(&mut Sampling::new(EVERY, 1), Micros(0), 10_000, 10_000);
        for part in 0..8 {
            let hits = all.iter().filter(|i| *i % 8 == part).count();
            assert!((all.len() / 16..all.len() / 4).contains(&hits), "{hits} of {}", all.len());
        }
        assert_ne!(
            all,
            taken(&mut Sampling::new(EVERY, 2), Micros(0), 10_000, 10_000),
            "nor is it repeated"
        );
    }
}
