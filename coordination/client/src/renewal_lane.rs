//! A second lane with its own connections, in which renewals pass long messages (Z6). A renewal
//! that is late goes in, and the reply to its copy comes out.
//!
//! A key has only 256 lanes, so this one is open only while it is needed. The renewal also stays in
//! the first lane. So nothing changes if the cluster shares no keys, or has no lane left.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use client::{Client, OrderNumber};
use tokio::time::{Instant, sleep, sleep_until};

use crate::limits::{RENEWAL_LANE_BYTES, RENEWAL_LANE_DELAY, RENEWAL_LANE_IDLE};
use crate::{Reply, locked};

/// The lane's client, and when it was last needed.
type Open = Mutex<Option<(Arc<Client>, Instant)>>;

#[derive(Default)]
pub(crate) struct RenewalLane {
    /// The first lane has carried a message that can delay a renewal.
    is_useful: AtomicBool,
    open: Arc<Open>,
}

impl RenewalLane {
    /// Takes note of a request or a reply in the first lane.
    pub(crate) fn note_message(&self, bytes: usize) {
        if bytes > RENEWAL_LANE_BYTES {
            self.is_useful.store(true, Ordering::Relaxed);
        }
    }

    /// Returns when a renewal that was just sent is due for a copy.
    pub(crate) async fn due(&self, is_crowded: bool) {
        sleep(RENEWAL_LANE_DELAY).await;
        while !is_crowded && !self.is_useful.load(Ordering::Relaxed) {
            sleep(RENEWAL_LANE_DELAY).await;
        }
    }

    /// Only a success counts, because the copy may pass the request that creates its lease.
    pub(crate) async fn renew(
        &self,
        first: Arc<Client>,
        payload: Vec<u8>,
    ) -> Option<(OrderNumber, Reply)> {
        let answer = self.client(first).await?.invoke(payload).await.ok()?;
        let reply = Reply::decode(&answer.bytes).ok()?;
        reply.answer.is_ok().then_some((answer.order, reply))
    }

    async fn client(&self, first: Arc<Client>) -> Option<Arc<Client>> {
        if let Some((client, needed)) = &mut *locked(&self.open) {
            *needed = Instant::now();
            return Some(client.clone());
        }
        let new = first.second_lane().await?;
        let mut open = locked(&self.open);
        let (client, _) = open.get_or_insert_with(|| {
            tokio::spawn(close_when_idle(Arc::downgrade(&self.open)));
            (Arc::new(new), Instant::now())
        });
        Some(client.clone())
    }

    pub(crate) async fn close(&self) {
        let open = locked(&self.open).take();
        if let Some(client) = open.and_then(|(client, _)| Arc::into_inner(client)) {
            client.close().await;
        }
    }
}

async fn close_when_idle(open: Weak<Open>) {
    let next_look = || {
        let open = open.upgrade()?;
        let mut open = locked(&open);
        open.take_if(|(_, needed)| needed.elapsed() >= RENEWAL_LANE_IDLE);
        open.as_ref().map(|(_, needed)| *needed + RENEWAL_LANE_IDLE)
    };
    while let Some(at) = next_look() {
        sleep_until(at).await;
    }
}
