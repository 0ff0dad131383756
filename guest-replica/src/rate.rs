//! Token buckets. Given the time and a sender, they decide whether a request may be read now, or
//! else when. Each guest enforces its limits independently.
//!
//! A client has two limits. `client_rate` covers all its requests. A second limit covers duplicates
//! and requests beyond what a replica holds per client. It allows as many as a correct client ever
//! resends.
//!
//! Requests over a limit stay unread in the connection. Nothing is lost, and the client sees
//! backpressure. No replica holds such a request, so none suspects the sequencer because of it.
//!
//! A third limit covers forged requests from another guest. A correct guest forwards none. Above
//! the limit, that guest's signed forwards are dropped.

use shared_registers::ids::Micros;

/// One token bucket per client or guest. Each has a capacity of at least one token.
pub(crate) struct Rate {
    /// Nanoseconds from one token to the next; 0 without a limit.
    each: u64,
    /// In how many nanoseconds a bucket is filled.
    burst: u64,
    /// By index: when the bucket is full again.
    full_at: Vec<u64>,
}

impl Rate {
    /// Creates `count` buckets that gain `per_second` tokens a second and fill up in `burst`. A
    /// rate of 0 means no limit.
    pub(crate) fn new(per_second: u64, burst: Micros, count: usize) -> Rate {
        let each = 1_000_000_000u64.checked_div(per_second).unwrap_or(0);
        let count = if each == 0 { 0 } else { count };
        Rate { each, burst: burst.0 * 1000, full_at: vec![0; count] }
    }

    /// Checks that bucket `index` has a token. The error is the time when it will have one.
    pub(crate) fn check(&self, now: Micros, index: usize) -> Result<(), Micros> {
        let full_at = self.full_at.get(index).copied().unwrap_or(0);
        match full_at > now.0.saturating_mul(1000).saturating_add(self.burst) {
            true => Err(Micros((full_at - self.burst).div_ceil(1000))),
            false => Ok(()),
        }
    }

    /// Takes a token, whether there is one or not.
    pub(crate) fn take(&mut self, now: Micros, index: usize) {
        if let Some(full_at) = self.full_at.get_mut(index) {
            *full_at = (*full_at).max(now.0.saturating_mul(1000)) + self.each;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the requests accepted in `seconds` from a client that sends continuously.
    fn taken(rate: &mut Rate, client: usize, seconds: u64) -> u64 {
        let (mut now, mut count) = (Micros(0), 0);
        while now < Micros(seconds * 1_000_000) {
            match rate.check(now, client) {
                Ok(()) => {
                    rate.take(now, client);
                    count += 1;
                }
                Err(until) => {
                    assert!(until > now, "it would be asked again and again");
                    now = until;
                }
            }
        }
        count
    }

    #[test]
    fn a_client_has_its_rate_and_a_burst_whatever_others_do() {
        for per_second in [1, 7, 1_000, 300_000] {
            let mut rate = Rate::new(per_second, Micros::from_ms(100), 2);
            for client in 0..2 {
                let count = taken(&mut rate, client, 20);
                let right = 20 * per_second;
                let most = right + right / 100 + 2;
                assert!((right - right / 100..=most).contains(&count), "{count} at {per_second}/s");
            }
        }
    }

    #[test]
    fn without_a_limit_every_order_is_taken() {
        let mut rate = Rate::new(0, Micros::from_ms(100), 1);
        (0..100_000).for_each(|_| rate.take(Micros(0), 0));
        assert_eq!(rate.check(Micros(0), 0), Ok(()));
    }
}
