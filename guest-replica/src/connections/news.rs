//! Queues NEWS frames on a client's connections, and tells the core who can get them (N1).

use protocol::counters::ProcessCounters;
use protocol::guest::Event;
use protocol::messages::ServerFrame;
use protocol::news::News;
use shared_registers::ids::ClientId;

use super::Connections;

impl Connections {
    /// Queues news on all connections of the client or lane.
    pub(crate) fn send_news(
        &mut self,
        client: ClientId,
        news: News,
        counters: &mut ProcessCounters,
    ) {
        #[cfg(feature = "faulty-guest")]
        let Some(news) = self.faulty.news(news) else { return };
        let frame = ServerFrame::News(news);
        for token in Vec::from_iter(self.routes.route_news(client)) {
            if self.send_frame(token, &frame).is_some() {
                counters.news_sent += 1;
            } else {
                counters.news_dropped += 1;
                self.missed_news.insert(client);
            }
        }
    }

    /// The next event about a client's connections that the core does not know yet.
    pub(crate) fn next_client_event(&mut self) -> Option<Event<'static>> {
        self.routes.next_event().or_else(|| self.missed_news.pop_first().map(Event::NewsDropped))
    }
}
