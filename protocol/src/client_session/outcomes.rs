//! Resumes a session, and decides the outcome of requests that stay unanswered.
//!
//! The input is each server's last delivered request of this client. The output is queries, and
//! failures for requests that can no longer be answered.
//!
//! A sent request may be delivered at any time until a later session of its client is delivered. It
//! is therefore resent only under its old id, which is delivered once (C2). A new process can do
//! this for one that ended; see [`ClientSession::resume`]. Once `f + 1` servers report a later
//! session, the outcome cannot be determined, and the request fails as [`Failure::Overtaken`].
//!
//! When a client fetches a reply of an older session, a server answers with `STALE` and the last
//! delivered request. No session has the number 0, so a fetch for session 0 serves as the query.

use shared_registers::ids::{Micros, OrderId, ServerId};

use super::{ClientSession, Entry, Failure, Output, SessionConfig, Ticket, backoff};
use super::{Fallback, Lane};
use crate::lanes::{LAST, is_lane};
use crate::limits::KEPT_REPLIES;
use crate::messages::ToServer;

/// The additional state of a resumed session.
pub(super) struct Resumed {
    /// By server: the client's last delivered request there, by session and count.
    last: Vec<Option<(u64, u64)>>,
    /// By server: questions for it that were not answered.
    asked: Vec<u32>,
    /// When all are asked again, and how often they were.
    ask_at: Micros,
    times: u32,
    /// The later session that was delivered, if there is one.
    overtaken: Option<u64>,
}

impl Resumed {
    /// G8: there are `n` other servers now.
    pub(super) fn follow(&mut self, n: usize) {
        (self.last, self.asked) = (vec![None; n], vec![0; n]);
    }
}

impl ClientSession {
    /// Resumes the session `config.session`, which another process began.
    ///
    /// Submitted requests get counts from `first` on, and keep them. The caller must first submit
    /// the unanswered requests again, unchanged and in the same order. Those that were delivered in
    /// the meantime get their answers.
    ///
    /// # Panics
    ///
    /// As [`Self::new`], or if `first` is 0.
    pub fn resume(config: SessionConfig, first: u64) -> ClientSession {
        assert!(first > 0, "requests are counted from 1");
        let n = config.n;
        let lane = is_lane(config.session).then(|| Lane::new(n, None, Fallback::Refuse));
        let mut session = ClientSession { lane, ..ClientSession::new(config) };
        session.last_count = first - 1;
        let (last, asked) = (vec![None; n], vec![0; n]);
        let resumed = Resumed { last, asked, ask_at: Micros(0), times: 0, overtaken: None };
        session.resumed = Some(resumed);
        // Admit all unanswered requests at once, as they were in flight before. If one had to wait
        // and was cancelled, the next would take its count.
        session.replies.typical = 0;
        session
    }

    /// Asks for the last delivered request of the lane, or else of the client.
    pub(super) fn query_for_last(&self) -> ToServer {
        match self.lane {
            Some(_) => ToServer::FetchReply { session: self.session, count: LAST },
            None => ToServer::FetchReply { session: 0, count: 1 },
        }
    }

    /// The `f + 1`-th highest `(session, count)` that servers report as last delivered. Only a
    /// [resumed](Self::resume) session knows it.
    pub fn last_delivered(&self) -> Option<(u64, u64)> {
        let mut last = self.resumed.as_ref()?.last.clone();
        last.sort_unstable_by(|a, b| b.cmp(a));
        last[self.config.f]
    }

    /// Withdraws a request that was not sent to any server. Returns whether it succeeded. A
    /// withdrawn request is never delivered and produces no further output.
    pub fn withdraw(&mut self, now: Micros, ticket: Ticket, out: &mut Vec<Output>) -> bool {
        let of_ticket = self.entries.iter().find(|(_, entry)| entry.ticket == ticket);
        let Some(key) = of_ticket.map(|(key, _)| *key) else { return false };
        let behind = || self.entries.range(key..);
        if behind().any(|(_, entry)| self.may_be_delivered(entry) || entry.failed) {
            return false;
        }
        let behind: Vec<_> = behind().map(|(key, _)| *key).collect();
        self.last_count = key.1 - 1;
        let behind: Vec<_> = behind.into_iter().filter_map(|key| self.remove(key)).collect();
        for entry in behind.into_iter().skip(1) {
            self.number_and_send(now, entry.ticket, entry.message.payload, out);
        }
        true
    }

    /// Whether the request was sent, and may therefore be delivered under its current id.
    pub(super) fn may_be_delivered(&self, entry: &Entry) -> bool {
        entry.left || self.resumed.is_some()
    }

