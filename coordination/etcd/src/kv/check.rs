//! etcd's requests go in, are checked as etcd checks them, and come out as parts of a batch.

use coordination_client::batch::{Compare, Get, LeaseChange, Operation, Subject, Test};
use coordination_client::failure::Measure;
use coordination_client::limits::LONG_BATCH_STEPS;
use coordination_client::{Batch, Delete, Put, Range, key};

use super::filters;
use super::writes::Writes;
use crate::errors::{
    INVALID_COMPARISON, INVALID_SORT, KEY_NOT_FOUND, LEASE_PROVIDED, NO_KEY, Result,
    VALUE_PROVIDED, at_most, require,
};
use crate::keys::Keys;
use crate::leases;
use crate::limits::SHORT_PAGE_ENTRIES;
use crate::messages::sort_order::{ASCEND, DESCEND, NONE};
use crate::messages::{
    Comparison, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    compare_result, compare_target, sort_target,
};

fn keys<'a>(key: &'a [u8], range_end: &'a [u8]) -> Result<Keys<'a>> {
    require(!key.is_empty(), NO_KEY).map(|()| Keys::new(key, range_end))
}

/// The read of a range, without a filter for the servers.
pub(super) fn range(request: &RangeRequest) -> Result<Get> {
    let &RangeRequest { sort_order: order, sort_target: target, .. } = request;
    let range = keys(&request.key, &request.range_end)?.countable();
    require(matches!(order, NONE | ASCEND | DESCEND), INVALID_SORT)?;
    require(matches!(target, sort_target::KEY..=sort_target::VALUE), INVALID_SORT)?;
    let positive = |number: i64| (number > 0).then_some(number as u64);
    let by_key = target == sort_target::KEY;
    // One entry beyond the limit shows whether there are more.
    let limit = positive(request.limit).filter(|_| by_key && !request.filters()).map(|n| n + 1);
    Ok(Get {
        limit: if request.count_only { Some(0) } else { limit },
        revision: positive(request.revision),
        backwards: by_key && order == DESCEND,
        keys_only: request.keys_only && target != sort_target::VALUE,
        ..Get::new(range)
    })
}

/// The read of a range's first page.
pub(super) fn first_page(request: &RangeRequest) -> Result<Get> {
    range(request).map(|get| filters::add(request, get, &[]))
}

/// A first page that is light work for the servers (Q15). `None` if the whole read is.
pub(super) fn short_page(request: &RangeRequest) -> Result<Option<Get>> {
    let get = range(request)?;
    let is_light = matches!(get.range, Range::Key(_))
        || get.limit.is_some_and(|limit| limit <= SHORT_PAGE_ENTRIES);
    // It has no filter, so its entries would mostly cross the network in vain.
    let limit = if filters::would_shorten(request, &get) { 1 } else { SHORT_PAGE_ENTRIES };
    Ok((!is_light).then_some(Get { limit: Some(limit), ..get }))
}

pub(super) fn put(request: &PutRequest) -> Result<Put> {
    require(!request.key.is_empty(), NO_KEY)?;
    require(!request.ignore_value || request.value.is_empty(), VALUE_PROVIDED)?;
    require(!request.ignore_lease || request.lease == 0, LEASE_PROVIDED)?;
    let lease = match request.lease {
        0 if request.ignore_lease => LeaseChange::Keep,
        0 => LeaseChange::Clear,
        lease => LeaseChange::Set(leases::not_own(lease)?),
    };
    let put = Put::new(key![&request.key[..]], request.value.clone());
    let content = put.content.filter(|_| !request.ignore_value);
    Ok(Put { content, lease, old: request.prev_kv, ..put })
}

pub(super) fn delete(request: &DeleteRangeRequest) -> Result<Delete> {
    let range = keys(&request.key, &request.range_end)?.exact();
    Ok(Delete { range, limit: None, old: request.prev_kv })
}

