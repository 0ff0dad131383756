//! The services `Lock` and `Election`. A lock is an election without values.
//!
//! Each candidate has the key `NAME/LEASE`, and the oldest key leads. Clients build the same from
//! transactions and watches, so the two ways exclude each other.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use coordination_client::batch::{Compare, LeaseChange, Subject, Test};
use coordination_client::{Batch, Delete, Key, Put, Revision, key};
use futures_util::{StreamExt, stream};
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Code, Status};

use crate::auth::needs;
use crate::context::Context;
use crate::errors::{
    LEASE_NOT_FOUND, Messages, NO_LEADER, NO_LEADER_KEY, NOT_LEADER, Result, SESSION_EXPIRED,
    STOPPED, UNEXPECTED, require,
};
use crate::front::{Front, persist};
use crate::kv::{self, revision_of};
use crate::leases;
use crate::messages::*;
use crate::watch::Watches;

/// The lease of a candidate that brings none, in seconds.
const DEFAULT_TTL: i64 = 60;
/// A candidate with at most this many ahead of it follows all deletions in its queue.
const NEAR_THE_FRONT: usize = 8;

/// The read of all candidates, oldest first.
pub(crate) fn candidates(name: &[u8]) -> RangeRequest {
    let [key, range_end] = [b"/", b"0"].map(|last| [name, last].concat().into());
    RangeRequest { key, range_end, sort_target: sort_target::CREATE, ..RangeRequest::default() }
}

/// A key in the queue. Dropping it deletes the key, unless it is to stay.
struct Candidate {
    front: Arc<Front>,
    key: Key,
    /// When this call wrote the key. A later call with the same lease writes it again, so that a
    /// delayed deletion cannot take the lock from that call.
    written: Revision,
    /// The call's place among all calls, which bounds the deletions too. `None` if the key stays.
    to_delete: Option<Arc<OwnedSemaphorePermit>>,
}

impl Drop for Candidate {
    fn drop(&mut self) {
        let Some(place) = self.to_delete.take() else { return };
        let unchanged = Test::new(&self.key, Compare::Equal, Subject::Changed(self.written));
        let delete = Batch::default().when(unchanged).then(Delete::new(&self.key));
        // The key must go even if the caller has lost its right to it.
        let context = Context::own_work(self.front.clone());
        let unfinished = self.front.stopping.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                // If this is refused, the key ends with its lease.
                _ = persist(|| context.batch(delete.clone())) => {}
                // The key then keeps its place for the caller, who repeats the call elsewhere.
                () = context.front.key_refusal() => {}
            }
            drop((place, unfinished));
        });
    }
}

/// The read of the first candidate alone.
fn oldest(queue: RangeRequest) -> RangeRequest {
    RangeRequest { limit: 1, ..queue }
}

/// The read of the last candidates: one, those that decide whether it is near the front, and one
/// more.
fn newest(queue: RangeRequest) -> RangeRequest {
    RangeRequest { sort_order: sort_order::DESCEND, limit: NEAR_THE_FRONT as i64 + 2, ..queue }
}

fn key_only(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() }
}

/// A candidate that is in the queue.
struct Entered {
    candidate: Candidate,
    /// The revision that created its key.
    rev: i64,
    /// Its key and the nearest ones ahead, if those were read with the write.
    nearest: Option<RangeResponse>,
}

/// Writes a candidate's key. A new key is the last in the queue, so the newest keys show its place.
/// Of a key that exists, this finds out only whether it leads.
async fn enter(
    context: Context,
    place: Arc<OwnedSemaphorePermit>,
    put: PutRequest,
    read: RangeRequest,
) -> Result<Entered> {
    let key = put.key.clone();
    let range =
        |it: RangeRequest| RequestOp { request_range: Some(it.into()), ..Default::default() };
    let put = RequestOp { request_put: Some(put.into()), ..RequestOp::default() };
    let own_and_oldest = vec![range(key_only(&key)), range(oldest(read.clone()))];
    let is_new = Comparison {
        key: key.clone(),
        target: compare_target::CREATE,
        result: compare_result::EQUAL,
        ..Comparison::default()
    };
    let request = TxnRequest {
        compare: vec![is_new],
        success: vec![put.clone(), range(newest(read))],
        failure: [vec![put], own_and_oldest.clone()].concat(),
    };
    let done = match kv::txn(&context, request).await {
        Err(error) if LEASE_NOT_FOUND.is(&error) => Err(Status::unknown(error.message()))?,
        // The key is written, and only the answer is lost.
        Err(error) if error.code() == Code::Unknown => {
            let again = TxnRequest { success: own_and_oldest, ..TxnRequest::default() };
            persist(|| kv::txn(&context, again.clone())).await?
        }
        done => done?,
    };
    let mut ranges = done.responses.into_iter().filter_map(|op| op.response_range);
    let (with_own, first) = (ranges.next().ok_or(UNEXPECTED)?, ranges.next());
    let own = with_own.kvs.iter().find(|kv| kv.key == key).ok_or(SESSION_EXPIRED)?;
    let leads = first.as_ref().is_some_and(|it| it.kvs.first().is_some_and(|kv| kv.key == key));
    let led_before = leads && own.version > 1;
    let (rev, written) = (own.create_revision, own.mod_revision as Revision);
    let to_delete = (!led_before).then_some(place);
    let candidate = Candidate { front: context.front, key: key![&key[..]], written, to_delete };
    Ok(Entered { candidate, rev, nearest: (first.is_none() || leads).then_some(with_own) })
}

