//! Detects that servers have lost requests that they had answered.
//!
//! The input is each server's last delivered request of this client. On a loss, all sent requests
//! fail and a new session begins. Their outcome is unknown: anyone with copies of the lost requests
//! could have those and their successors ordered again.
//!
//! With durability `process`, a power failure of more than `f` machines may lose the last seconds.
//! Servers deliver only a session's next request (C2), and the client does not resend answered
//! requests. Everything after a lost request would therefore wait for ever.
//!
//! When its oldest request stays unanswered for long, the session queries all servers. It concludes
//! that a request is lost when `f + 1` servers meet one of these conditions:
//!
//! * The server twice reports the same request, older than one that it answered itself. It has
//!   lost data or is lying.
//! * The server keeps reporting the same request, older than one that others answered. This needs
//!   more repeats, because the server may only be lagging.

use shared_registers::ids::{Micros, ServerId};

use super::{ClientSession, Failure, Output, backoff};
use crate::limits::{DOUBT_EVERY, RESENDS_BEFORE_DOUBT, SAME_BEFORE_DOUBT};

/// A request, by session and count.
type Key = (u64, u64);

/// What a session knows of losses.
pub(super) struct Lost {
    /// The last request that was answered.
    answered: Key,
    /// By server.
    said: Vec<LastReport>,
    /// How often all servers were queried.
    asked: u32,
    /// When they are queried again, if they were.
    ask_at: Option<Micros>,
}

/// What a server says that it delivered last.
#[derive(Clone, Copy, Default)]
struct LastReport {
    last: Key,
    /// Set if this server, or others, had already answered a later request.
    before: Option<AnsweredBy>,
    /// How often in a row.
    times: u32,
    /// Which query it answers, as counted in [`Lost`].
    asked: u32,
}

#[derive(Clone, Copy, PartialEq)]
enum AnsweredBy {
    Own,
    Others,
}

impl Lost {
    pub(super) fn new(n: usize) -> Lost {
        Lost { answered: (0, 0), said: vec![LastReport::default(); n], asked: 0, ask_at: None }
    }

    /// G8: there are `n` other servers now.
    pub(super) fn follow(&mut self, n: usize) {
        *self = Lost { answered: self.answered, ..Lost::new(n) };
    }

    pub(super) fn on_answer(&mut self, order: Key) {
        self.answered = self.answered.max(order);
    }

    /// Records the `last` delivered request that a server reports. `replied` is the newest request
    /// that it has answered. Returns whether the server was queried.
    pub(super) fn on_last(&mut self, server: ServerId, last: Key, replied: Key) -> bool {
        let word = &mut self.said[server.index()];
        if word.asked != self.asked {
            let before = match last {
                last if last < replied => Some(AnsweredBy::Own),
                last if last < self.answered => Some(AnsweredBy::Others),
                _ => None,
            };
            let same = word.last == last && word.before == before;
            let times = if same { word.times + 1 } else { 1 };
            *word = LastReport { last, before, times, asked: self.asked };
        }
        self.asked > 0
    }

    fn forget(&mut self) {
        (self.asked, self.ask_at) = (0, None);
        self.said.fill(LastReport::default());
    }

    /// E5: the server's connection has ended.
    pub(super) fn forget_server(&mut self, server: ServerId) {
        self.said[server.index()] = LastReport::default();
    }

    /// How many servers lack what was answered.
    fn lacking(&self) -> usize {
        let lacks = |word: &&LastReport| {
            let enough = match word.before {
                Some(AnsweredBy::Own) => 2,
                Some(AnsweredBy::Others) => SAME_BEFORE_DOUBT,
                None => return false,
            };
            word.asked == self.asked && word.times >= enough
        };
        self.said.iter().filter(lacks).count()
    }
}

impl ClientSession {
    /// Requests were sent again. Sees whether the servers lost one that was answered.
    pub(super) fn detect_loss(&mut self, now: Micros, out: &mut Vec<Output>) {
        let oldest = self.entries.values().find(|entry| !entry.failed);
        let resends = oldest.map_or(0, |entry| entry.resends);
        // M2: only this query tells whether a server that has answered `OPEN` has gone on since.
        let has_doubt = self.session_delivered || self.lane.is_some();
        if resends < RESENDS_BEFORE_DOUBT || !has_doubt || self.resumed.is_some() {
            return self.lost.forget();
        }
        if let Some(at) = self.lost.ask_at.filter(|at| now < *at) {
            return self.quiet_until = self.quiet_until.min(at);
        }
        if self.lost.lacking() > self.config.f {
            return self.give_up_session(now, out);
        }
        let next = now.plus(backoff(self.config.resend, resends).min(DOUBT_EVERY));
        (self.lost.asked, self.lost.ask_at) = (self.lost.asked.saturating_add(1), Some(next));
        self.quiet_until = self.quiet_until.min(next);
        for server in ServerId::all(self.config.n) {
            if self.servers[server.index()].is_up() {
                out.push(Output::Send(server, self.query_for_last()));
            }
        }
    }

    fn give_up_session(&mut self, now: Micros, out: &mut Vec<Output>) {
        if self.lane.is_some() {
            return self.leave_lane(now, Some(&|id| Failure::Lost { id }), out);
        }
        // This includes requests that lacked only the reply body.
        self.fail_sent(|_| true, |id| Failure::Lost { id }, out);
        // Use the current clock value, as a new process would.
        self.new_session(now, self.clock(now).max(self.session.saturating_add(1)), out);
    }
}
