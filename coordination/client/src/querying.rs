//! Queries for callers that need no order among their calls, such as a server for many programs.
//! A read goes in. Its result comes out, or nothing if it must be ordered.

use client::Freshness;
use coordination::{QueryReply, StaleQuery, StaleRead};

use crate::{Batch, Request, Space, SpaceRequest};

impl Space {
    /// Tries to answer a request that [only reads](SpaceRequest::only_reads) without ordering it.
    /// The result is linearizable, but may pass this connection's unanswered requests. If there is
    /// none, send the request with [`Coordination::request`](crate::Coordination::request).
    pub async fn query(&self, request: &SpaceRequest) -> Option<QueryReply> {
        let transport = &self.driver().transport;
        let mut payload = Request::Space(self.name().into(), request.clone()).encode();
        if transport.marks() {
            Request::mark(&mut payload);
        }
        let result = transport.query(payload, Freshness::Current).await?;
        // Ordering tries again with more room.
        (!transport.might_fit_marked(&result.reply)).then_some(result)
    }

    /// Like [`Self::query`], but the result may be of any age. It needs only `f + 1` servers.
    pub async fn query_any_age(&self, batch: Batch) -> Option<QueryReply> {
        self.query_stale(StaleRead::Batch(batch)).await
    }

    /// Sends the query at once.
    pub(crate) fn query_stale(
        &self,
        read: StaleRead,
    ) -> impl Future<Output = Option<QueryReply>> + Send + Sync + use<> {
        let transport = &self.driver().transport;
        let query = StaleQuery { space: self.name().into(), is_marked: transport.marks(), read };
        transport.query(query.encode(), Freshness::Any)
    }
}
