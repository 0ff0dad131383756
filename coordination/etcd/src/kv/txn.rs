//! Runs a transaction as one batch, and turns each outcome into an answer with its own revision.

use bytes::Bytes;
use coordination_client::Revision;
use coordination_client::batch::{BatchOutcome, Outcome};
use coordination_client::raw::SpaceRequest;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use tonic::Status;

use super::admission::ReadAdmission;
use super::check::{self, Deferred, Op};
use super::pages::Reader;
use super::writes::Writes;
use crate::context::Context;
use crate::errors::{OVERTAKEN, Result, UNEXPECTED};
use crate::front::{batch_outcome, is_too_long};
use crate::keys::{Keys, key_value};
use crate::limits::READ_ATTEMPTS;
use crate::messages::{
    DeleteRangeResponse, Header, KeyValue, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseOp, TxnRequest, TxnResponse,
};
use crate::metrics::Metrics;

pub(crate) async fn txn(context: &Context, request: TxnRequest) -> Result<TxnResponse> {
    let answer = run(context, request, Deferred::Nothing).await?;
    context.front.metrics.txns.inc();
    Ok(answer)
}

/// Runs one write, and then reads its previous entries from the history.
pub(super) async fn write_and_read(
    context: &Context,
    write: RequestOp,
) -> Result<(Option<Header>, ResponseOp)> {
    let request = TxnRequest { success: vec![write], ..TxnRequest::default() };
    let mut done = run(context, request, Deferred::All).await?;
    Ok((done.header, done.responses.pop().ok_or(UNEXPECTED)?))
}

async fn run(context: &Context, request: TxnRequest, first_try: Deferred) -> Result<TxnResponse> {
    for _ in 0..READ_ATTEMPTS {
        let mut deferred = first_try;
        let mut admission = ReadAdmission::new(context, false);
        let reply = loop {
            let batch = || check::txn(&request, deferred, context.front.settings.max_txn_ops);
            let send = |batch| context.request(SpaceRequest::Batch(batch)).map_ok(|it| (it, ()));
            let (reply, ()) = admission.run(batch, send).await?;
            deferred = match deferred {
                _ if !is_too_long(&reply) => break reply,
                Deferred::Nothing => Deferred::Ranges,
                Deferred::Ranges if Box::pin(context.keeps_old_values()).await? => Deferred::All,
                _ => break reply,
            };
        };
        let (revision, outcome) = batch_outcome(reply)?;
        count_operations(&context.front.metrics, &outcome);
        let reader = Reader::new(context, None, admission, None);
        let changes = count_changes(&outcome);
        let mut walk =
            Walk { reader, deferred, revision, changes, passed: 0, written: Writes::default() };
        match walk.answer(&request, outcome).await {
            Err(error) if changes > 0 => {
                context.front.log_refusal(&error, "the ranges in Txn", || None);
                return Err(Status::unknown(format!(
                    "the write took effect at revision {revision}, but the entries that it returns \
                     could not be read: {}",
                    error.message()
                )));
            }
            Err(error) if OVERTAKEN.is(&error) => {}
            answer => return Ok(TxnResponse { header: context.front.header(revision), ..answer? }),
        }
    }
    Err(OVERTAKEN.into())
}

fn count_operations(metrics: &Metrics, batch: &BatchOutcome) {
    for outcome in &batch.outcomes {
        match outcome {
            Outcome::Get(_) => _ = metrics.ranges.inc(),
            Outcome::Put { .. } => _ = metrics.puts.inc(),
            Outcome::Delete { .. } => _ = metrics.deletes.inc(),
            Outcome::Batch(inner) => count_operations(metrics, inner),
        }
    }
}

fn count_changes(batch: &BatchOutcome) -> usize {
    let changes = |outcome: &Outcome| match outcome {
        Outcome::Get(_) | Outcome::Delete { deleted: 0, .. } => 0,
        Outcome::Put { .. } | Outcome::Delete { .. } => 1,
        Outcome::Batch(inner) => count_changes(inner),
    };
    batch.outcomes.iter().map(changes).sum()
}

/// Goes through the operations that have run, in their order.
struct Walk<'a> {
    reader: Reader<'a>,
    deferred: Deferred,
    /// The revision after the transaction.
    revision: Revision,
    /// How many operations have changed something.
    changes: usize,
    /// How many of those the walk has passed, and their keys.
    passed: usize,
    written: Writes<'a>,
}

impl<'a> Walk<'a> {
    fn revision_here(&self) -> Revision {
        self.revision - Revision::from(self.changes > 0 && self.passed == 0)
    }

    fn header(&self) -> Option<Header> {
        Some(Header { revision: self.revision_here() as i64, ..Header::default() })
    }

    /// Reads the entries that a write has replaced. No key changes twice, so they are those of the
    /// revision before, without the keys of earlier operations.
    async fn previous(&mut self, key: &Bytes, range_end: &Bytes) -> Result<Vec<KeyValue>> {
        let (key, range_end, revision) = (key.clone(), range_end.clone(), self.revision as i64 - 1);
        let request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
        Box::pin(self.reader.unwritten(&request, &self.written)).await
    }

    fn answer(
        &mut self,
        request: &'a TxnRequest,
        BatchOutcome { passed, outcomes }: BatchOutcome,
    ) -> BoxFuture<'_, Result<TxnResponse>> {
        Box::pin(async move {
            let branch = if passed { &request.success } else { &request.failure };
            let mut responses = Vec::with_capacity(branch.len());
            for (op, outcome) in branch.iter().zip(outcomes) {
                responses.push(self.operation(Op::of(op)?, outcome).await?);
            }
            Ok(TxnResponse { header: Some(Header::default()), succeeded: passed, responses })
        })
    }

    async fn operation(&mut self, op: Op<'a>, outcome: Outcome) -> Result<ResponseOp> {
        let mut response = ResponseOp::default();
        match (op, outcome) {
            (Op::Range(request), Outcome::Get(first)) => {
                let between = (1..self.changes).contains(&self.passed);
                let (revision, written) = (self.revision_here(), between.then_some(&self.written));
                let answer = self.reader.complete(request, first, revision, written).await?;
                response.response_range = Some(RangeResponse { header: self.header(), ..answer });
            }
            (Op::Put(request), Outcome::Put { old, .. }) => {
                let mut prev_kv = old.and_then(key_value);
                if request.prev_kv && self.deferred == Deferred::All {
                    prev_kv = self.previous(&request.key, &Bytes::new()).await?.pop();
                }
                self.written.add_put(&request.key);
                self.passed += 1;
                response.response_put = Some(PutResponse { header: self.header(), prev_kv });
            }
            (Op::Delete(request), Outcome::Delete { deleted, old }) => {
                let mut prev_kvs = old.into_iter().filter_map(key_value).collect();
                if deleted > 0 {
                    if request.prev_kv && self.deferred == Deferred::All {
                        prev_kvs = self.previous(&request.key, &request.range_end).await?;
                    }
                    self.written.add_delete(Keys::new(&request.key, &request.range_end));
                    self.passed += 1;
                }
                response.response_delete_range = Some(DeleteRangeResponse {
                    header: self.header(),
                    deleted: deleted as i64,
                    prev_kvs,
                });
            }
            (Op::Txn(request), Outcome::Batch(outcome)) => {
                response.response_txn = Some(self.answer(request, outcome).await?);
            }
            _ => Err(UNEXPECTED)?,
        }
        Ok(response)
    }
}
