//! Estimates the delay inside the client, so that P7 does not blame the sequencer for it.
//!
//! The input is the sizes and times of sent and answered requests. The output is the estimated time
//! at which a request has left the client.
//!
//! Requests leave one by one: each byte takes link time, and each signature CPU time. The client
//! cannot measure this directly, but its peak rate of answered requests is a lower bound on its
//! speed. The estimate uses half that rate. A sequencer that halves the client's speed is then
//! reported, while a link of varying speed rarely causes a false report.

use shared_registers::ids::Micros;

use crate::limits::{
    CLIENT_BYTES_PER_US, CLIENT_SIGNATURE_US, OWN_END_KEPT, OWN_END_OVER, READ_WITHIN,
    SAMPLED_BEHIND_BYTES, SAMPLED_BEHIND_SIGNED,
};

/// The signatures and payload bytes of a set of requests.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    pub(super) signatures: usize,
    pub(super) bytes: usize,
}

impl Load {
    /// How long it takes the slowest client to send it, in microseconds.
    fn send_time_us(self) -> u64 {
        self.bytes as u64 / CLIENT_BYTES_PER_US + self.signatures as u64 * CLIENT_SIGNATURE_US
    }
}

/// How fast requests leave a client.
#[derive(Default)]
pub(super) struct LocalDelay {
    /// Until when what was sent may take to leave it.
    busy_until: Micros,
    /// The current measurement began at `since` and covers requests after `after`. `answered` is
    /// the time that the slowest client would need to send those that were answered.
    since: Micros,
    after: (u64, u64),
    answered: u64,
    /// Peak speed as a multiple of the slowest client's, in the current and the previous period.
    best: [u64; 2],
    lately: Micros,
    /// When a rate-limited sequencer will have read all sent requests.
    read_by: Micros,
}

impl LocalDelay {
    /// Records a request that is sent after the unanswered load `ahead`. Returns when it will have
    /// left the client, or `None` if its local delay is unknown and it must not be reported.
    pub(super) fn estimate_departure(
        &mut self,
        now: Micros,
        order: Load,
        ahead: Load,
    ) -> Option<Micros> {
        let speed = (self.best[0].max(self.best[1]) / 2).max(1);
        // An answered request has been sent, whatever its estimated departure time was.
        let latest = now.plus(Micros(ahead.send_time_us() / speed));
        let free = self.busy_until.min(latest).max(now);
        self.busy_until = free.plus(Micros(order.send_time_us() / speed));
        let few = ahead.bytes < SAMPLED_BEHIND_BYTES && ahead.signatures < SAMPLED_BEHIND_SIGNED;
        ((free == now || few) && self.read_by <= now).then_some(self.busy_until)
    }

    /// Whether the estimate rests on a measured speed, not on that of the slowest client.
    pub(super) fn is_known_fast(&self) -> bool {
        self.best[0].max(self.best[1]) >= 2
    }

    /// Records requests, including resends, that went to a sequencer with the `client_rate`
    /// `per_second`. The backlog is capped, so that reading faster for a while does not excuse a
    /// sequencer for long.
    pub(super) fn on_sent(&mut self, now: Micros, orders: usize, per_second: u64) {
        let takes = orders as u64 * 1_000_000u64.div_ceil(per_second);
        self.read_by = self.read_by.max(now).plus(Micros(takes)).min(now.plus(READ_WITHIN));
    }

