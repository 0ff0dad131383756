//! Tells a session in a lane what waits for it, and closes the lane at the end (M2, M4).

use protocol::client_session::{Failure, Fallback, NoLane};
use protocol::lanes::{Token, is_lane};
use shared_registers::ids::Micros;
use tokio::time::Instant;

use super::Driver;
use crate::ClientConfig;
use crate::limits::{DEFAULT_DEADLINE, SLOW_START, SLOW_START_WINDOW};

pub(super) fn token() -> Token {
    let mut token = Token::default();
    getrandom::fill(&mut token).expect("the kernel has random bytes, which connections need too");
    token
}

impl Driver {
    /// Lets the session get ready for the requests that have a slot. Fails them if it cannot.
    pub(super) fn want_room(&mut self, now: Instant) {
        if self.config.lane.is_none() {
            return;
        }
        // On slow disks, the handshakes and `OPEN` can take most of the first requests' time.
        if self.config.deadline == DEFAULT_DEADLINE
            && self.session.counters().orders == 0
            && self.session.has_room()
            && is_lane(self.session.session())
        {
            self.queue.set_deadlines(now + DEFAULT_DEADLINE);
        }
        let mut waiting = self.queue.ready();
        let left = self.queue.next_deadline().map(|deadline| deadline - now);
        let is_slow =
            left.is_some_and(|left| self.config.deadline.saturating_sub(left) >= SLOW_START);
        if waiting > 0 && is_slow && !is_lane(self.session.session()) {
            waiting = waiting.max(SLOW_START_WINDOW);
        }
        let at = self.micros_at(now);
        if let Err(why) = self.session.want_room(at, waiting, &mut self.session_outputs) {
            self.fail_unsent(why);
        }
        self.apply_outputs();
    }

    /// Goes on opening a lane, as if a request waited for one. Returns the lane's session once the
    /// servers have answered its `OPEN`, whether or not they had room for it.
    pub(crate) fn open_lane(&mut self, now: Instant) -> Result<Option<u64>, NoLane> {
        let at = self.micros_at(now);
        self.session.want_room(at, 1, &mut self.session_outputs)?;
        self.apply_outputs();
        let has_answer = self.session.has_room() || self.session.waits_for_a_lane();
        Ok(Some(self.session.session()).filter(|session| has_answer && is_lane(*session)))
    }

    /// The settings for a further lane in the present generation, if this client has a lane.
    pub(crate) fn second_lane(&mut self, _: Instant) -> Option<ClientConfig> {
        is_lane(self.session.session()).then(|| ClientConfig {
            lane: Some(Fallback::Refuse),
            full_window: false,
            resume: None,
            dir: None,
            // Z5: it cannot know how much of the link this client takes.
            note_every: Micros(u64::MAX),
            ..ClientConfig::clone(&self.config)
        })
    }

    pub(super) fn note_takeover(&mut self, why: &Failure) {
        let is_taken = matches!(why, Failure::Overtaken { by, .. } if !is_lane(*by));
        self.is_contested |= is_taken && self.config.lane.is_some();
    }

    fn fail_unsent(&mut self, why: NoLane) {
        let error = self.no_lane(why);
        while let Some(ticket) = self.queue.newest() {
            self.answer(ticket, Err(error.clone()));
        }
    }
}

impl Drop for Driver {
    /// Writes `CLOSE` as far as the sockets take it at once. If it is lost, the lane becomes free
    /// after a minute.
    fn drop(&mut self) {
        if self.may_be_resumed {
            return;
        }
        self.session.close(self.micros_at(Instant::now()), &mut self.session_outputs);
        self.apply_outputs();
        for connection in &mut self.connections {
            connection.flush_at_exit();
        }
    }
}