fn test(comparison: &Comparison) -> Result<Test> {
    let range = keys(&comparison.key, &comparison.range_end)?.exact();
    let unsigned = |subject: fn(u64) -> Subject, number: i64| (subject(number as u64), number < 0);
    let (subject, negative) = match comparison.target {
        compare_target::VERSION => unsigned(Subject::Version, comparison.version),
        compare_target::CREATE => unsigned(Subject::Created, comparison.create_revision),
        compare_target::MOD => unsigned(Subject::Changed, comparison.mod_revision),
        compare_target::VALUE => (Subject::Value(comparison.value.clone()), false),
        compare_target::LEASE => (Subject::Lease(comparison.lease), false),
        _ => Err(INVALID_COMPARISON)?,
    };
    // A negative operand has become larger than every revision and version, instead of smaller.
    let compare = match (comparison.result, negative) {
        (compare_result::EQUAL, _) => Compare::Equal,
        (compare_result::NOT_EQUAL, _) => Compare::NotEqual,
        (compare_result::GREATER, false) | (compare_result::LESS, true) => Compare::Greater,
        (compare_result::LESS, false) | (compare_result::GREATER, true) => Compare::Less,
        _ => Err(INVALID_COMPARISON)?,
    };
    Ok(Test { range, compare, subject })
}

/// The content of a [`RequestOp`].
pub(super) enum Op<'a> {
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
    Txn(&'a TxnRequest),
}

impl Op<'_> {
    pub(super) fn of(op: &RequestOp) -> Result<Op<'_>> {
        match (&op.request_range, &op.request_put, &op.request_delete_range, &op.request_txn) {
            (Some(range), None, None, None) => Ok(Op::Range(range)),
            (None, Some(put), None, None) => Ok(Op::Put(put)),
            (None, None, Some(delete), None) => Ok(Op::Delete(delete)),
            (None, None, None, Some(txn)) => Ok(Op::Txn(txn)),
            (None, None, None, None) => Err(KEY_NOT_FOUND.into()),
            _ => {
                Err(tonic::Status::invalid_argument("an operation has several requests; split it"))
            }
        }
    }
}

/// What a transaction leaves to later requests, because it does not fit the reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Deferred {
    Nothing,
    /// The entries of its ranges.
    Ranges,
    /// Those, and its previous entries.
    All,
}

pub(super) fn txn(request: &TxnRequest, deferred: Deferred, max_ops: usize) -> Result<Batch> {
    let batch = batch(request, deferred, max_ops, &mut 0)?;
    Writes::of_txn(request).map(|_| batch)
}

fn batch(
    request: &TxnRequest,
    deferred: Deferred,
    max_ops: usize,
    steps: &mut usize,
) -> Result<Batch> {
    for length in [request.compare.len(), request.success.len(), request.failure.len()] {
        *steps += length;
        at_most(length, max_ops, Measure::Operations)?;
        at_most(*steps, LONG_BATCH_STEPS, Measure::Steps)?;
    }
    let mut operation = |op| -> Result<Operation> {
        Ok(match Op::of(op)? {
            Op::Range(request) if deferred == Deferred::Nothing => first_page(request)?.into(),
            Op::Range(request) => Get { limit: Some(0), ..range(request)? }.into(),
            Op::Put(request) if deferred == Deferred::All => {
                Put { old: false, ..put(request)? }.into()
            }
            Op::Delete(request) if deferred == Deferred::All => {
                Delete { old: false, ..delete(request)? }.into()
            }
            Op::Put(request) => put(request)?.into(),
            Op::Delete(request) => delete(request)?.into(),
            Op::Txn(request) => batch(request, deferred, max_ops, steps)?.into(),
        })
    };
    Ok(Batch {
        tests: request.compare.iter().map(test).collect::<Result<_>>()?,
        then: request.success.iter().map(&mut operation).collect::<Result<_>>()?,
        otherwise: request.failure.iter().map(&mut operation).collect::<Result<_>>()?,
    })
}
