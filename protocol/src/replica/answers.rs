//! Answers clients: replies to requests (P5), results of queries (Q4), and news (N1).
//!
//! Up to `f` servers may lie, so a client believes only `f + 1` equal answers. To save bandwidth,
//! usually one server sends a reply's bytes, and the others only its digest. If that server
//! withholds the bytes, the client fetches them from another, which then sends them unasked for a
//! while (section 3).
//!
//! Answering never changes the replicated state. A repeated request gets the reply that the ledger
//! has kept, and is not executed again. `STALE` instead names the client's last delivered request.
//! A *query* is a read that is answered without being ordered, so a replica declines it whenever
//! its state may be behind what a client has been told.
//!
//! `docs/internals/protocol` has the rules that labels such as N1 name, and a glossary.

use bytes::Bytes;
use shared_registers::ids::{ClientId, Micros, OrderId, ServerId};

use super::{Action, Config, Replica};
use crate::application::{Polled, Query};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::lanes;
use crate::ledger::Verdict;
use crate::limits::{BATCHES_NEAR, MAX_QUERY_BYTES, UNASKED_BYTES, UNASKED_REPLY};
use crate::messages::{Body, Reply, ToClient};

/// Each client's remaining budget of reply bytes that are sent unasked after a fetch.
pub(super) struct UnaskedBudget(Vec<usize>);

impl UnaskedBudget {
    pub(super) fn new(clients: u32) -> UnaskedBudget {
        UnaskedBudget(vec![0; clients as usize])
    }

    pub(super) fn grow(&mut self, clients: usize) {
        self.0.resize(clients, 0);
    }

    /// Charges a reply to the client's budget. Returns whether it fits.
    fn try_spend(&mut self, client: ClientId, bytes: usize) -> bool {
        let Some(left) = self.0.get_mut(client.index()).filter(|_| bytes > 0) else { return false };
        let after = left.checked_sub(UNASKED_REPLY + bytes);
        *left = after.unwrap_or(*left);
        after.is_some()
    }
}

impl Replica {
    /// Whether this server sends the reply bytes. That is the job of the first reachable server
    /// after the sequencer, which delivers one host hop earlier and has less load. The sequencer is
    /// the last resort.
    pub(super) fn sends_bytes(&self) -> bool {
        let Config { me, n, .. } = self.config;
        let sequencer = self.term.sequencer(n).index();
        let mut candidates = (sequencer + 1..=sequencer + n).map(|id| ServerId((id % n) as u16));
        candidates.find(|server| !self.suspicion.misses_host(*server)) == Some(me)
    }

    /// Whether this server is the sequencer and `f + 1` others follow it closely. Their answers are
    /// then enough, and no client waits for the sequencer's (R9).
    pub(crate) fn is_followed(&self) -> bool {
        let Config { me, n, .. } = self.config;
        let (last_taken, _) = self.reader.taken();
        let near = last_taken.0.saturating_sub(BATCHES_NEAR);
        let others = ServerId::all(n).filter(|writer| *writer != me);
        let follows = |writer: &ServerId| {
            self.reader.vote(*writer, self.term).is_some_and(|upto| upto.0 >= near)
        };
        self.is_sequencer() && others.filter(follows).count() > n / 2
    }

    /// Sends the kept reply, and returns whether there was one. It includes the bytes if the client
    /// `asked` now or recently. A server that withholds bytes thus delays a client only once per
    /// MiB.
    pub(super) fn answer(&mut self, id: OrderId, asked: bool, out: &mut Vec<Action>) -> bool {
        let Some(kept) = self.ledger.reply(id) else { return false };
        let bytes = kept.body.as_ref().map_or(0, |body| body.len());
        let here = asked || self.sends_bytes() || self.unasked.try_spend(id.client, bytes);
        let body = match &kept.body {
            _ if !here => Body::Elsewhere,
            Some(body) => Body::Here(body.clone()),
            None => Body::Gone,
        };
        let OrderId { client, session, count } = id;
        let (order, digest, term) = (kept.order, kept.digest, self.term);
        let reply = Reply { session, count, order, digest, term, body };
        out.push(Action::ToClient(client, ToClient::Reply(reply)));
        true
    }

