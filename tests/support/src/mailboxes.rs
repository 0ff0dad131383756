//! A test application that uses the lease clock, has news, and keeps its order private.

use std::collections::BTreeMap;

use protocol::application::{
    Application, Bytes, ClientId, Delivered, Malformed, OrderNumber, Polled,
};
use protocol::messages::{decode, encode};

/// Each byte of a request names a client, who gets the request as news and as its preview. The
/// reply is the lease clock: 8 bytes, little-endian.
#[derive(Default)]
pub struct Mailboxes {
    clock: u64,
    last: BTreeMap<ClientId, (OrderNumber, Bytes)>,
    changed: Vec<ClientId>,
}

impl Application for Mailboxes {
    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        let payload = Bytes::copy_from_slice(message.payload);
        for client in payload.iter().map(|id| ClientId(u32::from(*id))) {
            self.last.insert(client, (message.order, payload.clone()));
            self.changed.push(client);
        }
        self.clock.to_le_bytes().to_vec()
    }

    /// Waits for the client's first news.
    fn poll(&self, client: ClientId, _: &[u8]) -> Polled {
        let Some((order, request)) = self.last.get(&client) else { return Polled::NotYet };
        Polled::Ready { bytes: request.to_vec(), mark: order.0 }
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        vec![encode(&(self.clock, &self.last)).into()]
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        (self.clock, self.last) = decode(chunks.first().ok_or(Malformed)?)?;
        Ok(())
    }

    fn advance(&mut self, micros: u64) {
        self.clock += micros;
    }

    fn take_clients_with_news(&mut self) -> Vec<ClientId> {
        std::mem::take(&mut self.changed)
    }

    fn news(&self, client: ClientId) -> OrderNumber {
        self.last.get(&client).map_or(OrderNumber(0), |(order, _)| *order)
    }

    fn news_preview(&self, client: ClientId) -> Vec<u8> {
        self.last.get(&client).map_or(Vec::new(), |(_, payload)| payload.to_vec())
    }

    fn order_is_public(&self) -> bool {
        false
    }
}
