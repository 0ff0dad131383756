//! Takes deliveries from [`protocol::guest::port`], queues them on this guest's
//! connections, and counts them.

use protocol::guest::port;
use protocol::messages::ToClient;

use crate::connections::Connections;
use crate::counters::Counters;
use crate::net::Token;

/// The connections, with the counters for what is sent on them.
pub(crate) struct Counted<'a>(pub(crate) &'a mut Connections, pub(crate) &'a mut Counters);

impl port::Connections for Counted<'_> {
    fn is_open(&self, to: Token) -> bool {
        self.0.is_open(to)
    }

    fn has_room(&self, to: Token) -> bool {
        self.0.has_room(to)
    }

    fn send(&mut self, to: Token, message: ToClient) {
        let Counted(connections, counters) = self;
        match (connections.send(to, &message), message) {
            (Some(bytes), ToClient::Delivery(_)) => {
                counters.deliveries_sent += 1;
                counters.delivery_bytes_sent += bytes;
            }
            (Some(_), _) => {}
            (None, _) => counters.dropped_replies += 1,
        }
    }
}