pub(crate) async fn campaign(
    context: &Context,
    place: Arc<OwnedSemaphorePermit>,
    CampaignRequest { name, mut lease, value }: CampaignRequest,
) -> Result<CampaignResponse> {
    context.grant().await?;
    if lease == 0 {
        lease = leases::grant(context, LeaseGrantRequest { ttl: DEFAULT_TTL, id: 0 }).await?.id;
    }
    let suffix = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
    let key = Bytes::from([&name, suffix.as_bytes()].concat());
    let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
    let read = RangeRequest { keys_only: true, ..candidates(&name) };
    let context = context.with_need(needs::candidate(&read, &key));
    // The task finishes even if the caller gives up meanwhile, and then drops the candidate.
    let entered = tokio::spawn(enter(context.clone(), place, put, read.clone()));
    let Entered { mut candidate, rev, nearest } = entered.await.map_err(|_| STOPPED)??;
    let revision =
        context.wait_on_purpose(await_lead(&context, &read, (&key, rev), nearest)).await?;
    candidate.to_delete = None;
    let leader = Some(LeaderKey { name, key, rev, lease });
    Ok(CampaignResponse { header: context.front.header(revision), leader })
}

/// Returns a revision at which the key that was created at `rev` leads.
async fn await_lead(
    context: &Context,
    read: &RangeRequest,
    (key, rev): (&Bytes, i64),
    mut known: Option<RangeResponse>,
) -> Result<Revision> {
    loop {
        let RangeResponse { header, mut kvs, more, .. } = match known.take() {
            Some(nearest) => nearest,
            None => read_nearest(context, read, rev).await?,
        };
        require(kvs.iter().any(|kv| kv.key == key && kv.create_revision == rev), SESSION_EXPIRED)?;
        let revision = revision_of(&header);
        kvs.retain(|kv| (kv.create_revision, &kv.key) < (rev, key));
        let ahead = Vec::from_iter(kvs.into_iter().map(|kv| kv.key));
        let Some(farthest) = ahead.get(NEAR_THE_FRONT).or(ahead.last()).cloned() else {
            return Ok(revision);
        };
        if !more && ahead.len() <= NEAR_THE_FRONT {
            if outlast(context, read, key, ahead, revision).await? {
                return confirm_claim(context, key, rev).await;
            }
        } else {
            // Further back, a candidate is woken by one deletion instead of by each.
            let mut deletions = Watches::new(context.clone());
            for (watch_id, key) in (0..).zip([farthest, key.clone()]) {
                let filters = vec![filter::NOPUT];
                let watch = WatchCreateRequest { key, watch_id, filters, ..Default::default() };
                deletions.add(context, watch, revision)?;
            }
            deletions.next().await;
        }
    }
}

/// Reads all keys that were created at `rev`, and the nearest ones ahead. If there are `more`, the
/// answer has at least one older key.
async fn read_nearest(context: &Context, queue: &RangeRequest, rev: i64) -> Result<RangeResponse> {
    let read = RangeRequest { max_create_revision: rev, ..newest(queue.clone()) };
    let found = persist(|| kv::range(context, read.clone())).await?;
    // A program's own transaction can create many keys of the queue at one revision.
    if found.more && found.kvs.iter().all(|kv| kv.create_revision == rev) {
        return persist(|| kv::range(context, RangeRequest { limit: 0, ..read.clone() })).await;
    }
    Ok(found)
}

/// N7: events may be of any age, so only a new read shows that the candidate's key still exists.
/// No older key can return, so the candidate then leads.
async fn confirm_claim(context: &Context, key: &Bytes, rev: i64) -> Result<Revision> {
    let found = persist(|| kv::range(context, key_only(key))).await?;
    require(found.kvs.first().is_some_and(|kv| kv.create_revision == rev), SESSION_EXPIRED)?;
    Ok(revision_of(&found.header))
}

/// Waits until the keys `ahead` are deleted. Returns `false` if the history is gone.
async fn outlast(
    context: &Context,
    queue: &RangeRequest,
    own: &[u8],
    mut ahead: Vec<Bytes>,
    revision: Revision,
) -> Result<bool> {
    let RangeRequest { key, range_end, .. } = queue.clone();
    let filters = vec![filter::NOPUT];
    let mut deletions = Watches::new(context.clone());
    let watch = WatchCreateRequest { key, range_end, filters, ..Default::default() };
    deletions.add(context, watch, revision)?;
    while !ahead.is_empty() {
        let answer = deletions.next().await;
        if answer.canceled {
            return Ok(false);
        }
        for event in &answer.events {
            require(event.key() != own, SESSION_EXPIRED)?;
            ahead.retain(|key| key != event.key());
        }
    }
    Ok(true)
}

