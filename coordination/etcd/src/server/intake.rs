//! Reads the bodies of requests as they arrive, and counts them in the budget.
//!
//! No stream of requests waits in the connection, because `h2` closes a connection with many unread
//! frames. Only a long write does, in `upload`.

use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use super::admitted::{Admitted, Record};
use super::cores::Cores;
use super::upload;
use crate::budget::{Held, Share};
use crate::encoding::Format;
use crate::errors::{Messages, Result, SLOW_BODY, TOO_MANY_REQUESTS};
use crate::limits::{
    BODY_TIMEOUT, FREE_REQUEST_BYTES, REQUEST_COPIES, SMALL_BYTES, STREAM_QUEUE_BYTES,
};
use crate::locked;
use crate::methods::Method;
use crate::refusals::Limit;

/// The bytes that a call has received and still holds.
pub(super) struct Received {
    bytes: usize,
    held: Held,
    /// The bytes that count elsewhere: in the cost of the call, or in `room`.
    covered: usize,
    room: Option<Held>,
    /// The rest of its body is only discarded.
    is_refused: bool,
}

impl Received {
    pub(super) fn new(share: &Share) -> Received {
        Received {
            bytes: 0,
            held: share.charge(0),
            covered: FREE_REQUEST_BYTES,
            room: None,
            is_refused: false,
        }
    }

    fn cost(&self) -> usize {
        self.bytes.saturating_sub(self.covered) * REQUEST_COPIES
    }

    /// Large requests leave room for small ones and for renewals.
    pub(super) fn add(&mut self, bytes: usize, share: &Share, is_urgent: bool) -> Result<()> {
        let before = self.cost();
        self.bytes = self.bytes.saturating_add(bytes);
        let more = self.cost() - before;
        if more == 0 || self.is_refused {
            return Ok(());
        }
        let may_grow = is_urgent || self.bytes < SMALL_BYTES || !share.is_nearly_full();
        self.is_refused = !(may_grow && self.held.try_grow(more));
        if self.is_refused { Err(Limit::Memory.causes(TOO_MANY_REQUESTS)) } else { Ok(()) }
    }

    /// Counts the first `bytes` in `room` from now on.
    pub(super) fn cover(&mut self, bytes: usize, room: Held) {
        self.covered = bytes;
        self.room = Some(room);
        self.held.resize(self.cost());
    }

    /// Gives back the room that the body has not needed.
    pub(super) fn finish(&mut self) {
        if let Some(room) = &mut self.room {
            room.resize(self.bytes.min(self.covered) * REQUEST_COPIES);
        }
    }

    pub(super) fn refuse(&mut self) {
        self.is_refused = true;
    }

    pub(super) fn remove(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.held.resize(self.cost());
    }
}

pub(super) fn read(body: Incoming, admitted: &Admitted, cores: &Cores) -> Body {
    if matches!(admitted.method, Method::Single(_)) {
        return upload::read(body, admitted);
    }
    let record = admitted.record.clone();
    let is_urgent = admitted.is_urgent;
    let pieces = body.into_data_stream().map(move |piece| {
        let piece = piece.map_err(|why| unreadable(why, record.format))?;
        locked(&record.received).add(piece.len(), &record.front.budget.requests, is_urgent)?;
        Ok(piece)
    });
    timed_body(queued(pieces, cores).boxed(), admitted)
}

/// A body of pieces that are counted already. It fails if the caller pauses within a request.
pub(super) fn timed_body(pieces: Messages<Bytes>, admitted: &Admitted) -> Body {
    let state = (pieces, admitted.record.clone());
    Body::new(StreamBody::new(stream::try_unfold(state, next_piece).map_ok(Frame::data)))
}

pub(super) fn unreadable(why: hyper::Error, format: Format) -> Status {
    match format {
        Format::Protobuf => Status::from_error(why.into()),
        Format::Json => Status::cancelled(why.to_string()),
    }
}

type Open = (Messages<Bytes>, Arc<Record>);

/// A stream may rest between its messages, but not within a long one.
async fn next_piece((mut pieces, record): Open) -> Result<Option<(Bytes, Open)>> {
    let piece = loop {
        let has_begun = locked(&record.received).cost() > 0;
        match timeout(BODY_TIMEOUT, pieces.try_next()).await {
            Ok(piece) => break piece?,
            Err(_) if has_begun => return Err(Limit::BodyTime.causes(SLOW_BODY)),
            Err(_) => {}
        }
    };
    Ok(piece.map(|piece| (piece, (pieces, record))))
}

/// Reads in a task of its own, because the call's task stops while its answers are not taken.
fn queued<S>(mut pieces: S, cores: &Cores) -> impl Stream<Item = Result<Bytes>> + use<S>
where
    S: Stream<Item = Result<Bytes>> + Send + Unpin + 'static,
{
    let queue = Arc::new(Mutex::new(BytesMut::new()));
    let (arrived, mut arrivals) = mpsc::channel(1);
    let filled = queue.clone();
    cores.spawn(async move {
        let fill = async {
            while let Some(piece) = pieces.try_next().await? {
                let mut queue = locked(&filled);
                if queue.len() + piece.len() > STREAM_QUEUE_BYTES {
                    return Err(Limit::Queue.causes(TOO_MANY_REQUESTS));
                }
                queue.extend_from_slice(&piece);
                // A signal that is there already also covers this piece.
                let _ = arrived.try_send(Ok(()));
            }
            Ok(())
        };
        let end = tokio::select! {
            end = fill => end,
            () = arrived.closed() => return,
        };
        drop(pieces);
        let _ = arrived.send(end).await;
    });
    stream::poll_fn(move |context| arrivals.poll_recv(context))
        .map_ok(move |()| std::mem::take(&mut *locked(&queue)).freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_requests_leave_room_for_small_ones_and_for_renewals() {
        let share = Share::new(100 * SMALL_BYTES);
        let mut large = Received::new(&share);
        while large.add(SMALL_BYTES, &share, false).is_ok() {}
        let fits = |bytes, is_urgent| Received::new(&share).add(bytes, &share, is_urgent).is_ok();
        assert!(!fits(SMALL_BYTES, false) && fits(SMALL_BYTES - 1, false));
        assert!(fits(SMALL_BYTES, true));
        let _rest = share.charge(share.limit());
        assert!(fits(FREE_REQUEST_BYTES, false) && !fits(SMALL_BYTES, true));
    }

    #[tokio::test]
    async fn a_stream_that_nobody_serves_is_read_up_to_its_bound() {
        let (cores, _guard) = Cores::new();
        let (sender, mut sent) = mpsc::channel(1);
        let mut queue = queued(stream::poll_fn(move |context| sent.poll_recv(context)), &cores);
        while sender.send(Ok(Bytes::from_static(&[0; 1 << 16]))).await.is_ok() {}
        assert_eq!(queue.try_next().await.unwrap().unwrap().len(), STREAM_QUEUE_BYTES);
        assert!(TOO_MANY_REQUESTS.is(&queue.try_next().await.unwrap_err()));
    }
}
