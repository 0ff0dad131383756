//! Classifies the replies that a session did not use, and counts them per server in [`Ignored`].

use shared_registers::crypto::Digest;
use shared_registers::ids::{OrderNumber, ServerId};

use super::{ClientSession, Entry, Lane};
use crate::ignored::Ignored;
use crate::limits::TERMS_AHEAD;
use crate::messages::{Body, Reply};

impl ClientSession {
    /// The counts of ignored messages from a server.
    pub fn ignored(&self, server: ServerId) -> Ignored {
        let named = self.servers[server.index()].term();
        let far = named.0 > self.agreed_term().0.saturating_add(TERMS_AHEAD);
        Ignored { term: far.then_some(named), ..self.servers[server.index()].ignored() }
    }

    /// The number of useless and unexpected messages from a server.
    pub fn useless(&self, server: ServerId) -> u64 {
        self.servers[server.index()].ignored().useless()
    }

    /// Whether no process can have sent this request. Another may have the same key, and may have
    /// opened the lane that this one has asked for.
    pub(super) fn is_unsent(&self, (session, count): (u64, u64)) -> bool {
        session == self.session
            && count > self.last_count
            && self.resumed.is_none()
            && self.lane.as_ref().is_none_or(Lane::is_own)
    }

    /// Counts a reply that matches no pending request.
    pub(super) fn count_unexpected(&mut self, server: ServerId, reply: &Reply) {
        let is_unsent = self.is_unsent((reply.session, reply.count));
        let key = (reply.session, reply.count);
        let sender = &mut self.servers[server.index()];
        let last = sender.replied();
        let ignored = sender.ignored_mut();
        let answered = self.answered.of(key);
        let bytes = if let Body::Here(bytes) = &reply.body { bytes.len() } else { 0 };
        if is_unsent {
            ignored.unknown += 1;
        } else if key > (self.session, self.last_count) {
            ignored.stray += 1;
        } else if answered.is_some_and(|(value, _)| *value != (reply.order, reply.digest)) {
            ignored.wrong += 1;
        } else if key > last && bytes <= answered.map_or(self.replies.longest, |(_, bytes)| *bytes)
        {
            // One late reply per request is normal, and replies arrive in sequence. It may carry
            // bytes, because a server sends them unasked after a fetch.
            ignored.late += 1;
            sender.on_reply(key);
        } else {
            ignored.stray += 1;
        }
    }

    /// Records the agreed answer and its size. Replies that differ count as wrong, now and later.
    pub(super) fn record_answer(
        &mut self,
        key: (u64, u64),
        (value, bytes): ((OrderNumber, Digest), usize),
        entry: &Entry,
    ) {
        self.answered.note(key, (value, bytes));
        for (server, response) in self.servers.iter_mut().zip(&entry.responses) {
            server.judge_doubt(key, self.session);
            let differs = response.vote.is_some_and(|vote| vote != value);
            server.ignored_mut().wrong += u64::from(differs);
        }
    }
}
