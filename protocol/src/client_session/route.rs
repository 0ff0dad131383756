//! Routes requests, based on reported terms and connection events. Requests go to the presumed
//! sequencer, or to all servers if it is unreachable.

use shared_registers::ids::{OrderId, ServerId, Term};

use super::{CONTROL, ClientSession, Connection, Entry, Output, Server};
use crate::canary::{Canary, broken};
use crate::messages::ToServer;

impl ClientSession {
    /// The `f + 1`-th highest term that servers named: `f` liars cannot raise it above what a
    /// correct server said.
    pub(super) fn agreed_term(&self) -> Term {
        let terms = || self.servers.iter().map(Server::term);
        let reached = |term: &Term| terms().filter(|named| named >= term).count();
        let agreed = terms().filter(|term| reached(term) > self.config.f);
        agreed.max().unwrap_or_default()
    }

    pub(super) fn follow_term(&mut self, out: &mut Vec<Output>) {
        let sequencer = self.agreed_term().sequencer(self.config.n);
        if sequencer == self.sequencer {
            return;
        }
        self.sequencer = sequencer;
        // The new sequencer may know nothing of the requests that went to the old one alone.
        match self.servers[sequencer.index()].connection() {
            Connection::Up => self.resend_to(sequencer, |entry| !entry.spread, out),
            Connection::Down => self.send_pending_to_all(out),
            Connection::Unknown => {}
        }
    }

    pub(super) fn on_connected(&mut self, server: ServerId, out: &mut Vec<Output>) {
        self.servers[server.index()].set_connection(Connection::Up);
        self.discard_responses_of(server);
        // It may have lost data, and be in an earlier term.
        self.servers[server.index()].lower_term(Term(0));
        self.name_lane_to(server, out);
        self.ask_for_last_of(server, out);
        self.spare(server, out);
        self.resend_due_to(server, out);
    }

    /// E4: a new connection to a server has taken the place of one that was open. Repeats what may
    /// have been under way on the old one. Unlike after a loss, no request goes to other servers.
    pub fn renewed(&mut self, server: ServerId, out: &mut Vec<Output>) {
        self.discard_responses_of(server);
        self.name_lane_to(server, out);
        self.ask_for_last_of(server, out);
        self.resend_due_to(server, out);
        if server == self.sequencer {
            return self.spare(server, out);
        }
        let awaited = |entry: &Entry| {
            entry.left && !entry.spread && entry.open_to(server) && entry.ticket != CONTROL
        };
        for entry in self.entries.values().filter(|entry| awaited(entry)) {
            let OrderId { session, count, .. } = entry.message.id;
            out.push(Output::Send(server, ToServer::FetchReply { session, count }));
        }
        self.spare(server, out);
    }

    /// E5: discards what a server has said on a connection that has ended. Otherwise its lie could
    /// wait until another server tells the same.
    fn discard_responses_of(&mut self, server: ServerId) {
        let i = server.index();
        for entry in self.entries.values_mut() {
            let said = std::mem::take(&mut entry.responses[i]);
            self.servers[i].release(said.bytes.map_or(0, |bytes| bytes.len()));
        }
        self.servers[i].set_stale(None);
        self.lane.iter_mut().for_each(|lane| lane.forget_server(server));
        self.forget_last_of(server);
        self.lost.forget_server(server);
        let agreed = self.agreed_term();
        self.servers[i].lower_term(agreed);
    }

    /// If the server is connected, resends the requests that it should have and has not answered.
    pub(super) fn resend_due_to(&mut self, server: ServerId, out: &mut Vec<Output>) {
        let sequencer = server == self.sequencer;
        if self.servers[server.index()].is_up() {
            self.resend_to(server, |entry| sequencer || entry.spread, out);
        }
    }

    pub(super) fn on_disconnected(&mut self, server: ServerId, out: &mut Vec<Output>) {
        self.servers[server.index()].set_connection(Connection::Down);
        if !broken(Canary::E5KeepsAnswers) {
            self.discard_responses_of(server);
        }
        if server == self.sequencer {
            self.send_pending_to_all(out);
        }
    }

    /// Sends a server the requests, in their order, that it has not answered.
    fn resend_to(
        &mut self,
        server: ServerId,
        which: impl Fn(&Entry) -> bool,
        out: &mut Vec<Output>,
    ) {
        for entry in self.entries.values_mut().filter(|e| e.open_to(server) && which(e)) {
            entry.left = true;
            self.counters.resends += 1;
            out.push(Output::Send(server, ToServer::Order(entry.message.clone())));
        }
    }

    pub(super) fn send_pending_to_all(&mut self, out: &mut Vec<Output>) {
        for entry in self.entries.values_mut().filter(|e| !e.spread) {
            self.counters.resends += entry.send_to_all(&self.servers, out);
        }
    }
}
