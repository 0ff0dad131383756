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
use crate::limits::{FRAME_COST_BYTES, READER_STALL, STALL_CHECK_INTERVAL};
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
        locked(&self.unsent.0).due.remove(&self.due);
    }
}

impl Unsent {
    pub(super) fn count(self, mut response: Response<Body>, share: Share) -> Response<Body> {
        // The new body does not know its length.
        if let Some(length @ 1..) = response.body().size_hint().exact() {
            response.headers_mut().insert(CONTENT_LENGTH, length.into());
        }
        response.map(|body| {
            Body::new(body.map_frame(move |frame| frame.map_data(|it| self.track(it, &share))))
        })
    }

    fn track(&self, bytes: Bytes, share: &Share) -> Bytes {
        let _held = share.charge(bytes.len() + FRAME_COST_BYTES);
        // A large frame may leave at 1 MB a second.
        let time = READER_STALL + Duration::from_micros(bytes.len() as u64);
        let mut frames = locked(&self.0);
        frames.count += 1;
        let due = (Instant::now() + time, frames.count);
        frames.due.insert(due);
        Bytes::from_owner(Frame { bytes, due, unsent: self.clone(), _held })
    }

    /// Returns when the reader has stalled while memory is short.
    pub(super) async fn stalled(&self, budget: &Budget) {
        loop {
            let now = Instant::now();
            let due = locked(&self.0).due.first().map_or(now + READER_STALL, |due| due.0);
            if due <= now && budget.is_short() {
                return;
            }
            sleep_until(due.max(now + STALL_CHECK_INTERVAL)).await;
        }
    }
}
