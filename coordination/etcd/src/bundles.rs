//! Reads of single keys that arrive together go in, and share one query.
//!
//! A query costs a message to and from each server, whatever it reads. A bundle is closed before
//! its query is sent, so no read joins an open query (Q1).

use std::sync::{Arc, Mutex, Weak};

use coordination_client::batch::{BatchOutcome, Get, Operation, Outcome};
use coordination_client::raw::{Answer, QueryReply, Reply, SpaceRequest};
use coordination_client::{Batch, Range};
use tokio::sync::oneshot;
use tokio::task::yield_now;

use crate::admission::Slot;
use crate::auth::Loaded;
use crate::context::Context;
use crate::limits::{BUNDLED_KEY_BYTES, BUNDLED_READS};
use crate::locked;
use crate::stages::{Stage, Wait};

/// Its first read owns it. If that gives up, the others ask by themselves.
struct Bundle {
    /// The policy that allows all its reads.
    loaded: Arc<Loaded>,
    is_serializable: bool,
    /// The other reads. `None` once it is closed.
    joined: Mutex<Option<Vec<Joined>>>,
}

/// A read, its caller, and that caller's wait in the queue, which ends when the bundle is closed.
type Joined = (Get, oneshot::Sender<Option<QueryReply>>, Option<Wait>);

/// The bundles that take further reads, if any: linearizable ones, and serializable ones.
#[derive(Default)]
pub(crate) struct Bundles([Mutex<Weak<Bundle>>; 2]);

/// The read of a batch that may go into a bundle.
fn bundled(batch: &Batch) -> Option<&Get> {
    let [Operation::Get(get @ Get { range: Range::Key(key), .. })] = &batch.then[..] else {
        return None;
    };
    let is_plain = batch.tests.is_empty() && get.revision.is_none();
    (is_plain && key.as_bytes().len() <= BUNDLED_KEY_BYTES).then_some(get)
}

async fn query(loaded: &Loaded, batch: Batch, is_serializable: bool) -> Option<QueryReply> {
    match is_serializable {
        true => loaded.space.query_any_age(batch).await,
        false => loaded.space.query(&SpaceRequest::Batch(batch)).await,
    }
}

impl Bundles {
    /// The result is that of a query with only this batch. It waits while too many are open.
    pub(crate) async fn query(
        &self,
        context: &Context,
        loaded: &Arc<Loaded>,
        batch: &Batch,
        is_serializable: bool,
    ) -> Option<QueryReply> {
        if let Some(get) = bundled(batch) {
            let shared = match self.join(context, loaded, get, is_serializable) {
                Ok(answer) => answer.await.ok(),
                Err(own) => own.lead(context, get).await,
            };
            if let Some(result) = shared {
                return result;
            }
        }
        let turn = context.front.admission.take(context.queues(), Slot::Query, 1);
        let _permit = context.wait_in_queue(turn).await;
        query(loaded, batch.clone(), is_serializable).await
    }

    /// Opens a new bundle if none takes the read.
    fn join(
        &self,
        context: &Context,
        loaded: &Arc<Loaded>,
        get: &Get,
        is_serializable: bool,
    ) -> Result<oneshot::Receiver<Option<QueryReply>>, Arc<Bundle>> {
        let open = &mut *locked(&self.0[usize::from(is_serializable)]);
        if let Some(bundle) = open.upgrade().filter(|it| Arc::ptr_eq(&it.loaded, loaded))
            && let Some(joined) = locked(&bundle.joined).as_mut()
            && joined.len() + 1 < BUNDLED_READS
        {
            let (sender, receiver) = oneshot::channel();
            joined.push((get.clone(), sender, context.enter(Stage::Queue)));
            return Ok(receiver);
        }
        let joined = Mutex::new(Some(Vec::new()));
        let own = Arc::new(Bundle { loaded: loaded.clone(), is_serializable, joined });
        *open = Arc::downgrade(&own);
        Err(own)
    }
}

impl Bundle {
    /// Sends the query, and hands out its results. `None` if each read has to ask by itself.
    async fn lead(&self, context: &Context, get: &Get) -> Option<Option<QueryReply>> {
        yield_now().await;
        // It holds the reads of other connections, so it does not wait behind those of its own.
        let turn = context.front.admission.take(&context.front.own_queues, Slot::Query, 1);
        let _permit = context.wait_in_queue(turn).await;
        let joined = locked(&self.joined).take()?;
        let (others, senders): (Vec<_>, Vec<_>) =
            joined.into_iter().map(|(get, sender, _wait)| (get, sender)).unzip();
        let all = [get.clone()].into_iter().chain(others).map(Operation::from).collect();
        let batch = Batch { then: all, ..Batch::default() };
        let result = query(&self.loaded, batch, self.is_serializable).await;
        if senders.is_empty() {
            return Some(result);
        }
        // Q8: servers decline the whole query if they would refuse one of its reads.
        if result.is_none() && self.is_serializable {
            return None;
        }
        let Some(result) = result else {
            senders.into_iter().for_each(|sender| drop(sender.send(None)));
            return Some(None);
        };
        let mut results = split(result)?;
        let own = results.next()?;
        senders.into_iter().zip(results).for_each(|(sender, it)| drop(sender.send(Some(it))));
        Some(Some(own))
    }
}

/// One result for each read. `None` if one of them is refused, or did not fit the reply.
fn split(result: QueryReply) -> Option<impl Iterator<Item = QueryReply>> {
    let QueryReply { reply: Reply { revision, news, next_expiry_us, answer }, limits, space } =
        result;
    let Ok(Answer::Batch(BatchOutcome { passed, outcomes })) = answer else { return None };
    let is_whole = |it: &Outcome| matches!(it, Outcome::Get(it) if it.next.is_none() && it.uncounted.is_none());
    let single = move |outcome| {
        let answer = Ok(Answer::Batch(BatchOutcome { passed, outcomes: vec![outcome] }));
        QueryReply { reply: Reply { revision, news, next_expiry_us, answer }, limits, space }
    };
    outcomes.iter().all(is_whole).then(|| outcomes.into_iter().map(single))
}
