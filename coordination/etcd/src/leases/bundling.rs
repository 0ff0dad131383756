//! Renewals from all streams of a user go in, and share one request (L4). Their replies come out.
//!
//! A bundle is closed before it is sent, so each renewal is ordered after it has arrived. It has a
//! task of its own, so a stream that stalls or ends delays no other.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coordination_client::calls::LeaseId;
use coordination_client::limits::LEASES_PER_BUNDLE;
use coordination_client::raw::{Reply, SpaceRequest, Trail};
use coordination_client::{Error, Space};
use tokio::sync::{Semaphore, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use crate::auth::Loaded;
use crate::context::Context;
use crate::errors::Result;
use crate::front::Front;
use crate::limits::{BUNDLE_DELAY_STEP, BUNDLES_IN_FLIGHT, BUSY_BUNDLE_DELAY, MAX_BUNDLE_DELAY};
use crate::locked;

/// Stands for a policy and the rights that it gives to a user.
type Identity = [usize; 2];
type Replies = Result<Vec<Reply>, Error>;

struct Bundle {
    identity: Identity,
    /// While this policy exists, no other has the same identities.
    _loaded: Arc<Loaded>,
    /// With the policy's stamp and the user's ranges.
    space: Space,
    ids: Mutex<Vec<LeaseId>>,
    /// The callers that want to know the ids of its requests.
    trails: Mutex<Vec<Trail>>,
    replies: watch::Sender<Option<Replies>>,
}

pub(super) struct Bundling {
    /// The bundles that take further renewals.
    open: Mutex<HashMap<Identity, Arc<Bundle>>>,
    in_flight: Semaphore,
}

/// Some leases in a bundle.
pub(super) struct Joined {
    /// The policy that has allowed them.
    pub(super) loaded: Arc<Loaded>,
    indexes: std::ops::Range<usize>,
    replies: watch::Receiver<Option<Replies>>,
}

impl Joined {
    pub(super) async fn replies(&mut self) -> Replies {
        let replies = self.replies.wait_for(Option::is_some).await.map_err(|_| Error::Closed)?;
        let all = replies.as_ref().ok_or(Error::Closed)?.as_ref().map_err(Error::clone)?;
        Ok(all[self.indexes.clone()].to_vec())
    }
}

impl Default for Bundling {
    fn default() -> Bundling {
        Bundling { open: Mutex::default(), in_flight: Semaphore::new(BUNDLES_IN_FLIGHT) }
    }
}

impl Bundling {
    /// Checks the caller, and puts at most [`LEASES_PER_BUNDLE`] leases into its user's bundle.
    pub(super) async fn join(
        &self,
        context: &Context,
        ids: &[LeaseId],
        is_busy: bool,
    ) -> Result<Joined> {
        let grant = context.grant().await?;
        let identity = grant.identity();
        let mut open = locked(&self.open);
        let bundle = match open.get(&identity) {
            Some(bundle) if locked(&bundle.ids).len() + ids.len() <= LEASES_PER_BUNDLE => {
                bundle.clone()
            }
            _ => {
                let bundle = Arc::new(Bundle {
                    identity,
                    _loaded: grant.loaded.clone(),
                    space: grant.space(&SpaceRequest::Keep(0))?.into_owned(),
                    ids: Mutex::default(),
                    trails: Mutex::default(),
                    replies: watch::Sender::new(None),
                });
                open.insert(identity, bundle.clone());
                tokio::spawn(send(context.front.clone(), bundle.clone(), self.delay(is_busy)));
                bundle
            }
        };
        let mut all = locked(&bundle.ids);
        let indexes = all.len()..all.len() + ids.len();
        all.extend(ids);
        locked(&bundle.trails).push(context.trail());
        Ok(Joined { loaded: grant.loaded, indexes, replies: bundle.replies.subscribe() })
    }

    /// A lone renewal leaves at once. The slower the cluster answers, the fuller the bundles get.
    fn delay(&self, is_busy: bool) -> Duration {
        let in_flight = (BUNDLES_IN_FLIGHT - self.in_flight.available_permits()) as u32;
        let least = if is_busy { BUSY_BUNDLE_DELAY } else { Duration::ZERO };
        (BUNDLE_DELAY_STEP * in_flight.pow(2)).clamp(least, MAX_BUNDLE_DELAY)
    }

    fn close(&self, bundle: &Arc<Bundle>) -> Vec<LeaseId> {
        let mut open = locked(&self.open);
        if open.get(&bundle.identity).is_some_and(|it| Arc::ptr_eq(it, bundle)) {
            open.remove(&bundle.identity);
        }
        std::mem::take(&mut *locked(&bundle.ids))
    }
}

async fn send(front: Arc<Front>, bundle: Arc<Bundle>, delay: Duration) {
    let bundling = &front.renewals.bundling;
    match delay.is_zero() {
        true => yield_now().await,
        false => sleep(delay).await,
    }
    let ids = bundling.close(&bundle);
    let _turn = tokio::select! {
        turn = bundling.in_flight.acquire() => turn,
        () = bundle.replies.closed() => return,
    };
    let trail = Trail::joined(std::mem::take(&mut *locked(&bundle.trails)));
    let sent = Instant::now();
    let replies = trail.follow(bundle.space.renew_together(&ids)).await;
    if let Ok([reply, ..]) = replies.as_deref() {
        front.note_renewal(sent, reply);
    }
    bundle.replies.send_replace(Some(replies));
}
