//! The service `KV`. Each request becomes one batch. Only long answers need further requests.

mod admission;
mod check;
mod filters;
mod hash;
mod pages;
mod stream;
mod txn;
mod writes;

use coordination_client::batch::{Compare, Outcome, Subject, Test};
use coordination_client::limits::EXAMINED_PER_READ;
use coordination_client::raw::SpaceRequest;
use coordination_client::{Batch, Delete, Revision};
use tokio::time::{Instant, sleep_until, timeout};

use self::admission::ReadAdmission;
pub(crate) use self::admission::ReadSizes;
pub(crate) use self::hash::{hash, hash_kv};
use self::pages::Reader;
use self::stream::Chunks;
pub(crate) use self::stream::range_stream;
pub(crate) use self::txn::txn;
use self::txn::write_and_read;
use crate::context::Context;
use crate::errors::{COMPACTED, OVERTAKEN, Result, UNEXPECTED, require};
use crate::front::{batch_outcome, is_too_long, single_outcome};
use crate::keys::{Keys, key_value};
use crate::limits::{READ_ATTEMPTS, REQUEST_TIMEOUT};
use crate::messages::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, Header, HeaderResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp,
};

pub(crate) async fn range(context: &Context, request: RangeRequest) -> Result<RangeResponse> {
    read_range(context, &request, None).await
}

/// The one way to read a range. With `chunks`, entries leave as soon as their place is known, and
/// the answer has only the last ones.
async fn read_range(
    context: &Context,
    request: &RangeRequest,
    chunks: Option<&Chunks>,
) -> Result<RangeResponse> {
    let began = Instant::now();
    for attempt in 0..READ_ATTEMPTS {
        let mut admission = ReadAdmission::new(context, chunks.is_some());
        let first = || Ok(Batch::default().then(check::first_page(request)?));
        let read = |batch| async move {
            // Further pages need the history, which may have ended the attempt before.
            match check::short_page(request)?.filter(|_| attempt == 0) {
                Some(short) => {
                    Box::pin(context.read_list((batch, short), request.serializable, began)).await
                }
                None => context.read(batch, request.serializable).await,
            }
        };
        let (reply, space) = admission.run(first, read).await?;
        let (revision, Outcome::Get(found)) = single_outcome(reply)? else { Err(UNEXPECTED)? };
        let mut reader = Reader::new(context, space, admission, chunks);
        match reader.complete(request, found, revision, None).await {
            // A stream that has begun cannot move to a newer revision.
            Err(error) if OVERTAKEN.is(&error) => require(!reader.has_sent(), COMPACTED)?,
            answer => {
                context.front.metrics.ranges.inc();
                return Ok(RangeResponse { header: context.front.header(revision), ..answer? });
            }
        }
    }
    Err(OVERTAKEN.into())
}

pub(crate) async fn put(context: &Context, request: PutRequest) -> Result<PutResponse> {
    let put = Batch::default().then(check::put(&request)?);
    let (revision, Outcome::Put { old, .. }) = context.single(put).await? else { Err(UNEXPECTED)? };
    context.front.metrics.puts.inc();
    Ok(PutResponse { header: context.front.header(revision), prev_kv: old.and_then(key_value) })
}

pub(crate) async fn delete(
    context: &Context,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse> {
    let delete = Batch::default().then(check::delete(&request)?);
    let reply = context.request(SpaceRequest::Batch(delete)).await?;
    if is_too_long(&reply) {
        if context.keeps_old_values().await? {
            return Box::pin(delete_and_read(context, request)).await;
        }
        return Box::pin(read_and_delete(context, request)).await;
    }
    let (revision, mut done) = batch_outcome(reply)?;
    let Some(Outcome::Delete { deleted, old }) = done.outcomes.pop() else { Err(UNEXPECTED)? };
    context.front.metrics.deletes.inc();
    let prev_kvs = old.into_iter().filter_map(key_value).collect();
    Ok(DeleteRangeResponse {
        header: context.front.header(revision),
        deleted: deleted as i64,
        prev_kvs,
    })
}

/// For previous entries that fit no reply: deletes them, then reads them from the history.
async fn delete_and_read(
    context: &Context,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse> {
    let delete = RequestOp { request_delete_range: Some(request.into()), ..RequestOp::default() };
    let (header, done) = write_and_read(context, delete).await?;
    Ok(DeleteRangeResponse { header, ..done.response_delete_range.ok_or(UNEXPECTED)? })
}

/// The same with a short history: reads them, then deletes them if none has changed.
async fn read_and_delete(
    context: &Context,
    DeleteRangeRequest { key, range_end, .. }: DeleteRangeRequest,
) -> Result<DeleteRangeResponse> {
    let all = RangeRequest { key, range_end, ..RangeRequest::default() };
    for _ in 0..READ_ATTEMPTS {
        let RangeResponse { header, kvs, .. } = range(context, all.clone()).await?;
        let unchanged = Subject::Changed(revision_of(&header) + 1);
        let delete = Delete::new(Keys::new(&all.key, &all.range_end).exact());
        let mut batch = Batch::default().then(delete);
        let mut start = &all.key;
        let mut parts = kvs.chunks(EXAMINED_PER_READ / 2);
        let mut part = Some(parts.next().unwrap_or_default());
        while let Some(count) = part.map(|part| Subject::Count(part.len() as u64)) {
            part = parts.next();
            let end = part.map_or(&all.range_end, |next| &next[0].key);
            let keys = Keys::new(start, end).exact();
            start = end;
            batch.tests.push(Test::new(keys.clone(), Compare::Equal, count));
            batch.tests.push(Test::new(keys, Compare::Less, unchanged.clone()));
        }
        let (revision, done) = context.batch(batch).await?;
        if let [Outcome::Delete { deleted, .. }] = done.outcomes[..] {
            context.front.metrics.deletes.inc();
            let header = context.front.header(revision);
            let deleted = deleted as i64;
            return Ok(DeleteRangeResponse { header, deleted, prev_kvs: kvs });
        }
    }
    Err(OVERTAKEN.into())
}

pub(crate) async fn compact(
    context: &Context,
    request: CompactionRequest,
) -> Result<HeaderResponse> {
    let before = Revision::try_from(request.revision).map_err(|_| COMPACTED)?;
    // In etcd, a compaction never ends a watch that is up to date.
    let info = context.info().await?;
    if info.oldest <= before && before <= info.revision {
        let watches_have_it = async {
            sleep_until(context.front.ages.old_at(before, Instant::now())).await;
            let _ = timeout(REQUEST_TIMEOUT / 2, context.front.hub.reached(before)).await;
        };
        context.wait_on_purpose(watches_have_it).await;
    }
    Ok(context.front.done(context.ask(SpaceRequest::Forget(before)).await?.0))
}

#[cfg(feature = "fuzzing")]
pub(crate) fn check_for_fuzzing(request: &crate::messages::TxnRequest) {
    let _ = check::txn(request, check::Deferred::Nothing, usize::MAX);
    crate::auth::needs::txn(request);
}

pub(crate) fn revision_of(header: &Option<Header>) -> Revision {
    header.as_ref().map_or(0, |header| header.revision as Revision)
}
