//! `RangeStream`, `Hash` and `HashKV`: a range at one revision goes by, a page at a time.

use coordination_client::{Batch, Get, Outcome, Pages, Range, Revision};
use futures_util::{StreamExt, stream};
use prost::Message;
use tonic::Status;

use super::{check, range, revision_of};
use crate::budget::Held;
use crate::context::Context;
use crate::errors::{COMPACTED, Messages, Result, UNEXPECTED, require};
use crate::front::single_outcome;
use crate::keys::key_values;
use crate::limits::{BULK_BYTES, SCAN_COST_BYTES};
use crate::messages::{
    Empty, HashRequest, HashResponse, KeyValue, RangeRequest, RangeResponse, RangeStreamResponse,
    sort_order, sort_target,
};
use crate::turns::Work;

struct Scan {
    /// The next read. It names its revision.
    get: Get,
    pages: Option<Pages>,
    /// Covers the pages that travel ahead.
    memory: Option<Held>,
    is_over: bool,
}

impl Scan {
    fn new(get: Get, revision: Revision) -> Scan {
        Scan {
            get: Get { revision: Some(revision), ..get },
            pages: None,
            memory: None,
            is_over: false,
        }
    }

    async fn next(&mut self, context: &Context) -> Result<Vec<KeyValue>> {
        let budget = &context.front.budget;
        if self.pages.is_some() && self.memory.is_none() {
            self.memory = Some(context.reserve(&budget.bulk, SCAN_COST_BYTES).await?);
        }
        let _turn = context.turn(Work::LargeRead).await?;
        drop(budget.answers.reserve(BULK_BYTES).await);
        let page = if let Some(pages) = &mut self.pages {
            context.page(pages, &self.get).await?
        } else {
            let (reply, space) =
                context.read(Batch::default().then(self.get.clone()), false).await?;
            let (_, Outcome::Get(page)) = single_outcome(reply)? else { Err(UNEXPECTED)? };
            self.pages = Some(context.pages(space, &page.entries));
            page
        };
        let kvs = Vec::from_iter(key_values(page.entries).flatten());
        self.get.limit = self.get.limit.map(|limit| limit.saturating_sub(kvs.len() as u64));
        self.get.resume = page.next;
        self.is_over = self.get.resume.is_none() || self.get.limit == Some(0);
        Ok(kvs)
    }
}

/// As in etcd, only the last chunk has the header, `more` and `count`.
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
    let request = RangeRequest { sort_target: sort_target::KEY, ..request };
    let mut last = range(&context, RangeRequest { count_only: true, ..request.clone() }).await?;
    let chunk = |answer| RangeStreamResponse { range_response: Some(answer) };
    if request.count_only || last.count == 0 {
        return Ok(stream::iter([Ok(chunk(last))]).boxed());
    }
    last.more = (1..last.count).contains(&request.limit);
    let get = check::range(&request)?;
    let revision = get.revision.unwrap_or(revision_of(&last.header));
    let limit = (request.limit > 0).then_some(request.limit as u64);
    let next = move |(context, mut scan): (Context, Scan)| {
        let last = last.clone();
        async move {
            if scan.is_over {
                return Ok(None);
            }
            let kvs = scan.next(&context).await?;
            let rest = if scan.is_over { last } else { RangeResponse::default() };
            Ok(Some((chunk(RangeResponse { kvs, ..rest }), (context, scan))))
        }
    };
    Ok(stream::try_unfold((context, Scan::new(Get { limit, ..get }, revision)), next).boxed())
}

pub(crate) async fn hash(context: &Context, _: Empty) -> Result<HashResponse> {
    let HashResponse { header, hash, .. } = hash_kv(context, HashRequest { revision: 0 }).await?;
    Ok(HashResponse { header, hash, ..HashResponse::default() })
}

/// Hashes the entries of a revision. The history stays out, because its budget moves by itself.
pub(crate) async fn hash_kv(context: &Context, request: HashRequest) -> Result<HashResponse> {
    require(request.revision >= 0, COMPACTED)?;
    let info = context.info().await?;
    let revision = if request.revision == 0 { info.revision } else { request.revision as Revision };
    let mut scan = Scan::new(Get::new(Range::ALL), revision);
    let mut hash = blake3::Hasher::new();
    while !scan.is_over {
        for kv in scan.next(context).await? {
            hash.update(&kv.encode_length_delimited_to_vec());
        }
    }
    let hash = hash.finalize();
    Ok(HashResponse {
        header: context.front.header(info.revision),
        hash: u32::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index])),
        compact_revision: if info.oldest == 0 { -1 } else { info.oldest as i64 },
        hash_revision: revision as i64,
    })
}
