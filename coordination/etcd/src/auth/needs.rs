//! A request goes in, and what its caller needs comes out (A7).

use bytes::Bytes;

use super::rights::Access;
use crate::elections::candidates;
use crate::messages::*;

/// What a call needs while authentication is on. The role `root` has all of it.
pub(crate) enum Need {
    Nothing,
    /// Any user.
    User,
    Root,
    /// The user of this name.
    Named(String),
    /// A user with this role.
    Role(String),
    Keys(Vec<Use>),
}

/// One use of the keys that `key` and `range_end` name.
pub(crate) struct Use {
    pub(super) access: Access,
    pub(super) key: Bytes,
    pub(super) range_end: Bytes,
}

fn reads(key: &Bytes, range_end: &Bytes) -> Use {
    Use { access: Access::Read, key: key.clone(), range_end: range_end.clone() }
}

fn writes(key: &Bytes, range_end: &Bytes, also_reads: bool) -> impl Iterator<Item = Use> + use<> {
    let write = Use { access: Access::Write, ..reads(key, range_end) };
    [write].into_iter().chain(also_reads.then(|| reads(key, range_end)))
}

pub(crate) fn nothing<T>(_: &T) -> Need {
    Need::Nothing
}

pub(crate) fn user<T>(_: &T) -> Need {
    Need::User
}

pub(crate) fn root<T>(_: &T) -> Need {
    Need::Root
}

pub(crate) fn that_user(request: &Name) -> Need {
    Need::Named(request.name.clone())
}

pub(crate) fn that_role(request: &RoleName) -> Need {
    Need::Role(request.role.clone())
}

pub(crate) fn alarm(request: &AlarmRequest) -> Need {
    if request.action == alarm_action::GET { Need::User } else { Need::Root }
}

pub(crate) fn range(request: &RangeRequest) -> Need {
    Need::Keys(vec![reads(&request.key, &request.range_end)])
}

pub(crate) fn watch(request: &WatchCreateRequest) -> Need {
    Need::Keys(vec![reads(&request.key, &request.range_end)])
}

pub(crate) fn reading(keys: &[Bytes]) -> Need {
    Need::Keys(keys.iter().map(|key| reads(key, &Bytes::new())).collect())
}

pub(crate) fn put(request: &PutRequest) -> Need {
    Need::Keys(writes(&request.key, &Bytes::new(), request.prev_kv).collect())
}

pub(crate) fn delete(request: &DeleteRangeRequest) -> Need {
    Need::Keys(writes(&request.key, &request.range_end, request.prev_kv).collect())
}

/// Both branches, at every depth.
pub(crate) fn txn(request: &TxnRequest) -> Need {
    let (mut all, mut waiting) = (Vec::new(), vec![request]);
    while let Some(TxnRequest { compare, success, failure }) = waiting.pop() {
        all.extend(compare.iter().map(|it| reads(&it.key, &it.range_end)));
        for op in success.iter().chain(failure) {
            let RequestOp { request_range, request_put, request_delete_range, request_txn } = op;
            all.extend(request_range.iter().map(|it| reads(&it.key, &it.range_end)));
            all.extend(
                request_put.iter().flat_map(|it| writes(&it.key, &Bytes::new(), it.prev_kv)),
            );
            let deletes = request_delete_range.iter();
            all.extend(deletes.flat_map(|it| writes(&it.key, &it.range_end, it.prev_kv)));
            waiting.extend(request_txn.as_deref());
        }
    }
    Need::Keys(all)
}

/// Its key depends on a lease that it may not have yet, so [`candidate`] follows.
pub(crate) fn lock(request: &LockRequest) -> Need {
    range(&candidates(&request.name))
}

/// The same.
pub(crate) fn campaign(request: &CampaignRequest) -> Need {
    range(&candidates(&request.name))
}

pub(crate) fn candidate(queue: &RangeRequest, key: &Bytes) -> Need {
    let queue = reads(&queue.key, &queue.range_end);
    Need::Keys(writes(key, &Bytes::new(), false).chain([queue]).collect())
}

pub(crate) fn leader(request: &LeaderRequest) -> Need {
    range(&candidates(&request.name))
}

pub(crate) fn unlock(request: &UnlockRequest) -> Need {
    Need::Keys(writes(&request.key, &Bytes::new(), true).collect())
}

pub(crate) fn proclaim(request: &ProclaimRequest) -> Need {
    leader_key(request.leader.as_ref())
}

pub(crate) fn resign(request: &ResignRequest) -> Need {
    leader_key(request.leader.as_ref())
}

fn leader_key(leader: Option<&LeaderKey>) -> Need {
    Need::Keys(leader.iter().flat_map(|it| writes(&it.key, &Bytes::new(), true)).collect())
}