    /// A request, named by session and count, was answered; the last that was sent is `newest`.
    pub(super) fn on_answer(
        &mut self,
        now: Micros,
        (order, newest): ((u64, u64), (u64, u64)),
        load: Load,
    ) {
        if order > self.after {
            self.answered += load.send_time_us();
        }
        let over = now.since(self.since);
        if over < OWN_END_OVER {
            return;
        }
        if now.since(self.lately) >= OWN_END_KEPT {
            (self.best, self.lately) = ([0, self.best[0]], now);
        }
        self.best[0] = self.best[0].max(self.answered / over.0);
        (self.since, self.after, self.answered) = (now, newest, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANY: Load = Load { signatures: 0, bytes: 1 << 20 };

    fn bytes(bytes: usize) -> Load {
        Load { signatures: 0, bytes }
    }

    /// Has requests of 4096 bytes sent and answered for so long, 64 in flight, this many a second.
    /// Returns how many may be told of.
    fn serve(end: &mut LocalDelay, from: &mut (Micros, u64), seconds: u64, per_s: u64) -> u64 {
        let mut told = 0;
        for _ in 0..seconds * per_s {
            *from = (from.0.plus(Micros(1_000_000 / per_s)), from.1 + 1);
            let (now, count) = *from;
            end.on_answer(now, ((1, count), (1, count + 63)), bytes(4096));
            told += u64::from(end.estimate_departure(now, bytes(4096), bytes(63 * 4096)).is_some());
        }
        told
    }

    #[test]
    fn what_waits_at_the_clients_own_end_is_not_told_and_what_waits_elsewhere_is() {
        let mut end = LocalDelay::default();
        let at = Micros::from_ms;
        let sends = |end: &mut LocalDelay, ms, order, ahead| {
            end.estimate_departure(at(ms), order, ahead).is_some()
        };
        // A burst: all but the first wait for those before them.
        let burst = [1, 2, 3].map(|_| sends(&mut end, 1_000, bytes(50_000), MANY));
        assert_eq!(burst, [true, false, false]);
        assert!(!sends(&mut end, 1_100, bytes(0), MANY));
        assert_eq!(
            end.estimate_departure(at(1_200), bytes(4_000), MANY),
            Some(at(1_204)),
            "it has left by then"
        );
        assert!(!sends(&mut end, 1_200, bytes(0), MANY));
        let signed = Load { signatures: 1, bytes: 0 };
        let ahead = Load { signatures: 100, bytes: 0 };
        let burst = [1, 2, 3].map(|_| sends(&mut end, 2_000, signed, ahead));
        assert_eq!(burst, [true, false, false]);
        assert!(sends(&mut end, 2_100, signed, ahead), "as many wait, but elsewhere");
        // Few that are in flight do not wait.
        let mut end = LocalDelay::default();
        assert!((0..10).all(|_| sends(&mut end, 0, bytes(4_000), bytes(60_000))));
    }

    #[test]
    fn a_sequencer_that_was_fast_before_is_told_of_as_soon_as_it_is_slow() {
        let (mut end, mut from) = (LocalDelay::default(), (Micros::from_ms(1), 0));
        serve(&mut end, &mut from, 60, 20_000);
        assert_eq!(serve(&mut end, &mut from, 1, 20_000), 0, "nobody knows where they wait");
        // More than a megabyte a second still, and so few that nothing waits at this end.
        let told = serve(&mut end, &mut from, 2, 400);
        assert!(told > 700, "{told} of 800");
        // What was long ago says nothing of today's line: this may be as fast as it is.
        (0..3).for_each(|_| {
            serve(&mut end, &mut from, OWN_END_KEPT.0 / 1_000_000, 400);
        });
        assert_eq!(serve(&mut end, &mut from, 2, 400), 0);
    }

    #[test]
    fn what_is_over_the_clients_rate_waits_for_nobody_else() {
        let (mut end, mut now, nothing) =
            (LocalDelay::default(), Micros::from_ms(1), Load::default());
        // How many of 100 may be told of, one sent each this many milliseconds, and 50 a second
        // read.
        let mut told = |ms| {
            let mut sends = |_: &u64| {
                now = now.plus(Micros::from_ms(ms));
                let told = end.estimate_departure(now, nothing, nothing).is_some();
                end.on_sent(now, 1, 50);
                told
            };
            (0..100).filter(|order| sends(order)).count()
        };
        assert_eq!([told(25), told(20)], [100, 100]);
        // Seven hundred at once wait for 14 seconds, if they do; one that reads them sooner and is
        // slow then is heard of after ten.
        assert_eq!((0..7).map(|_| told(1)).sum::<usize>(), 0);
        assert_eq!(told(110), 0);
        assert!((80..95).contains(&told(110)));
    }
}