    /// Handles a client that asks for a reply's bytes, or for the id of its last delivered request.
    pub(super) fn on_fetch_reply(&mut self, id: OrderId, out: &mut Vec<Action>) {
        let verdict = self.verdict(id);
        if verdict == Verdict::Unknown {
            return;
        }
        let is_lane = self.ledger.sender(id).lane().is_some();
        let asks_for_last = id.session == 0 || is_lane && id.count == lanes::LAST;
        // After a power failure, this guest may not have executed all that its predecessor
        // answered. Naming an older request would tell the client that the newer ones are lost
        // (Y8).
        if asks_for_last && self.marks.may_have_gone_back() {
            return;
        }
        if self.answer(id, true, out) {
            // A fetch suggests that a server withholds bytes, so the budget is refilled. The
            // exception is the `OPEN` that begins a lane (a process's own session): its reply is
            // always fetched.
            if !is_lane || id.count > 1 {
                let body = self.ledger.reply(id).and_then(|kept| kept.body.as_ref());
                let fetched = body.map_or(0, |body| body.len());
                self.unasked.0[id.client.index()] = UNASKED_BYTES.saturating_sub(fetched);
            }
        } else if verdict == Verdict::Stale || asks_for_last || self.is_passed_open(id) {
            // The reply is gone with its session, or the client asks for its last request.
            self.send_stale(id, out);
        }
    }

    /// The result of a query, or `None` if the client must send it as an ordered request.
    pub(crate) fn query(&self, now: Micros, client: ClientId, payload: &[u8]) -> Option<Bytes> {
        if !self.may_read(client, payload) || self.marks.may_have_gone_back() {
            return None;
        }
        let query = Query::new(client, payload, now.since(self.executed_at));
        let result = self.application.query_shared(&query);
        result.filter(|bytes| bytes.len() <= self.config.max_payload_bytes)
    }

    /// Evaluates a poll, a read that may wait for its result, under the limits of a query (N4).
    pub(crate) fn poll(&self, client: ClientId, payload: &[u8]) -> Polled {
        if !self.may_read(client, payload) {
            return Polled::Declined;
        }
        let most = self.config.max_payload_bytes;
        match self.application.poll(client, payload) {
            Polled::Ready { bytes, .. } if bytes.len() > most => Polled::Declined,
            polled => polled,
        }
    }

    /// Whether this replica may answer an unordered read. The client's key must be valid (K3), and
    /// no batch may be half executed.
    fn may_read(&self, client: ClientId, payload: &[u8]) -> bool {
        let is_known = self.verdict(OrderId { client, session: 0, count: 1 }) != Verdict::Unknown;
        // After a seal, the cluster's next generation may already have changed this state (G3).
        let is_sealed = self.successor().is_some() && !broken(Canary::G3AnswersAfter);
        is_known && !is_sealed && !self.is_paused() && payload.len() <= MAX_QUERY_BYTES
    }

    /// Tells the sender of `id` which of its requests was delivered last.
    pub(super) fn send_stale(&self, id: OrderId, out: &mut Vec<Action>) {
        let (session, count) = self.ledger.last_of(self.ledger.sender(id));
        out.push(Action::ToClient(id.client, ToClient::Stale { session, count }));
    }

    /// Notes a new connection of the client, which is owed the latest news.
    pub(crate) fn on_connected(&mut self, client: ClientId) {
        self.news.on_connected(client, &*self.application);
    }

    /// Stops the news for a client that has no connection left.
    pub(crate) fn on_disconnected(&mut self, client: ClientId) {
        self.news.on_disconnected(client);
    }

    /// Schedules a `NEWS` frame for the client, even if nothing has changed for it.
    pub(crate) fn repeat_news(&mut self, client: ClientId) {
        self.news.repeat(client, &*self.application);
    }

    /// When [`Self::send_news`] is next due.
    pub(crate) fn news_deadline(&self) -> Option<Micros> {
        self.news.next_deadline()
    }

    /// Sends the news of the batch that was just executed. All replicas do this in the same state,
    /// so their frames are equal.
    pub(super) fn announce_batch(&mut self, now: Micros, out: &mut Vec<Action>) {
        for client in self.application.take_clients_with_news() {
            self.news.owe(client);
        }
        self.send_news(now, out);
    }

    /// Sends the `NEWS` frames that are due.
    pub(crate) fn send_news(&mut self, now: Micros, out: &mut Vec<Action>) {
        self.counters.previews_too_large += self.news.send_due(now, &*self.application, out);
    }
}
