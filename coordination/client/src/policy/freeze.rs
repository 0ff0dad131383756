//! Lets a request through while the policy changes faster than a round trip (A12).
//!
//! A client whose stamp was refused takes a lease in a reserved range: a *freeze*. Whoever changes
//! the policy first waits for the freezes that exist. This is only a courtesy, and the stamp alone
//! decides what the service executes.

use std::sync::Arc;
use std::time::Duration;

use coordination::encryption::SpaceKey;
use tokio::time::{Instant, sleep};

use crate::limits::{FREEZE_ATTEMPT_TIMES, FREEZE_LEASES, FREEZE_POLL_PAUSE, LONGEST_FREEZE};
use crate::transport::Place;
use crate::{Answer, ClientError, Error, LeaseId, Refusal, Result, Space, SpaceRequest};

/// Asks other clients to leave the policy as it is. It ends when it is dropped, or runs out.
#[must_use = "the freeze ends when it is dropped"]
pub struct PolicyFreeze {
    space: Space,
    number: LeaseId,
    ends: Instant,
}

impl PolicyFreeze {
    /// Whether enough of it is left for a request whose refused attempts have taken this long.
    pub fn suffices_for(&self, attempts: Duration) -> bool {
        Instant::now() + self.space.freeze_time(attempts) / 2 < self.ends
    }

    /// Ends it in a space that has got this key meanwhile.
    pub(crate) fn end_under(mut self, key: Arc<SpaceKey>) {
        self.space = self.space.with_key(Some(key));
    }
}

impl Drop for PolicyFreeze {
    fn drop(&mut self) {
        let (space, end) = (self.space.clone(), SpaceRequest::End(self.number));
        // If this fails, the lease runs out.
        self.space.driver().clean_up(async move { drop(space.ask_ahead(end).await) });
    }
}

impl Space {
    /// Call this after [`Error::OldPolicy`], and before you read the policy again. `attempts` is
    /// the time that the refused request has taken so far. While the freeze lasts, each client that
    /// [awaits freezes](Self::await_policy_freezes) completes at most one more change.
    ///
    /// Keep all freezes of a request until it has succeeded. Ending an earlier one would let a
    /// further change through. If the service refuses the lease, the freeze has no effect.
    pub async fn freeze_policy(&self, attempts: Duration) -> Result<PolicyFreeze> {
        let random = getrandom::u64().map_err(|error| Error::system("random numbers", error))?;
        let offset = random % FREEZE_LEASES.end.abs_diff(FREEZE_LEASES.start);
        let number = FREEZE_LEASES.start + offset as LeaseId;
        let time = self.freeze_time(attempts);
        // It exists before its lease, so that a caller that gives up leaves none behind.
        let freeze = PolicyFreeze { space: self.unguarded(), number, ends: Instant::now() + time };
        let lease = SpaceRequest::Lease { number: Some(number), ttl_ms: time.as_millis() as u64 };
        freeze.space.ask_ahead(lease).await.map(|_| freeze)
    }

    /// Call this once before each change of the policy, while you hold no freeze. It waits for the
    /// freezes that exist now, and not for later ones, so that changes do not starve either.
    pub async fn await_policy_freezes(&self) -> Result<()> {
        let space = self.unguarded();
        let list = SpaceRequest::Leases { after: Some(FREEZE_LEASES.start - 1) };
        let answer = match space.request(list).await {
            // The servers had no room for a long list. A change that does not wait is still right.
            Err(Error::Unanswered(ClientError::Gone(_))) => return Ok(()),
            reply => reply?.answer,
        };
        let Ok(Answer::Leases { leases, .. }) = answer else { return Ok(()) };
        let listed = Instant::now();
        for freeze in leases.iter().filter(|lease| FREEZE_LEASES.contains(&lease.number)) {
            let ends = listed + Duration::from_millis(freeze.left_ms).min(LONGEST_FREEZE);
            let show = || SpaceRequest::ShowLease { number: freeze.number, keys: false };
            while Instant::now() < ends && space.ask_ahead(show()).await?.is_ok() {
                sleep(FREEZE_POLL_PAUSE).await;
            }
        }
        Ok(())
    }

    fn freeze_time(&self, attempts: Duration) -> Duration {
        let time = attempts.saturating_mul(FREEZE_ATTEMPT_TIMES).min(LONGEST_FREEZE);
        time.max(self.coordination.shortest_lease())
    }

    fn unguarded(&self) -> Space {
        Space { guard: None, ..self.clone() }
    }

    async fn ask_ahead(&self, request: SpaceRequest) -> Result<Result<Answer, Refusal>> {
        Ok(self.exchange(self.prepare(request, Place::Ahead)?).await?.reply.answer)
    }
}
