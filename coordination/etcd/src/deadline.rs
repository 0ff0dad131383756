//! How long a caller waits. Its `grpc-timeout` goes in, and applies to all work of its call.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{COMPARING_PERCENT, COMPARING_TIME, GRPC_TIMEOUT, MAX_CALLER_TIMEOUT};

/// The default is that of a caller who has named none.
#[derive(Clone, Copy, Default)]
pub(crate) struct Deadline {
    at: Option<Instant>,
    /// How long each request waits for a quorum if there is no `at`.
    grace: Duration,
    /// The caller has sent `hasleader`, so it does not wait out the loss of the quorum.
    pub(crate) needs_quorum: bool,
}

impl Deadline {
    pub(crate) fn new(timeout: Option<Duration>, needs_quorum: bool) -> Deadline {
        let at = timeout.and_then(|it| Instant::now().checked_add(it));
        Deadline { at, grace: Duration::ZERO, needs_quorum }
    }

    /// A gRPC client names its deadline if it has one. An HTTP client just gives up.
    pub(crate) fn in_grpc(self) -> Deadline {
        Deadline { grace: GRPC_TIMEOUT, ..self }
    }

    /// Until when the caller waits without a quorum, for a request that was sent at `sent`.
    pub(crate) fn end(self, sent: Instant) -> Instant {
        self.at.map_or(sent + self.grace, |_| self.end_if_slow(sent))
    }

    /// The same with a quorum.
    pub(crate) fn end_if_slow(self, sent: Instant) -> Instant {
        let latest = sent + MAX_CALLER_TIMEOUT;
        self.at.map_or(latest, |at| at.min(latest))
    }

    /// When a transaction that was `asked` for then stops repeating a comparison of encrypted
    /// values. The caller's remaining time is for the last attempt and for the answer.
    pub(crate) fn end_of_comparing(self, asked: Instant) -> Instant {
        let available = self.end_if_slow(asked).saturating_duration_since(asked);
        asked + COMPARING_TIME.min(available * COMPARING_PERCENT / 100)
    }
}

/// Reads gRPC's form of a time: digits and a unit.
pub(crate) fn parse_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    let count = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_secs(u64::saturating_mul(count, 3600)),
        b'M' => Duration::from_secs(u64::saturating_mul(count, 60)),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unit_is_read() {
        for text in ["1H", "60M", "3600S", "3600000m", "3600000000u", "3600000000000n"] {
            assert_eq!(parse_timeout(text.as_bytes()), Some(Duration::from_secs(3600)), "{text}");
        }
        for text in ["", "S", "5", "-5S", "5s", "1.5S", "99999999999999999999S", "5ü"] {
            assert_eq!(parse_timeout(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn comparing_ends_before_the_deadline_and_after_15_s_at_most() {
        let asked = Instant::now();
        let seconds = |timeout: Option<u64>| {
            let at = timeout.map(|seconds| asked + Duration::from_secs(seconds));
            (Deadline { at, ..Deadline::default() }.end_of_comparing(asked) - asked).as_secs()
        };
        assert_eq!([Some(0), Some(5), Some(30), None].map(seconds), [0, 4, 15, 15]);
    }

    #[test]
    fn a_request_waits_no_longer_than_the_bound() {
        let deadline = Deadline::new(parse_timeout(b"99999999H"), false);
        let sent = Instant::now();
        assert_eq!(deadline.end(sent), sent + MAX_CALLER_TIMEOUT);
        assert_eq!(Deadline::new(Some(Duration::MAX), false).end(sent), sent);
    }
}
