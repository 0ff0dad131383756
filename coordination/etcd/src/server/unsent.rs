//! Counts answers in the budget until their connection has taken them, and finds stalled readers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::Response;
use hyper::body::Body as _;
use hyper::header::CONTENT_LENGTH;
use tokio::time::{Instant, sleep_until};
use tonic::body::Body;

use crate::budget::{Budget, Held, Share};
use crate::limits::{BUSY_READER_STALL, FRAME_COST_BYTES, READER_STALL, STALL_CHECK_INTERVAL};
use crate::locked;

/// When a frame should have been taken, and its number.
type Due = (Instant, u64);

/// The frames that wait for one connection.
#[derive(Clone, Default)]
pub(super) struct Unsent(Arc<Mutex<Frames>>);

#[derive(Default)]
struct Frames {
    due: BTreeSet<Due>,
    count: u64,
    /// The time for the bytes that were taken since the last check.
    earned: Duration,
}

/// The connection drops it when its last byte is in the socket.
struct Frame {
    bytes: Bytes,
    due: Due,
    unsent: Unsent,
    _held: Held,
}

impl AsRef<[u8]> for Frame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        let mut frames = locked(&self.unsent.0);
        frames.due.remove(&self.due);
        frames.earned += time_for(&self.bytes);
    }
}

/// While memory is short, a program has to take or send 1 MB a second.
pub(super) fn time_for(bytes: &[u8]) -> Duration {
    Duration::from_micros(bytes.len() as u64)
}

impl Unsent {
    pub(super) fn count(self, mut response: Response<Body>, share: Share) -> Response<Body> {
        // The new body does not know its length.
        if let Some(length @ 1..) = response.body().size_hint().exact() {
            response.headers_mut().insert(CONTENT_LENGTH, length.into());
        }
        let mut last = None;
        let mut track = move |bytes: Bytes| self.track(bytes, &mut last, &share);
        response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&mut track))))
    }

    /// A frame behind the `last` one of its call inherits that one's delay.
    fn track(&self, bytes: Bytes, last: &mut Option<Due>, share: &Share) -> Bytes {
        let _held = share.charge(bytes.len() + FRAME_COST_BYTES);
        let mut frames = locked(&self.0);
        frames.count += 1;
        let fresh = Instant::now() + READER_STALL;
        let ahead = last.filter(|last| frames.due.contains(last));
        let due = (ahead.map_or(fresh, |it| it.0.min(fresh)) + time_for(&bytes), frames.count);
        frames.due.insert(due);
        *last = Some(due);
        Bytes::from_owner(Frame { bytes, due, unsent: self.clone(), _held })
    }

    /// Returns when the reader has stalled while memory is short.
    pub(super) async fn stalled(&self, budget: &Budget) {
        let mut checked = Instant::now();
        loop {
            let now = Instant::now();
            let due = locked(&self.0).due.first().map_or(now + READER_STALL, |due| due.0);
            let is_busy = std::mem::take(&mut locked(&self.0).earned) >= now - checked;
            let end = if is_busy { due + BUSY_READER_STALL } else { due };
            if end <= now && budget.is_short() {
                return;
            }
            checked = now;
            sleep_until(due.max(now + STALL_CHECK_INTERVAL)).await;
        }
    }
}
