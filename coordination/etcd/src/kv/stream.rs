//! `RangeStream`: the answer of `Range` in chunks, so that nobody has to hold all of it.
//!
//! A task reads the range, and waits for a slow caller only between pages, where it has no turn.

use std::future::ready;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::mpsc;
use tonic::Status;

use super::pages::kv_bytes;
use super::{check, read_range};
use crate::context::Context;
use crate::errors::{Messages, Result, STOPPED};
use crate::limits::CHUNK_BYTES;
use crate::messages::{
    KeyValue, RangeRequest, RangeResponse, RangeStreamResponse, sort_order, sort_target,
};

/// The sending end of a stream. As in etcd, only the last chunk has the header, `more` and `count`.
/// No other chunk is empty, because Kubernetes rejects that.
pub(super) struct Chunks(mpsc::Sender<Result<RangeResponse>>);

impl Chunks {
    /// Sends entries that are not the last ones.
    pub(super) async fn send(&self, kvs: Vec<KeyValue>) -> Result<()> {
        for kvs in split(kvs) {
            self.send_one(Ok(RangeResponse { kvs, ..RangeResponse::default() })).await?;
        }
        Ok(())
    }

    /// Returns once the stream has taken the chunk, which then counts among the unsent answers.
    async fn send_one(&self, chunk: Result<RangeResponse>) -> Result<()> {
        self.0.send(chunk).await.map_err(|_| STOPPED)?;
        self.0.reserve().await.map(drop).map_err(|_| STOPPED.into())
    }

    async fn send_range(&self, context: &Context, request: &RangeRequest) -> Result<()> {
        // In any other order, the last page may have the first entry.
        let early = (request.sort_target == sort_target::KEY).then_some(self);
        let mut last = read_range(context, request, early).await?;
        let _held = context.front.budget.bulk.charge(last.kvs.iter().map(kv_bytes).sum());
        let mut parts = split(std::mem::take(&mut last.kvs));
        last.kvs = parts.pop().unwrap_or_default();
        for kvs in parts {
            self.send(kvs).await?;
        }
        self.send_one(Ok(last)).await
    }
}

/// Divides entries into parts of at most [`CHUNK_BYTES`]. No part is empty.
fn split(kvs: Vec<KeyValue>) -> Vec<Vec<KeyValue>> {
    let mut parts: Vec<Vec<KeyValue>> = Vec::new();
    let mut bytes = 0;
    for kv in kvs {
        bytes += kv_bytes(&kv);
        match parts.last_mut() {
            Some(part) if bytes <= CHUNK_BYTES => part.push(kv),
            _ => {
                bytes = kv_bytes(&kv);
                parts.push(vec![kv]);
            }
        }
    }
    parts
}

/// Starts to read a range. Dropping the stream ends the read.
pub(super) fn read_chunks(context: Context, request: RangeRequest) -> Messages<RangeResponse> {
    let (sender, mut receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let chunks = Chunks(sender);
        let result = tokio::select! {
            result = chunks.send_range(&context, &request) => result,
            () = chunks.0.closed() => return,
        };
        if let Err(error) = result {
            let _ = chunks.send_one(Err(error)).await;
        }
    });
    stream::poll_fn(move |task| receiver.poll_recv(task)).boxed()
}

pub(crate) async fn range_stream(
    context: Context,
    request: RangeRequest,
) -> Result<Messages<RangeStreamResponse>> {
    check::range(&request)?;
    let order = (request.sort_order, request.sort_target);
    if !matches!(order, (sort_order::NONE, _) | (sort_order::ASCEND, sort_target::KEY)) {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }
    if request.filters() {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    let mut chunks = read_chunks(context, request);
    // A refusal comes before the stream begins.
    let first = chunks.try_next().await?.ok_or(STOPPED)?;
    let all = stream::once(ready(Ok(first))).chain(chunks);
    Ok(all.map_ok(|chunk| RangeStreamResponse { range_response: Some(chunk) }).boxed())
}