pub(crate) async fn lock(
    context: &Context,
    place: Arc<OwnedSemaphorePermit>,
    LockRequest { name, lease }: LockRequest,
) -> Result<LockResponse> {
    let won =
        campaign(context, place, CampaignRequest { name, lease, value: Bytes::new() }).await?;
    Ok(LockResponse { header: won.header, key: won.leader.unwrap_or_default().key })
}

pub(crate) async fn unlock(context: &Context, request: UnlockRequest) -> Result<HeaderResponse> {
    let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    Ok(HeaderResponse { header: kv::delete(context, delete).await?.header })
}

/// The leader's key, and a batch that tests whether it is still there.
fn if_still(leader: Option<LeaderKey>) -> Result<(Key, Batch)> {
    let leader = leader.ok_or(NO_LEADER_KEY)?;
    let key = key![&leader.key[..]];
    let same = Test::new(&key, Compare::Equal, Subject::Created(leader.rev as Revision));
    Ok((key.clone(), Batch::default().when(same).when(Test::exists(key))))
}

pub(crate) async fn proclaim(
    context: &Context,
    request: ProclaimRequest,
) -> Result<HeaderResponse> {
    let (key, batch) = if_still(request.leader)?;
    let put = Put { lease: LeaseChange::Keep, ..Put::new(key, request.value) };
    let (revision, outcome) = context.batch(batch.then(put)).await?;
    require(outcome.passed, NOT_LEADER).map(|()| context.front.done(revision))
}

pub(crate) async fn resign(context: &Context, request: ResignRequest) -> Result<HeaderResponse> {
    let (key, batch) = if_still(request.leader)?;
    Ok(context.front.done(context.batch(batch.then(Delete::new(key))).await?.0))
}

pub(crate) async fn leader(context: &Context, request: LeaderRequest) -> Result<LeaderResponse> {
    let read = oldest(candidates(&request.name));
    let RangeResponse { header, kvs, .. } = kv::range(context, read).await?;
    Ok(LeaderResponse { header, kv: Some(kvs.into_iter().next().ok_or(NO_LEADER)?) })
}

pub(crate) async fn observe(
    context: Context,
    request: LeaderRequest,
) -> Result<Messages<LeaderResponse>> {
    let read = candidates(&request.name);
    let watches = Watches::new(context.clone());
    let first = kv::range(&context, read.clone()).await?;
    let (queue, told, answers) = Default::default();
    let mut observer = Observer { context, read, watches, queue, told, answers };
    observer.start(first)?;
    let next = |mut observer: Observer| async move { Some((observer.next().await, observer)) };
    Ok(stream::unfold(observer, next).boxed())
}

/// Keeps a copy of an election's keys, so that it misses no leader and no value.
struct Observer {
    context: Context,
    read: RangeRequest,
    watches: Watches,
    /// By the revision that created the key.
    queue: BTreeMap<(i64, Bytes), KeyValue>,
    /// The key and `mod_revision` of the last answer.
    told: (Bytes, i64),
    answers: VecDeque<LeaderResponse>,
}

impl Observer {
    fn start(&mut self, all: RangeResponse) -> Result<()> {
        self.queue.clear();
        self.queue.extend(all.kvs.into_iter().map(|kv| (Observer::rank(&kv), kv)));
        self.tell(revision_of(&all.header));
        let RangeRequest { key, range_end, .. } = self.read.clone();
        let watch = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        self.watches.add(&self.context, watch, revision_of(&all.header))
    }

    fn rank(kv: &KeyValue) -> (i64, Bytes) {
        (kv.create_revision, kv.key.clone())
    }

    fn tell(&mut self, revision: Revision) {
        let Some(kv) = self.queue.values().next().cloned() else { return };
        if std::mem::replace(&mut self.told, (kv.key.clone(), kv.mod_revision)) != self.told {
            let header = self.context.front.header(revision);
            self.answers.push_back(LeaderResponse { header, kv: Some(kv) });
        }
    }

    async fn next(&mut self) -> Result<LeaderResponse> {
        loop {
            if let Some(answer) = self.answers.pop_front() {
                return Ok(answer);
            }
            let changes = self.watches.next().await;
            if changes.canceled {
                let all = persist(|| kv::range(&self.context, self.read.clone())).await?;
                self.start(all)?;
            }
            for revision in changes.events.chunk_by(|a, b| a.revision() == b.revision()) {
                for event in revision {
                    if let Some(old) = &event.prev_kv {
                        self.queue.remove(&Observer::rank(old));
                    }
                    let new = event.kv.clone().filter(|_| event.kind == event_type::PUT);
                    self.queue.extend(new.map(|kv| (Observer::rank(&kv), kv)));
                }
                self.tell(revision[0].revision());
            }
        }
    }
}
