//! Passes the servers' NEWS frames to a [`Tally`], and publishes what it believes (N2).

use protocol::client_session::{MAX_IN_FLIGHT, Ticket};
use protocol::news::{News, Tally};
use shared_registers::ids::ServerId;
use tokio::sync::watch;

/// The news of one client.
pub(crate) struct NewsFeed {
    tally: Tally,
    believed: watch::Sender<News>,
    /// By server: the last request that has justified one of its frames.
    justified: Vec<Ticket>,
}

impl NewsFeed {
    pub(super) fn new(n: usize) -> NewsFeed {
        let believed = watch::Sender::new(News::default());
        NewsFeed { tally: Tally::new(n), believed, justified: vec![Ticket(0); n] }
    }

    /// G8: there are `n` other servers now.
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

    pub(super) fn forget(&mut self, server: ServerId) {
        if self.tally.forget(server) {
            self.believed.send_replace(self.tally.believed().clone());
        }
    }

    /// Whether a recent request, up to `last`, justifies one more frame of this server. A correct
    /// server sends one frame per request, and too few others to look like a flood (N1).
    pub(super) fn justify(&mut self, server: ServerId, last: Ticket) -> bool {
        let justified = &mut self.justified[server.index()];
        let next = justified.0.max(last.0.saturating_sub(MAX_IN_FLIGHT as u64)) + 1;
        justified.0 = next.min(last.0);
        next <= last.0
    }
}
