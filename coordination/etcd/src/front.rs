//! What all calls share. Requests to the space go in, and replies or etcd's errors come out.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use coordination_client::limits::CHANGE_COST_BYTES;
use coordination_client::{
    Answer, Batch, BatchOutcome, Compaction, Coordination, LimitsInfo, Measure, Operation, Outcome,
    Refusal, Reply, Request, Revision, Space, SpaceInfo, SpaceRequest,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::errors::{NO_QUORUM, Result, STOPPED, TIMED_OUT, UNEXPECTED, failed, refused};
use crate::limits::{
    LIMITS_INTERVAL, PROBE_INTERVAL, REQUEST_TIMEOUT, RETRY_PAUSE, UNSEEN_BYTES_PER_WRITE,
};
use crate::messages::{Header, HeaderResponse};
use crate::watch::Hub;
use crate::{Options, locked};

/// Clients only need a term that never falls, at any front end.
pub(crate) const RAFT_TERM: u64 = 1;

pub(crate) struct Front {
    pub(crate) options: Options,
    pub(crate) space: Space,
    pub(crate) hub: Hub,
    pub(crate) member_id: u64,
    /// Set when the front end stops. It then waits for all who hold a receiver.
    pub(crate) stopping: watch::Sender<bool>,
    cluster_id: u64,
    /// Whether the cluster is known to have the large limits. It keeps them for good.
    large_limits: AtomicBool,
    last_reply: Mutex<Instant>,
    /// False from when a request has timed out without any reply meanwhile, until the next reply.
    quorum: watch::Sender<bool>,
}

impl Front {
    pub(crate) fn new(service: &Coordination, options: Options) -> Front {
        let id = |of: &[u8]| {
            let hash = blake3::hash(&[&options.cluster_id, options.space.as_bytes(), of].concat());
            // Some clients keep ids in signed integers.
            (u64::from_le_bytes(std::array::from_fn(|i| hash.as_bytes()[i])) >> 1).max(1)
        };
        let space = service.space_unchecked(&options.space);
        Front {
            cluster_id: id(&[]),
            member_id: id(&service.client_id().to_be_bytes()),
            hub: Hub::new(),
            stopping: watch::Sender::new(false),
            large_limits: AtomicBool::new(false),
            last_reply: Mutex::new(Instant::now()),
            quorum: watch::Sender::new(true),
            space,
            options,
        }
    }

    pub(crate) fn header(&self, revision: Revision) -> Option<Header> {
        let Front { cluster_id, member_id, .. } = *self;
        Some(Header { cluster_id, member_id, revision: revision as i64, raft_term: RAFT_TERM })
    }

    pub(crate) fn done(&self, revision: Revision) -> HeaderResponse {
        HeaderResponse { header: self.header(revision) }
    }

    /// Orders a request. The service's refusal is in the reply.
    pub(crate) async fn request(&self, request: SpaceRequest) -> Result<Reply> {
        let sent = Instant::now();
        let writes = match &request {
            SpaceRequest::Batch(batch) if !self.has_large_limits() && self.hub.follows() => {
                written_bytes(batch)
            }
            _ => 0,
        };
        let credit = if writes > 0 { self.hub.pace(writes).await } else { None };
        let request = Request::Space(self.space.name().into(), request);
        let time_left = REQUEST_TIMEOUT.saturating_sub(sent.elapsed());
        let reply = self.space.coordination().request_within(request, time_left).await;
        let mut last_reply = locked(&self.last_reply);
        let quorum = match &reply {
            Ok(reply) => {
                self.hub.await_write(reply.revision, credit);
                *last_reply = Instant::now();
                true
            }
            Err(_) if *last_reply <= sent && sent.elapsed() >= REQUEST_TIMEOUT => false,
            Err(_) => self.has_quorum(),
        };
        self.quorum.send_if_modified(|had| std::mem::replace(had, quorum) != quorum);
        reply.map_err(failed)
    }

    pub(crate) async fn ask(&self, request: SpaceRequest) -> Result<(Revision, Answer)> {
        let reply = self.request(request).await?;
        Ok((reply.revision, reply.answer.map_err(refused)?))
    }

    pub(crate) async fn batch(&self, batch: Batch) -> Result<(Revision, BatchOutcome)> {
        batch_outcome(self.request(SpaceRequest::Batch(batch)).await?)
    }

    /// Runs a batch of one operation.
    pub(crate) async fn single(&self, batch: Batch) -> Result<(Revision, Outcome)> {
        let (revision, mut outcome) = self.batch(batch).await?;
        Ok((revision, outcome.outcomes.pop().ok_or(UNEXPECTED)?))
    }

    pub(crate) async fn info(&self) -> Result<SpaceInfo> {
        let (_, Answer::Space(info)) = self.ask(SpaceRequest::Show).await? else {
            return Err(UNEXPECTED.into());
        };
        Ok(info)
    }

    /// The limits of the space, if the cluster has the large ones. Once this has returned them, the
    /// connection gets large replies.
    pub(crate) async fn limits(&self) -> Result<Option<LimitsInfo>> {
        let limits = timeout(REQUEST_TIMEOUT, self.space.limits()).await.map_err(|_| TIMED_OUT)?;
        let limits = limits.map_err(failed)?;
        if limits.is_some()
            && !self.large_limits.swap(true, Ordering::Relaxed)
            && !self.space.coordination().has_large_replies()
        {
            (self.options.warn)(
                "the cluster has the large limits, but max_payload_bytes in this client's \
                 cluster.toml is too low for them; copy the servers' value and restart",
            );
        }
        Ok(limits)
    }

    fn has_large_limits(&self) -> bool {
        self.large_limits.load(Ordering::Relaxed)
    }

    /// Returns once the cluster has the large limits. It can get them at any time.
    pub(crate) async fn await_large_limits(self: Arc<Self>) {
        while !matches!(persist(|| self.limits()).await, Ok(Some(_))) {
            sleep(LIMITS_INTERVAL).await;
        }
    }

    /// Whether the history has room for all entries, so that a write's old values can be read
    /// after it.
    pub(crate) async fn keeps_old_values(&self) -> Result<bool> {
        let (info, limits) = tokio::try_join!(self.info(), self.limits())?;
        // A change holds its key twice, and costs more than its entry.
        let needed = 2 * info.used_bytes + CHANGE_COST_BYTES * info.entries;
        let keeps = |it: LimitsInfo| {
            it.limits.compaction != Compaction::Revisions(0) && it.history_bytes >= needed
        };
        Ok(limits.is_some_and(keeps))
    }

    pub(crate) fn has_quorum(&self) -> bool {
        *self.quorum.borrow()
    }

    /// Waits until a stream or a waiting call has to end, and returns its error.
    pub(crate) async fn interrupted(self: Arc<Self>, needs_quorum: bool) -> Status {
        let lost = async { drop(self.quorum.subscribe().wait_for(|has| !has).await) };
        let mut stopping = self.stopping.subscribe();
        tokio::select! {
            () = lost, if needs_quorum => NO_QUORUM.into(),
            _ = stopping.wait_for(|stops| *stops) => STOPPED.into(),
        }
    }

    /// Finds out when the quorum is back, and when it is lost while calls need it. Never returns.
    pub(crate) async fn probe(self: Arc<Self>) {
        loop {
            sleep(if self.has_quorum() { PROBE_INTERVAL } else { RETRY_PAUSE }).await;
            let silent = locked(&self.last_reply).elapsed() >= PROBE_INTERVAL;
            if silent && (self.quorum.receiver_count() > 0 || !self.has_quorum()) {
                // `request` takes note of the result.
                let _ = self.info().await;
            }
        }
    }
}

/// Estimates what a batch adds to the history.
fn written_bytes(batch: &Batch) -> usize {
    let bytes = |operation: &Operation| match operation {
        Operation::Get(_) => 0,
        Operation::Delete(_) => UNSEEN_BYTES_PER_WRITE,
        Operation::Put(put) => {
            let value = put.content.as_ref().map_or(0, |content| content.value.len());
            UNSEEN_BYTES_PER_WRITE + put.key.as_bytes().len() + value
        }
        Operation::Batch(inner) => written_bytes(inner),
    };
    batch.then.iter().chain(&batch.otherwise).map(bytes).sum()
}

pub(crate) fn is_too_long(reply: &Reply) -> bool {
    matches!(reply.answer, Err(Refusal::TooLarge(Measure::Reply, _)))
}

pub(crate) fn batch_outcome(reply: Reply) -> Result<(Revision, BatchOutcome)> {
    match reply.answer.map_err(refused)? {
        Answer::Batch(outcome) => Ok((reply.revision, outcome)),
        _ => Err(UNEXPECTED.into()),
    }
}

/// Repeats a call for as long as it times out. It must be safe to repeat.
pub(crate) async fn persist<T, F: Future<Output = Result<T>>>(call: impl Fn() -> F) -> Result<T> {
    loop {
        match call().await {
            Err(error) if TIMED_OUT.is(&error) => sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}
