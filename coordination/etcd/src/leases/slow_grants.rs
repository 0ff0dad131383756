//! Keeps etcd's Go client from giving up a new lease on a slow cluster (L5). Grants and renewals go
//! in. Out comes an early answer, with the time that the grant has left.
//!
//! That client repeats an unanswered renewal twice a second. It stops for good if the first one
//! takes 3 s in `etcdctl`, however long the lease is.

use std::collections::HashMap;
use std::sync::Mutex;

use coordination_client::calls::{LeaseId, LeaseInfo};
use coordination_client::raw::{Answer, Reply, SpaceRequest};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::admission::Slot;
use crate::context::Context;
use crate::limits::{
    IMPATIENT_RENEWALS, RETRY_PAUSE, SLOW_GRANT, SLOW_GRANT_KEPT, SLOW_GRANTS,
    UNCONFIRMED_ANSWER_DELAY,
};
use crate::locked;

/// Waits until first renewals that have arrived at `arrived` may be answered early, which may be
/// never. The caller's repeated renewals extend these leases.
pub(super) async fn early_replies(
    context: &Context,
    ids: &[LeaseId],
    arrived: Instant,
) -> Vec<Reply> {
    let grants = &context.front.renewals.slow_grants;
    let reads = join_all(ids.iter().map(|id| confirm(context, *id)));
    let _ = timeout_at(arrived + UNCONFIRMED_ANSWER_DELAY, reads).await;
    sleep_until(arrived + SLOW_GRANT).await;
    loop {
        let now = Instant::now();
        if let Some(replies) = ids.iter().map(|id| grants.early_reply(*id, now)).collect() {
            return replies;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Asks the servers for a lease until they answer, and notes that answer.
async fn confirm(context: &Context, id: LeaseId) {
    loop {
        if let Some(found) = read_lease(context, id).await {
            return context.front.renewals.slow_grants.on_read(id, found.first());
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// The lease, or an empty list. `None` if the servers have not agreed.
async fn read_lease(context: &Context, id: LeaseId) -> Option<Vec<LeaseInfo>> {
    let grant = context.grant().await.ok()?;
    let space = grant.space(&SpaceRequest::Keep(id)).ok()?;
    let _permit = context.slot(Slot::Query).await.ok()?;
    match space.query_lease(id).await?.reply.answer {
        Ok(Answer::Leases { leases, .. }) => Some(leases),
        _ => None,
    }
}

struct Grant {
    sent: Instant,
    kept_until: Instant,
    reply: Reply,
    renewals: u64,
    /// From when it may answer the first renewal. `None` before that renewal.
    trusted_from: Option<Instant>,
}

#[derive(Default)]
pub(super) struct SlowGrants {
    grants: Mutex<HashMap<LeaseId, Grant>>,
    /// A canary: the lease counts from the grant's reply.
    #[cfg(test)]
    counts_from_reply: bool,
    /// A canary: any lease with the same number confirms the grant.
    #[cfg(test)]
    takes_any_lease: bool,
}

impl SlowGrants {
    pub(super) fn on_grant(&self, id: LeaseId, reply: &Reply, sent: Instant, now: Instant) {
        if reply.answer.is_err() {
            return;
        }
        let mut grants = locked(&self.grants);
        grants.remove(&id);
        if now < sent + SLOW_GRANT {
            return;
        }
        #[cfg(test)]
        let sent = if self.counts_from_reply { now } else { sent };
        grants.retain(|_, grant| now < grant.kept_until);
        if grants.len() < SLOW_GRANTS {
            let kept_until = now + SLOW_GRANT_KEPT;
            grants.insert(
                id,
                Grant { sent, kept_until, reply: reply.clone(), renewals: 0, trusted_from: None },
            );
        }
    }

    pub(super) fn on_revoke(&self, id: LeaseId) {
        locked(&self.grants).remove(&id);
    }

    /// Returns whether each is the first renewal after a slow grant.
    pub(super) fn on_renewals(&self, ids: &[LeaseId], now: Instant) -> bool {
        let mut grants = locked(&self.grants);
        let mut first_ones = 0;
        for id in ids {
            let Some(grant) = grants.get_mut(id).filter(|it| now < it.kept_until) else { continue };
            if grant.renewals == 0 {
                first_ones += 1;
                grant.kept_until = now + SLOW_GRANT_KEPT;
                grant.trusted_from = Some(now + UNCONFIRMED_ANSWER_DELAY);
            }
            grant.renewals += 1;
        }
        first_ones == ids.len()
    }

    /// Takes the result of a read that has begun after the first renewal.
    fn on_read(&self, id: LeaseId, found: Option<&LeaseInfo>) {
        let mut grants = locked(&self.grants);
        let Some(grant) = grants.get_mut(&id) else { return };
        let Ok(Answer::Lease(granted)) = &grant.reply.answer else { return };
        let exists = found.is_some_and(|lease| lease.created == granted.created);
        #[cfg(test)]
        let exists = exists || (self.takes_any_lease && found.is_some());
        if exists {
            grant.trusted_from = Some(grant.sent);
        } else {
            grants.remove(&id);
        }
    }

    /// Only a caller that repeats its renewal gets one. Others may not read the time in it.
    fn early_reply(&self, id: LeaseId, now: Instant) -> Option<Reply> {
        let grants = locked(&self.grants);
        let grant = grants.get(&id)?;
        let is_trusted = (grant.trusted_from?..grant.kept_until).contains(&now);
        if !is_trusted || grant.renewals < IMPATIENT_RENEWALS {
            return None;
        }
        let mut reply = grant.reply.clone();
        let Ok(Answer::Lease(lease)) = &mut reply.answer else { return None };
        lease.ttl_ms = lease.ttl_ms.saturating_sub((now - grant.sent).as_millis() as u64);
        // No whole second would mean that the lease has ended.
        (super::seconds(lease.ttl_ms) > 0).then_some(reply)
    }
}

#[cfg(test)]
mod tests;
