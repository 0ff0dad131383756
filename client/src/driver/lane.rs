//! Opens, sizes and closes the lane of a client that shares its key (M2, M4, M6).
//!
//! An ordinary session ends the earlier sessions of its key, so two processes with one key would
//! cut each other off. A *lane* is a session that ends no other. A process must open it with an
//! ordered `OPEN` before it sends requests. The lane's *window* limits its requests in flight, and
//! widening the window holds up all of them. The session's state machine does these steps, and this
//! module tells it how many requests wait.
//!
//! A key has a limited number of lanes, so a process closes its lane at the end. It must not do so
//! if its caller may resume the lane, because a closed lane stays closed.
//!
//! `docs/internals/protocol` has the rules that labels such as M6 name, and a glossary.

use protocol::client_session::{Failure, Fallback, NoLane};
use protocol::lanes::{Token, is_lane};
use shared_registers::ids::Micros;
use tokio::time::Instant;

use super::Driver;
use crate::ClientConfig;
use crate::limits::{DEFAULT_DEADLINE, SLOW_START, SLOW_START_WINDOW};

/// A random value for `OPEN`. If two processes choose the same session number, the token in the
/// reply shows which of them has the lane (M2).
pub(super) fn token() -> Token {
    let mut token = Token::default();
    getrandom::fill(&mut token).expect("the kernel has random bytes, which connections need too");
    token
}

impl Driver {
    /// Lets the session open or widen its lane for the requests that have a slot in the queue.
    /// Fails all queued requests if the cluster has no lanes and the caller has allowed no
    /// fallback.
    pub(super) fn want_room(&mut self, now: Instant) {
        if self.config.lane.is_none() {
            return;
        }
        // On slow disks, the handshakes and `OPEN` can take most of the first requests' time. So
        // their deadline begins again once the first lane is open. A deadline that the caller has
        // chosen stays as it is.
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
        // On slow servers, widening the window later would hold up lease renewals for long. So a
        // lane that is not open yet asks for a larger window from the start (M6).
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
            is_pipeline: false,
            resume: None,
            dir: None,
            // The second lane cannot know how much of the link this client takes, so it must not
            // report its own delays to the servers (Z5).
            note_every: Micros(u64::MAX),
            ..ClientConfig::clone(&self.config)
        })
    }

    /// Remembers that another process has ended the ordinary session which this client uses for
    /// lack of a lane, so that `reach` can advise sharing the key.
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
