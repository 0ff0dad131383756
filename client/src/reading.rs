//! Reads without ordering. Payloads go in, and the results of the application's `query` come out.

use protocol::queries::Freshness;
use shared_registers::ids::{OrderId, OrderNumber};
use tokio::sync::oneshot;

use crate::driver::{Command, Reader};
use crate::{Client, ClientError, Reply};

/// The result of [`Client::read`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Read {
    /// The result reflects at least the requests up to this order number.
    pub order: OrderNumber,
    /// The id under which the read was ordered, or `None` if it was a query.
    pub id: Option<OrderId>,
    /// What the application's `query` gave, or its `execute` if the read was ordered.
    pub bytes: Vec<u8>,
}

impl From<Reply> for Read {
    fn from(Reply { order, id, bytes }: Reply) -> Read {
        Read { order, id: (id != OrderId::default()).then_some(id), bytes }
    }
}

impl Client {
    /// Like [`Self::invoke`], for a request that changes nothing. It takes one round trip if all
    /// servers [answer it](crate::Application::query), and is ordered otherwise. Either way it is
    /// linearizable, and keeps its place among this client's requests and reads.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn read(&self, payload: Vec<u8>) -> Result<Read, ClientError> {
        let (mut request, pending) = self.prepare(payload)?;
        let payload = std::mem::take(&mut request.payload);
        let read = Command::Read(payload, Freshness::InOrder, Reader::InOrder(request));
        self.commands.send(read).map_err(|_| ClientError::Closed)?;
        pending.await.map(Read::from)
    }

    /// Sends a query now, and never orders it. The result is `None` if that would be necessary.
    /// The query may pass this client's requests, so [`Freshness::InOrder`] counts as `Current`.
    pub fn query(
        &self,
        payload: Vec<u8>,
        freshness: Freshness,
    ) -> impl Future<Output = Option<Vec<u8>>> + Send + Sync + use<> {
        let freshness = if freshness == Freshness::Any { freshness } else { Freshness::Current };
        let (answer, result) = oneshot::channel();
        // Otherwise, or if the client has stopped, `answer` is dropped.
        if payload.len() <= self.config.max_payload_bytes {
            let _ = self.commands.send(Command::Read(payload, freshness, Reader::Query(answer)));
        }
        async { result.await.ok() }
    }
}
