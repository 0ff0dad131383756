//! Publishes the news that a client can believe (N2).
//!
//! *News* is the last order number that concerned this client. Servers send it unasked, so that a
//! client that waits for a lock need not keep asking. Up to `f` servers may invent or hide news, so
//! a [`Tally`] believes the `(f + 1)`-th highest number. The published value always equals what the
//! tally believes, and falls if the tally forgets a server.
//!
//! Because news comes unasked, a faulty server could flood the client with it.
//! [`NewsFeed::justify`] says which frames the client's own requests explain. The others count
//! towards the flood limit.
//!
//! `docs/internals/protocol` has the rules that labels such as N2 name, and a glossary.

use protocol::client_session::{MAX_IN_FLIGHT, Ticket};
use protocol::news::{News, Tally};
use shared_registers::ids::ServerId;
use tokio::sync::watch;

/// The news of one client.
pub(crate) struct NewsFeed {
    tally: Tally,
    believed: watch::Sender<News>,
    /// By server: the last request that has justified one of its frames. A ticket is a request's
    /// number in call order.
    justified: Vec<Ticket>,
}

impl NewsFeed {
    pub(super) fn new(n: usize) -> NewsFeed {
        let believed = watch::Sender::new(News::default());
        NewsFeed { tally: Tally::new(n), believed, justified: vec![Ticket(0); n] }
    }

    /// Starts afresh with the `n` servers of the next generation, because the old servers' words no
    /// longer count (G8).
    pub(super) fn follow(&mut self, n: usize) {
        (self.tally, self.justified) = (Tally::new(n), vec![Ticket(0); n]);
        self.believed.send_replace(News::default());
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<News> {
        self.believed.subscribe()
    }

    pub(super) fn hear(&mut self, server: ServerId, news: News) {
        if self.tally.hear(server, news) {
            self.believed.send_replace(self.tally.believed().clone());
        }
    }

    /// Discards a server's news when its connection ends, so that the believed number can fall if
    /// the servers have lost requests (N2).
    pub(super) fn forget(&mut self, server: ServerId) {
        if self.tally.forget(server) {
            self.believed.send_replace(self.tally.believed().clone());
        }
    }

    /// Whether a recent request, up to `last`, justifies one more frame of this server. A correct
    /// server sends one frame per request, and too few others to look like a flood (N1).
    pub(super) fn justify(&mut self, server: ServerId, last: Ticket) -> bool {
        let justified = &mut self.justified[server.index()];
        // Older requests justify nothing, or a server could save them up for a flood.
        let last_too_old = last.0.saturating_sub(MAX_IN_FLIGHT as u64);
        let next = justified.0.max(last_too_old) + 1;
        justified.0 = next.min(last.0);
        next <= last.0
    }
}