    /// Whether another process began the session `newest` while this process was running. If so,
    /// requests of this session may have been delivered. Otherwise `newest` began earlier and the
    /// clock has gone back, so none was delivered.
    pub(super) fn is_of_another_process(&self, now: Micros, newest: u64) -> bool {
        self.session_delivered || newest <= self.clock(now)
    }

    /// Fails the requests that were sent and are not agreed on, for a later session.
    pub(super) fn fail_overtaken(&mut self, by: u64, out: &mut Vec<Output>) {
        self.fail_sent(|entry| entry.agreed.is_none(), |id| Failure::Overtaken { id, by }, out);
    }

    /// Fails the sent requests that match `which`.
    pub(super) fn fail_sent(
        &mut self,
        which: impl Fn(&Entry) -> bool,
        why: impl Fn(OrderId) -> Failure,
        out: &mut Vec<Output>,
    ) {
        let sent = |entry: &Entry| self.may_be_delivered(entry) && which(entry);
        let sent: Vec<_> = self.entries.iter().filter(|(_, entry)| sent(entry)).collect();
        let sent: Vec<_> = sent.into_iter().map(|(key, _)| *key).collect();
        for entry in sent.into_iter().filter_map(|key| self.remove(key)) {
            if !entry.failed {
                out.push(Output::Failed { ticket: entry.ticket, why: why(entry.message.id) });
            }
        }
    }

    /// Why the next request of a resumed session cannot be sent any more, if it cannot.
    pub(super) fn refuse_next(&mut self) -> Option<Failure> {
        let by = self.resumed.as_ref()?.overtaken?;
        self.last_count += 1;
        let SessionConfig { client, session, .. } = self.config;
        let id = OrderId { client, session, count: self.last_count };
        Some(Failure::Overtaken { id, by })
    }

    /// In a resumed session, asks a server for this client's last delivered request.
    pub(super) fn ask_for_last_of(&mut self, server: ServerId, out: &mut Vec<Output>) {
        if let Some(resumed) = &mut self.resumed {
            resumed.asked[server.index()] += 1;
            out.push(Output::Send(server, self.query_for_last()));
        }
    }

    /// Queries all servers again when due, because they may have delivered a later session.
    pub(super) fn ask_for_last(&mut self, now: Micros, out: &mut Vec<Output>) {
        let Some(resumed) = self.resumed.as_mut().filter(|resumed| resumed.ask_at <= now) else {
            return;
        };
        resumed.ask_at = now.plus(backoff(self.config.resend, resumed.times));
        resumed.times = resumed.times.saturating_add(1);
        for server in ServerId::all(self.config.n) {
            if self.servers[server.index()].is_up() {
                self.ask_for_last_of(server, out);
            }
        }
    }

    /// Discards the earlier report of a server whose connection has ended.
    pub(super) fn forget_last_of(&mut self, server: ServerId) {
        if let Some(resumed) = &mut self.resumed {
            resumed.last[server.index()] = None;
            resumed.asked[server.index()] = 0;
        }
    }

    /// A server says what it delivered last of this client.
    pub(super) fn on_last(&mut self, server: ServerId, last: (u64, u64), out: &mut Vec<Output>) {
        let Some(resumed) = &mut self.resumed else { return };
        let (said, asked) = (&mut resumed.last[server.index()], &mut resumed.asked[server.index()]);
        // Once the session is over, resent requests also get `STALE`.
        let news = said.is_none_or(|said| said < last);
        *said = (*said).max(Some(last));
        let ignored = self.servers[server.index()].ignored_mut();
        ignored.stray += u64::from(*asked == 0 && !news);
        *asked = asked.saturating_sub(1);
        // One of `f + 1` is correct, and had delivered as much or more.
        let Some((session, count)) = self.last_delivered() else { return };
        if session > self.session {
            if let Some(resumed) = &mut self.resumed {
                resumed.overtaken = Some(session);
            }
            self.fail_overtaken(session, out);
        } else if session == self.session {
            self.forget_long_delivered(count, out);
        }
    }

    /// Stops waiting for delivered requests whose replies have expired. They exist only if the
    /// caller resumed too early in the session.
    fn forget_long_delivered(&mut self, last: u64, out: &mut Vec<Output>) {
        let Some(gone) = last.checked_sub(KEPT_REPLIES as u64) else { return };
        let gone = self.entries.range((self.session, 0)..=(self.session, gone));
        let gone: Vec<_> = gone.filter(|(_, e)| e.agreed.is_none()).map(|(key, _)| *key).collect();
        for entry in gone.into_iter().filter_map(|key| self.remove(key)) {
            let why = Failure::Forgotten { id: entry.message.id };
            out.push(Output::Failed { ticket: entry.ticket, why });
        }
    }
}
