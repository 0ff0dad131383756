//! Keeps etcd's Go client from giving up a new lease on a slow cluster (L5). Grants and renewals go
//! in. Out comes an early answer, with the time that the grant has left.
//!
//! That client repeats an unanswered renewal twice a second. It stops for good if the first one
//! takes 3 s in `etcdctl`, however long the lease is.

use std::collections::HashMap;
use std::sync::Mutex;

use coordination_client::{Answer, LeaseId, Reply};
use tokio::time::Instant;

use crate::limits::{IMPATIENT_RENEWALS, SLOW_GRANT, SLOW_GRANT_KEPT, SLOW_GRANTS};
use crate::locked;

struct Grant {
    sent: Instant,
    kept_until: Instant,
    reply: Reply,
    renewals: u64,
}

#[derive(Default)]
pub(super) struct SlowGrants {
    grants: Mutex<HashMap<LeaseId, Grant>>,
    /// A canary: the lease counts from the grant's reply.
    #[cfg(test)]
    counts_from_reply: bool,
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
            grants.insert(id, Grant { sent, kept_until, reply: reply.clone(), renewals: 0 });
        }
    }

    pub(super) fn on_revoke(&self, id: LeaseId) {
        locked(&self.grants).remove(&id);
    }

    /// Returns whether each is the first renewal after a slow grant.
    pub(super) fn on_renewals(&self, ids: &[LeaseId]) -> bool {
        let mut grants = locked(&self.grants);
        let mut first_ones = 0;
        for id in ids {
            if let Some(grant) = grants.get_mut(id) {
                first_ones += usize::from(grant.renewals == 0);
                grant.renewals += 1;
            }
        }
        first_ones == ids.len()
    }

    /// Only a caller that repeats its renewal gets one. Others may not read the time in it.
    pub(super) fn early_reply(&self, id: LeaseId, now: Instant) -> Option<Reply> {
        let grants = locked(&self.grants);
        let grant = grants.get(&id)?;
        if now >= grant.kept_until || grant.renewals < IMPATIENT_RENEWALS {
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
mod tests {
    use std::time::Duration;

    use coordination_client::LeaseInfo;

    use super::*;

    /// Grants a lease of 20 s at second 0, and renews it. Returns the seconds of an early answer.
    fn promised(grants: &SlowGrants, granted_at: u64, renewals: u64, at: u64) -> Option<u64> {
        let start = Instant::now();
        let second = |number| start + Duration::from_secs(number);
        let lease = LeaseInfo {
            number: 7,
            created: 1,
            owner: 0,
            ttl_ms: 20_000,
            left_ms: 20_000,
            keys: vec![],
        };
        let answer = Ok(Answer::Lease(lease));
        let reply = Reply { revision: 1, news: Default::default(), next_expiry_us: None, answer };
        grants.on_grant(7, &reply, start, second(granted_at));
        for count in 0..renewals {
            assert_eq!(grants.on_renewals(&[7]), count == 0 && granted_at > 0);
        }
        let Ok(Answer::Lease(lease)) = grants.early_reply(7, second(at))?.answer else { panic!() };
        Some(lease.ttl_ms / 1000)
    }

    #[test]
    fn l5_an_early_answer_promises_no_more_than_the_grant() {
        let ends_in_time = |grants| 6 + promised(&grants, 5, 3, 6).unwrap() <= 20;
        assert!(ends_in_time(SlowGrants::default()));
        assert!(!ends_in_time(SlowGrants { counts_from_reply: true, ..Default::default() }));
    }

    #[test]
    fn l5_only_a_repeated_renewal_of_a_fresh_slow_grant_is_answered_early() {
        let grants = SlowGrants::default();
        assert_eq!(promised(&grants, 5, 2, 6), None, "a patient caller");
        assert_eq!(promised(&grants, 0, 3, 1), None, "a quick grant");
        assert_eq!(promised(&grants, 5, 3, 15), None, "an old grant");
        assert_eq!(promised(&grants, 19, 3, 20), None, "no time is left");
        assert_eq!(promised(&grants, 5, 3, 6), Some(14));
        grants.on_revoke(7);
        assert!(grants.early_reply(7, Instant::now()).is_none());
    }
}
