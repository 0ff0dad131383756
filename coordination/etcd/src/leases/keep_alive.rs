//! A stream of renewals goes in, and their answers come out in the same order.
//!
//! The renewals that have arrived together are a *group*. They share one check of the caller.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;

use coordination_client::Error;
use coordination_client::calls::LeaseId;
use coordination_client::limits::LEASES_PER_BUNDLE;
use coordination_client::raw::Reply;
use futures_util::{StreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::bundling::Joined;
use super::slow_grants::early_replies;
use super::{not_own, renewed};
use crate::auth::Freeze;
use crate::budget::Held;
use crate::context::Context;
use crate::errors::{Messages, Result, failed};
use crate::limits::{
    RENEWAL_BYTES, RENEWAL_CHECK_INTERVAL, RENEWAL_GROUP_BYTES, RENEWAL_PATIENCE,
    RENEWALS_PER_STREAM,
};
use crate::messages::{LeaseNumber, LeaseResponse};

struct Call {
    context: Context,
    /// Each unanswered renewal has a permit.
    window: Arc<Semaphore>,
    /// The caller will send no more.
    is_complete: AtomicBool,
    /// That of the last answer. Bundles can pass each other, but this must not fall.
    revision: AtomicU64,
}

struct Group {
    ids: Vec<LeaseId>,
    /// What ends the stream after these.
    error: Option<Status>,
    room: (Option<OwnedSemaphorePermit>, Held),
}

pub(crate) fn keep_alive(
    context: Context,
    requests: Messages<LeaseNumber>,
) -> Messages<LeaseResponse> {
    let call = Arc::new(Call {
        context,
        window: Arc::new(Semaphore::new(RENEWALS_PER_STREAM as usize)),
        is_complete: AtomicBool::new(false),
        revision: AtomicU64::new(0),
    });
    let ending = call.clone();
    let end = stream::poll_fn(move |_| {
        ending.is_complete.store(true, Ordering::Relaxed);
        Poll::Ready(None)
    });
    let ids = requests.map(|request| not_own(request?.id)).chain(end);
    let admitting = call.clone();
    let groups = ids.ready_chunks(LEASES_PER_BUNDLE).then(move |ids| admitting.clone().admit(ids));
    let answers = groups.map(move |group| call.clone().answer(group));
    answers.buffered(RENEWALS_PER_STREAM as usize).flatten().boxed()
}

impl Call {
    /// Waits for room. While the budget is used up, the stream has one group at a time.
    async fn admit(self: Arc<Self>, requests: Vec<Result<LeaseId>>) -> Group {
        let mut ids = Vec::with_capacity(requests.len());
        let error = requests.into_iter().try_for_each(|id| id.map(|id| ids.push(id))).err();
        let budget = &self.context.front.budget.streams;
        let bytes = RENEWAL_GROUP_BYTES + RENEWAL_BYTES * ids.len();
        let held = budget.try_reserve(bytes);
        let permits = if held.is_some() { ids.len() as u32 } else { RENEWALS_PER_STREAM };
        let permit = self.window.clone().acquire_many_owned(permits).await.ok();
        Group { ids, error, room: (permit, held.unwrap_or_else(|| budget.charge(bytes))) }
    }

    async fn answer(self: Arc<Self>, group: Group) -> Messages<LeaseResponse> {
        let Group { ids, error, room } = group;
        let replies = match self.renew(&ids).await {
            Ok(replies) => replies,
            Err(error) => return stream::once(ready(Err(error))).boxed(),
        };
        let answers = ids.into_iter().zip(replies).map(move |(id, mut reply)| {
            let _kept_until_the_last_answer = &room;
            let last = self.revision.fetch_max(reply.revision, Ordering::Relaxed);
            reply.revision = reply.revision.max(last);
            renewed(&self.context.front, id, reply)
        });
        stream::iter(answers.chain(error.map(Err))).boxed()
    }

    async fn renew(&self, ids: &[LeaseId]) -> Result<Vec<Reply>> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let context = &self.context;
        let sent = Instant::now();
        let is_busy = self.window.available_permits() + 1 < RENEWALS_PER_STREAM as usize;
        let follows_slow_grants = context.front.renewals.slow_grants.on_renewals(ids, sent);
        let mut freeze = Freeze::none();
        loop {
            let mut joined = context.front.renewals.bundling.join(context, ids, is_busy).await?;
            let replies = tokio::select! {
                biased;
                replies = self.await_replies(&mut joined, sent) => {
                    replies.inspect(|_| context.permit().outlast_key(&joined.loaded))
                }
                replies = early_replies(context, ids, sent), if follows_slow_grants => Ok(replies),
            };
            match replies {
                Err(Error::OldPolicy) => {
                    Box::pin(context.reload(&joined.loaded, Instant::now(), &mut freeze)).await?
                }
                replies => return replies.map_err(failed),
            }
        }
    }

    /// An open stream outlasts slow writes, because all its leases depend on it. A caller that has
    /// sent its last renewal waits as for any other call.
    async fn await_replies(&self, joined: &mut Joined, sent: Instant) -> Result<Vec<Reply>, Error> {
        let mut replies = pin!(joined.replies());
        while !self.is_complete.load(Ordering::Relaxed) && sent.elapsed() < RENEWAL_PATIENCE {
            if let Ok(replies) = timeout(RENEWAL_CHECK_INTERVAL, &mut replies).await {
                return replies;
            }
        }
        Box::pin(self.context.await_answer(sent, replies)).await
    }
}
