//! Queues NEWS frames on a client's connections, and tells the core who can get them (N1).

use protocol::counters::ProcessCounters;
use protocol::guest::Event;
use protocol::lanes;
use protocol::messages::ServerFrame;
use protocol::news::News;
use shared_registers::ids::ClientId;

use super::Connections;

impl Connections {
    /// Queues news on all connections of the client or lane: one that waits may never have sent a
    /// request to this server.
    pub(crate) fn send_news(
        &mut self,
        client: ClientId,
        news: News,
        counters: &mut ProcessCounters,
    ) {
        #[cfg(feature = "faulty-guest")]
        let Some(news) = self.faulty.news(news) else { return };
        let frame = ServerFrame::News(news);
        let skips_lanes = self.has_news_by_lane && lanes::client_of(client).is_none();
        let is_meant = |token: &_| !skips_lanes || self.lane_of(*token).is_none();
        for token in Vec::from_iter(self.of_recipient(client).filter(is_meant)) {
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
        let Some(client) = self.came_or_left.pop_first() else {
            return self.missed_news.pop_first().map(Event::NewsDropped);
        };
        Some(match self.of_recipient(client).next().is_none() {
            true => Event::Disconnected(client),
            false => Event::Connected(client),
        })
    }
}
