//! Tells a dead connection from a slow server (Z7). The client's calls and the arrival of bytes go
//! in. A [`Remedy`] comes out when the connection has been silent for too long.
//!
//! Only bytes on this connection count, so no server has a say about the path to another.

use shared_registers::ids::Micros;

use super::ClientSession;
use super::entry::backoff;
use super::slow_link::{LinkCanary, is_broken};
use crate::limits::{SILENCE, SILENCE_US_PER_BYTE};

/// What to do about a silent connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Ask for the server's status, which waits for no disk.
    Ping,
    /// Open a fresh connection. Drop it if a byte arrives on the old one first.
    Dial,
}

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Heard,
    /// A call began at this time, and nothing has arrived since.
    Awaited(Micros),
    /// The ping is overdue at this time.
    Pinged(Micros),
    Dialing,
}

/// The silence of one open connection.
#[derive(Clone, Default)]
pub struct Silence {
    state: State,
    heard_at: Micros,
    /// Fresh connections that were begun since a request was last answered.
    dials: u32,
}

impl Silence {
    /// A request or a read begins, to which every server should say something.
    pub fn on_call(&mut self, now: Micros) {
        if matches!(self.state, State::Heard) {
            self.state = State::Awaited(now);
        }
    }

    /// Bytes have arrived, or the connection is new.
    pub fn on_bytes(&mut self, now: Micros) {
        self.heard_at = now;
        if !is_broken(LinkCanary::Z7IgnoresBytes) {
            self.state = State::Heard;
        }
    }

    /// A request has its answer.
    pub fn on_answer(&mut self) {
        self.dials = 0;
    }

    /// When [`Self::take_due`] has a remedy. `is_waiting` says whether a request is unanswered.
    pub fn next_deadline(&self, is_waiting: bool) -> Option<Micros> {
        match self.state {
            State::Heard => is_waiting.then(|| self.heard_at.plus(SILENCE).plus(SILENCE)),
            State::Awaited(since) => Some(since.plus(SILENCE)),
            State::Pinged(due) => Some(due).filter(|_| !is_broken(LinkCanary::Z7NeverDials)),
            State::Dialing => None,
        }
    }

    /// The remedy that is due. `bytes_ahead` gives [`ClientSession::bytes_ahead`].
    pub fn take_due(
        &mut self,
        now: Micros,
        is_waiting: bool,
        bytes_ahead: impl FnOnce() -> usize,
    ) -> Option<Remedy> {
        self.next_deadline(is_waiting).filter(|due| *due <= now)?;
        if matches!(self.state, State::Pinged(_)) {
            self.state = State::Dialing;
            self.dials = self.dials.saturating_add(u32::from(!is_broken(LinkCanary::Z7NoBackoff)));
            return Some(Remedy::Dial);
        }
        let bytes = if is_broken(LinkCanary::Z7Unscaled) { 0 } else { bytes_ahead() as u64 };
        let patience = SILENCE.plus(Micros(bytes * SILENCE_US_PER_BYTE));
        self.state = State::Pinged(now.plus(backoff(patience, self.dials)));
        Some(Remedy::Ping)
    }
}

impl ClientSession {
    /// The bytes that the link may have to send before any reply can come: a copy of the longest
    /// unanswered request for each server.
    pub fn bytes_ahead(&self) -> usize {
        let lengths = self.entries.values().map(|entry| entry.message.payload.len());
        self.config.n * lengths.max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client_session::slow_link::LinkCanary::*;
    use crate::client_session::slow_link::catches;

    /// The times of fresh connections while a request waits for 12 s. Pings have answers for a
    /// while.
    fn dials_ms(bytes: usize, is_alive_for_ms: u64) -> Vec<u64> {
        let mut silence = Silence::default();
        silence.on_call(Micros(0));
        let is_dial = |ms: &u64| {
            let now = Micros::from_ms(*ms);
            let remedy = silence.take_due(now, true, || bytes);
            let is_dial = remedy == Some(Remedy::Dial);
            if is_dial || remedy.is_some() && *ms < is_alive_for_ms {
                silence.on_bytes(now);
            }
            is_dial
        };
        (0..12_000).filter(is_dial).collect()
    }

    #[test]
    fn z7_a_silent_connection_is_replaced_soon_and_then_ever_more_rarely() {
        catches(&[Z7NeverDials, Z7NoBackoff], || {
            assert_eq!(dials_ms(0, 0), [1_000, 3_000, 6_000, 11_000]);
        });
    }

    #[test]
    fn z7_a_slow_server_keeps_its_connection_until_that_falls_silent() {
        catches(&[Z7IgnoresBytes], || assert_eq!(dials_ms(0, 10_000), [11_000]));
    }

    #[test]
    fn z7_a_long_request_gets_the_time_to_leave() {
        catches(&[Z7Unscaled], || assert_eq!(dials_ms(1_000_000, 0), [9_000]));
    }

    #[test]
    fn z7_a_server_is_pinged_although_the_others_have_answered_but_not_while_nothing_is_asked() {
        let mut silence = Silence::default();
        assert_eq!(silence.next_deadline(false), None);
        silence.on_call(Micros(0));
        silence.on_answer();
        assert_eq!(silence.take_due(SILENCE, false, || 0), Some(Remedy::Ping));
    }
}
