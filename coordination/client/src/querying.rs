//! Queries for callers that need no order among their calls, such as a server for many programs.
//! A read goes in. Its result comes out, or nothing if it must be ordered.
//!
//! Whatever is wrong with a key or a value also gives nothing. The ordered request then names it.

use client::Freshness;
use coordination::encryption::tests_of_values;
use coordination::{Objection, QueryReply, StaleQuery, StaleRead};

use crate::plain_spaces::has_value;
use crate::transport::Place;
use crate::{Batch, Get, LeaseId, Reply, Request, Result, Space, SpaceRequest};

impl Space {
    /// Orders a request, also a read. It keeps no order with this connection's other requests, and
    /// a batch may have [`WIDE_OPERATIONS`](crate::limits::WIDE_OPERATIONS)
    /// and [`LONG_BATCH_STEPS`](crate::limits::LONG_BATCH_STEPS).
    /// Otherwise it is like [`Coordination::request`](crate::Coordination::request).
    pub async fn request(&self, request: SpaceRequest) -> Result<Reply> {
        Ok(self.exchange(self.prepare(request, Place::Any)?).await?.reply)
    }

    /// Tries to answer a request that [only reads](SpaceRequest::only_reads) without ordering it.
    /// The result is linearizable, but may pass this connection's unanswered requests. If there is
    /// none, send the request with [`Self::request`].
    ///
    /// The values of a page may share their memory. Copy one that you keep longer than the others.
    pub async fn query(&self, request: &SpaceRequest) -> Option<QueryReply> {
        let transport = &self.driver().transport;
        let encode = |request| {
            let mut payload = Request::Space(self.name().into(), request).encode();
            if transport.takes_large_replies {
                Request::mark(&mut payload);
            }
            payload
        };
        self.ask_query(request.clone(), encode, Freshness::Current).await
    }

    /// Like [`Self::query`], but the result may be of any age. It needs only `f + 1` servers.
    pub async fn query_any_age(&self, batch: Batch) -> Option<QueryReply> {
        let encode = |_| self.stale_query(StaleRead::Batch(batch.clone()));
        self.ask_query(SpaceRequest::Batch(batch.clone()), encode, Freshness::Any).await
    }

    /// L5: looks for a lease that this caller may renew. The result is linearizable, and is never
    /// ordered. See `StaleRead::Lease`.
    pub async fn query_lease(&self, number: LeaseId) -> Option<QueryReply> {
        let encode = |_| self.stale_query(StaleRead::Lease(number));
        // Like the answer to `Show`, its answer has nothing to decrypt.
        self.ask_query(SpaceRequest::Show, encode, Freshness::Current).await
    }

    /// Sends a query about the pages of `get` at once.
    pub(crate) fn query_pages(&self, get: Get, read: StaleRead) -> Queried {
        let query = self.stale_query(read);
        self.ask_query(SpaceRequest::Batch(Batch::default().then(get)), |_| query, Freshness::Any)
    }

    fn stale_query(&self, read: StaleRead) -> Vec<u8> {
        let is_marked = self.driver().transport.takes_large_replies;
        StaleQuery { space: self.name().into(), is_marked, read }.encode()
    }

    /// Sends what `encode` makes of a request at once, and opens the result as its answer.
    fn ask_query(
        &self,
        mut request: SpaceRequest,
        encode: impl FnOnce(SpaceRequest) -> Vec<u8>,
        freshness: Freshness,
    ) -> Queried {
        let (payload, opening) = match self.pin() {
            Ok(None) if has_value(&request) && !self.takes_plain_values() => (None, None),
            Ok(None) => (Some(encode(request)), None),
            // Such a request would show a value.
            Ok(Some(_)) if !request.only_reads() || !tests_of_values(&mut request).is_empty() => {
                (None, None)
            }
            Ok(Some(key)) => (
                Some([self.envelope(&key), encode(request.clone())].concat()),
                Some((key, request)),
            ),
            Err(_) => (None, None),
        };
        let result = payload.map(|payload| self.driver().transport.query(payload, freshness));
        Box::pin(async move {
            let bytes = result?.await?;
            let result = match &opening {
                Some((key, request)) => key.open_result(request, bytes)?,
                None => QueryReply::decode_shared(bytes)?,
            };
            match &result.reply.answer {
                Err(refusal) if Objection::of(refusal).is_some() => None,
                _ => Some(result),
            }
        })
    }
}

pub(crate) type Queried = std::pin::Pin<Box<dyn Future<Output = Option<QueryReply>> + Send + Sync>>;
