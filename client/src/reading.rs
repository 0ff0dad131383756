//! The client's calls for reads that skip the ordering protocol.
//!
//! An ordered read costs a proposal and votes. A *query* takes one round trip: each server answers
//! from its present state, and the background task compares the answers (Q1, Q3). A query can fail,
//! for example if a server lags or lies. [`Client::read`] then orders the read, so that its result
//! is always linearizable. [`Client::query`] leaves that step to its caller.
//!
//! `docs/internals/protocol` has the rules that labels such as Q3 name, and a glossary.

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
        // The background task gives the default id to a read that was not ordered.
        Read { order, id: (id != OrderId::default()).then_some(id), bytes }
    }
}

impl Client {
    /// Like [`Self::invoke`], for a request that changes nothing. It takes one round trip if all
    /// servers [answer it](crate::application::Application::query), and is ordered otherwise.
    /// Either way it is linearizable, and keeps its place among this client's requests and reads.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn read(&self, payload: Vec<u8>) -> Result<Read, ClientError> {
        let (mut request, pending) = self.prepare(payload)?;
        // The query takes the payload. The emptied request goes along, so that the read has its
        // deadline and its channel if it must be ordered after all.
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
        // If the payload is too large, or the client has stopped, `answer` is dropped and the
        // result is `None`.
        if payload.len() <= self.config.max_payload_bytes {
            let _ = self.commands.send(Command::Read(payload, freshness, Reader::Query(answer)));
        }
        async { result.await.ok() }
    }
}
