//! Falsifies the news of compromised guests. They all tell the same lie, which would deceive a
//! client that accepted `f` equal frames.

use coordination::{BatchOutcome, Grant, Preview, Request, SpaceRequest};
use protocol::messages::ToServer;
use protocol::news::News;
use shared_registers::ids::{ClientId, OrderNumber, ServerId};

use super::NewsLie;
use crate::engine::Sim;

impl Sim {
    fn news_lie(&self, server: ServerId) -> Option<NewsLie> {
        self.plan.service?.lie.filter(|_| self.is_byzantine(server))
    }

    /// Sends a guest's news, or the lie that it tells instead.
    pub(crate) fn announce(&mut self, server: ServerId, client: ClientId, mut news: News) {
        let truth = news.clone();
        match self.news_lie(server) {
            Some(NewsLie::Hide) => return self.count("news: hidden"),
            Some(NewsLie::Old) => news.upto.0 /= 2,
            Some(NewsLie::Ahead(by)) => news.upto.0 = news.upto.0.saturating_add(by),
            Some(NewsLie::Preview) => news.preview = altered(&news.preview).encode().into(),
            Some(NewsLie::Grant) | None => {}
        }
        if news.upto != truth.upto {
            self.count("news: false number");
        } else if news != truth {
            self.count("news: false preview");
        }
        self.send_news(server, client, news);
    }

    /// Lets a compromised guest grant a wait as soon as it sees the request.
    pub(crate) fn invent_grant(&mut self, server: ServerId, client: ClientId, message: &ToServer) {
        if self.news_lie(server) == Some(NewsLie::Grant)
            && let ToServer::Order(order) = message
            && let Some(Request::Space(_, SpaceRequest::Wait { ticket, lease, .. })) =
                super::decode(&order.payload)
        {
            let latest = self.servers.iter().map(|server| server.delivered).max();
            let upto = latest.unwrap_or(OrderNumber(0)).next();
            let outcome = Ok(BatchOutcome { passed: true, outcomes: Vec::new() });
            let grants = vec![Grant { ticket, lease, revision: upto.0, outcome }];
            let preview = Preview { grants, updates: Vec::new() }.encode().into();
            self.count("news: invented grant");
            self.send_news(server, client, News { upto, preview });
        }
    }
}

/// The preview with wrong tokens, and with a gap in each watch.
fn altered(preview: &[u8]) -> Preview {
    let mut preview = Preview::decode(preview).unwrap_or_default();
    preview.grants.iter_mut().for_each(|grant| grant.revision += 1);
    for changes in preview.updates.iter_mut().flat_map(|update| &mut update.changes) {
        changes.events.pop();
    }
    preview
}
